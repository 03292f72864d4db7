//! Task scheduling: an hourly job completes once, despite a late node.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;
    // All nodes must compute the same name for the same occurrence.
    let hour = UNIX_EPOCH.elapsed()?.as_secs() / 3600;
    let report = coordinator.once("hourly report").occurrence(hour.to_string());

    // With a mutex, the late node would find the lock free and repeat the job.
    for node in ["the punctual node", "the late node"] {
        let run = report.run(async |held| {
            println!("{node} writes the report with token {}", held.fencing_token());
            io::Result::Ok(format!("report-{hour}.csv"))
        });
        println!("{node} gets {:?}", run.await??.result());
    }
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
