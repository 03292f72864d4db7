//! Uses a semaphore to limit four exports to two at a time.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let exports = coordinator.semaphore("exports", 2);
    let export = |table| {
        exports.with(async move |_held| {
            println!("{table}: started");
            tokio::time::sleep(Duration::from_millis(100)).await;
            println!("{table}: finished");
        })
    };
    tokio::try_join!(export("users"), export("orders"), export("items"), export("prices"))?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
