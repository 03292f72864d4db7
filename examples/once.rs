//! A schema change completes once, and every caller gets the result.

use std::io;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::connect(&url).await?;

    let change = coordinator.once("schema 42");
    for _ in 0..2 {
        // After an error or a crash, the next caller runs the work again.
        let run = change.run(async |held| {
            println!("changing the schema with token {}", held.fencing_token());
            io::Result::Ok("3 tables changed")
        });
        let done = run.await??;
        println!("{:?}, ran here: {}", done.result(), done.ran_here());
    }

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
