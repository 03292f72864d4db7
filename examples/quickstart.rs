//! Eight workers share a mutex.
//!
//! Run `cargo run --example quickstart`. For a real service, append `--features etcd --
//! etcd://127.0.0.1:2379`.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;

    let mut workers = JoinSet::new();
    for worker in 1..=8 {
        let mutex = coordinator.mutex("printer");
        workers.spawn(async move {
            // If the lock is lost, `with` drops the work and returns an error.
            let work = mutex.with(async |held| {
                print!("worker {worker} starts with token {}", held.fencing_token());
                sleep(Duration::from_millis(10)).await;
                println!(", and worker {worker} finishes");
            });
            work.await
        });
    }
    for result in workers.join_all().await {
        result?;
    }
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
