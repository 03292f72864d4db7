//! Completes a schema change once and gives every caller the result.

use std::io;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let change = coordinator.once("schema 42");
    for _ in 0..2 {
        // If this fails or the process crashes, the next caller tries again.
        let run = change.run(async |held| {
            println!("changing the schema with token {}", held.fencing_token());
            io::Result::Ok("3 tables changed")
        });
        let done = run.await??;
        println!("{:?}, ran here: {}", done.result(), done.ran_here());
    }

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
