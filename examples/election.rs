//! Leader election with graceful shutdown: the leader finishes its current step, then resigns.
//!
//! During a rolling restart, this lets the next candidate take over without waiting for the TTL.

use std::time::Duration;

use tokio::time::{interval, sleep};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let election = coordinator.election("scheduler").value("10.0.0.1:4000");

    // A real server would wait for SIGTERM here.
    let shutdown = sleep(Duration::from_secs(1));

    // `lead` campaigns again if the closure fails or panics, or if leadership is lost.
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
