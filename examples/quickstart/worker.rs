//! A process that reads the total, adds 1 and writes the total back.

use std::time::Duration;

use leasehold::fencing::StaleToken;

use crate::Result;
use crate::total::Total;

/// The additions of each fast worker.
pub(crate) const ADDITIONS: u64 = 20;

/// The TTL of the slow workers. The default of 15 s would make the story long.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(2);

#[tokio::main]
pub(crate) async fn run(role: &str, url: &str, total: Total) -> Result<()> {
    let builder = leasehold::builder(url)?;
    let coordinator = if role == "slow" { builder.ttl(SHORT_TTL) } else { builder }.connect().await?;
    let mutex = coordinator.mutex(total.name());
    println!("connected");
    if role == "slow" {
        let guard = mutex.lock().await?;
        let token = guard.fencing_token();
        let value = total.read(token)?;
        println!("{token}");
        // The process is killed or paused here. No check of the lock before the write can help,
        // because the pause can also come just after the check.
        std::io::stdin().read_line(&mut String::new())?;
        match total.write(token, value + 1) {
            Err(error) if error.is::<StaleToken>() => println!("rejects the write: its token is too low"),
            written => written.map(|()| println!("accepts the write"))?,
        }
    } else {
        for addition in 0..ADDITIONS {
            let add = async |held: leasehold::Held| {
                let token = held.fencing_token();
                if addition == 0 {
                    println!("{token}");
                }
                total.write(token, total.read(token)? + 1)
            };
            mutex.with(add).await??;
        }
    }
    Ok(coordinator.shutdown(Duration::from_secs(10)).await?)
}
