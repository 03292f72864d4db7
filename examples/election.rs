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

    // After an error, a panic or a loss, `lead` campaigns again.
    let leading = election.lead(shutdown, async |held| {
        let mut steps = interval(Duration::from_millis(300));
        loop {
            held.unless_stopped(steps.tick()).await?;
            println!("leading with token {}", held.fencing_token());
        }
    });
    leading.await?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
