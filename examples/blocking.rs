//! A mutex in a program without async.

use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".into());
    let coordinator = leasehold::blocking::connect(&url)?;

    coordinator.mutex("import").with(|held| {
        // Blocking work cannot be cancelled, so check for a loss between the steps.
        for file in (1..=3).take_while(|_| held.is_held()) {
            println!("importing file {file} with token {}", held.fencing_token());
        }
    })?;
    Ok(coordinator.shutdown(Duration::from_secs(5))?)
}
