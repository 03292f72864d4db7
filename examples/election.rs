//! A leader works until the shutdown, finishes its step, and releases the leadership.
//!
//! In a rolling restart, the next candidate then leads without waiting for a TTL.

use std::time::Duration;

use tokio::time::{interval, sleep};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;
    let election = coordinator.election("scheduler").value("10.0.0.1:4000");

    // A server would wait for SIGTERM.
    let shutdown = sleep(Duration::from_secs(1));
    // After a loss, `lead` drops the work and campaigns again.
    let leading = election.lead(shutdown, async |held| {
        let stop = held.cancellation_token();
        let mut steps = interval(Duration::from_millis(300));
        while stop.run_until_cancelled(steps.tick()).await.is_some() {
            println!("leading with token {}", held.fencing_token());
        }
    });
    leading.await?;
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
