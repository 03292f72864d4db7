//! A job of `tokio-cron-scheduler` completes once per occurrence, on any number of nodes.
//!
//! Run `cargo run --example cron_scheduler` in `examples/schedulers`.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use tokio_cron_scheduler::{Job, JobScheduler};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;
    let report = coordinator.once("cron report").retention(Duration::from_secs(600));

    let job = Job::new_async("*/2 * * * * *", move |_, _| {
        // The scheduler does not pass the scheduled time, but never starts a job early.
        // Rounding down to the period gives this time, unless the start is a whole period late.
        let due = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / 2 * 2;
        let occurrence = report.occurrence(due.to_string());
        Box::pin(async move {
            match occurrence.run(async |_held| io::Result::Ok(format!("report-{due}.csv"))).await {
                Ok(Ok(done)) => println!("{:?}, ran here: {}", done.result(), done.ran_here()),
                Ok(Err(error)) => eprintln!("the job failed: {error}"),
                Err(error) => eprintln!("leasehold failed: {error}"),
            }
        })
    })?;
    let mut scheduler = JobScheduler::new().await?;
    scheduler.add(job).await?;
    scheduler.start().await?;
    // A server would wait for SIGTERM.
    tokio::time::sleep(Duration::from_secs(5)).await;
    scheduler.shutdown().await?;
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
