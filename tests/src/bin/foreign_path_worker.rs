//! A worker process that acquires a lock in another client's layout and prints `held`. Holds the
//! lock until the process is killed or its standard input is closed.
//!
//! Usage: `leasehold-test-foreign-path-worker URL LAYOUT PATH RECIPE`. RECIPE is `mutex`,
//! `semaphore` (with one permit) or `election` (with the value `ours`).

use std::error::Error;
use std::io;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, layout, path, recipe] = arguments.as_slice() else {
        return Err("usage: leasehold-test-foreign-path-worker URL LAYOUT PATH RECIPE".into());
    };
    let coordinator = leasehold::connect(url).await?;
    let at = coordinator.at(layout.parse()?, path);
    match recipe.as_str() {
        "mutex" => {
            let guard = at.mutex()?.lock().await?;
            hold();
            guard.release().await?;
        }
        "semaphore" => {
            let permit = at.semaphore(1)?.acquire().await?;
            hold();
            permit.release().await?;
        }
        "election" => {
            let leadership = at.election()?.campaign("ours").await?;
            hold();
            leadership.release().await?;
        }
        other => return Err(format!("unknown recipe {other}").into()),
    }
    coordinator.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}

/// Blocks the runtime until standard input is closed. Renewals run on their own thread.
fn hold() {
    println!("held");
    io::stdin().lines().for_each(drop);
}
