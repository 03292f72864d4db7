//! Uses fencing tokens to reject a late write from a holder that has lost its lock.

use std::time::Duration;

use leasehold::admin::Recipe;
use leasehold::fencing::FencedRegister;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let mutex = coordinator.mutex("balance");
    let store = FencedRegister::new(100);

    let stale = mutex.lock().await?;
    let balance = store.read(stale.fencing_token())?;

    // Take the lock away, as if the holder had been paused for longer than the TTL.
    coordinator.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, "balance", "example").await?;
    mutex.with(async |held| store.update(held.fencing_token(), |balance| *balance += 50)).await??;

    // Without the fence, this write would erase the deposit of 50.
    let late_write = store.write(stale.fencing_token(), balance + 1);
    if let Err(error) = late_write {
        println!("the late write is rejected: {error}");
    }
    println!("the balance is {}", store.into_inner());

    drop(stale);
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
