//! Uses a barrier to make a worker wait until maintenance is over.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let maintenance = coordinator.barrier("maintenance");

    // The barrier stays set even if this process dies.
    maintenance.set().await?;

    let operator = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        println!("maintenance is over");
        maintenance.lift().await
    };
    tokio::try_join!(maintenance.wait(), operator)?;
    println!("the worker continues");

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
