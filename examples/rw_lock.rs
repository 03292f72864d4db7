//! Takes a write lock, then downgrades it so that other readers can share it.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let prices = coordinator.rw_lock("prices");

    let writer = prices.write().await?;
    println!("writing alone, with token {}", writer.fencing_token());

    // No writer can acquire the lock during the downgrade.
    let reader = writer.downgrade().await?;
    prices.with_read(async |_held| println!("a second reader shares the lock")).await?;
    reader.release().await?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
