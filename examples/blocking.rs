//! Uses a mutex from synchronous code.

use std::time::Duration;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::blocking::connect(&url)?;

    coordinator.mutex("import").with(|held| {
        // Blocking code can't be cancelled, so check for a lost lock or a stop request at each
        // step.
        for file in 1..=3 {
            held.check_stop()?;
            println!("importing file {file} with token {}", held.fencing_token());
        }
        Ok::<_, leasehold::Error>(())
    })??;

    Ok(coordinator.shutdown(Duration::from_secs(5))?)
}
