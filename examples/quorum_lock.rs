//! Holds a lock on a majority of independent services. Takes three URLs.

use std::time::Duration;

use leasehold::composite::QuorumLock;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut urls = std::env::args().skip(1);
    let mut members = Vec::new();
    // All processes must use the same label for the same service.
    for label in ["a", "b", "c"] {
        let url = urls.next().expect("pass three URLs, such as memory://a memory://b memory://c");
        // A lazy connection lets the program start while a service is down.
        members.push((label, leasehold::connect_lazy(&url)?));
    }

    let lock = QuorumLock::new(members.clone(), "backup")?;
    lock.with(async |held| println!("held for {:?} without a renewal", held.remaining())).await?;

    for (_, coordinator) in members {
        coordinator.shutdown(Duration::from_secs(5)).await?;
    }
    Ok(())
}
