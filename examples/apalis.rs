//! A cron job of `apalis` completes once per occurrence, on any number of nodes.
//!
//! Run `cargo run --example apalis` in `examples/schedulers`.

use std::io;
use std::time::Duration;

use apalis::prelude::*;
use apalis_cron::{CronScheduler, Tick};

async fn write_report(tick: Tick, report: Data<leasehold::Once>) -> Result<(), BoxDynError> {
    // The tick has the scheduled time, which is the same on all nodes.
    let due = tick.get_timestamp();
    let occurrence = report.occurrence(due.to_string());
    let done = occurrence.run(async |_held| io::Result::Ok(format!("report-{due}.csv"))).await??;
    println!("{:?}, ran here: {}", done.result(), done.ran_here());
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;
    let worker = WorkerBuilder::new("reports")
        .backend(CronScheduler::new("*/2 * * * * *".parse::<cron::Schedule>()?))
        .data(coordinator.once("apalis report").retention(Duration::from_secs(600)))
        .build(write_report);
    // A server would wait for SIGTERM.
    let shutdown = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        io::Result::Ok(())
    };
    worker.run_until(shutdown).await?;
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
