//! Uses a countdown latch to wait for three uploads before starting a report.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let uploads = coordinator.latch("uploads", 3);

    let upload = async |region| {
        let remaining = uploads.count_down().await?;
        println!("{region} is uploaded, {remaining} to go");
        Ok(())
    };
    tokio::try_join!(uploads.wait(), upload("north"), upload("south"), upload("west"))?;
    println!("starting the report");

    // The latch stays open until you reset it.
    uploads.reset().await?;
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
