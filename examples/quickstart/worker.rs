//! A worker process, which reads the total, adds 1 and writes it back.

use std::time::Duration;

use leasehold::fencing::StaleToken;
use leasehold::{Held, Mutex};

use crate::Result;
use crate::total::Total;

/// How many times each fast worker adds to the total.
pub(crate) const ADDITIONS: u64 = 20;

/// The TTL for slow workers. The demo would take too long with the default of 15 s.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(2);

#[tokio::main]
pub(crate) async fn run(role: &str, url: &str, total: Total) -> Result<()> {
    let is_slow = role == "slow";
    let mut builder = leasehold::builder(url)?;
    if is_slow {
        builder = builder.ttl(SHORT_TTL);
    }

    let coordinator = builder.connect().await?;
    let mutex = coordinator.mutex(total.name());
    println!("connected");

    if is_slow {
        add_slowly(&mutex, &total).await?;
    } else {
        add_repeatedly(&mutex, &total).await?;
    }

    Ok(coordinator.shutdown(Duration::from_secs(10)).await?)
}

/// Acquires the lock separately for each addition.
async fn add_repeatedly(mutex: &Mutex, total: &Total) -> Result<()> {
    for addition in 0..ADDITIONS {
        let add = async |held: Held| {
            let token = held.fencing_token();
            if addition == 0 {
                println!("{token}");
            }

            let value = total.read(token)?;
            total.write(token, value + 1)
        };
        mutex.with(add).await??;
    }
    Ok(())
}

/// Waits for a line of input between the read and the write.
async fn add_slowly(mutex: &Mutex, total: &Total) -> Result<()> {
    let guard = mutex.lock().await?;
    let token = guard.fencing_token();
    let value = total.read(token)?;
    println!("{token}");

    // This is where the process is killed or paused. Checking the lock before writing wouldn't
    // help, because the pause could just as well come right after the check.
    std::io::stdin().read_line(&mut String::new())?;

    match total.write(token, value + 1) {
        Ok(()) => println!("accepts the write"),
        Err(error) if error.is::<StaleToken>() => println!("rejects the write: its token is too low"),
        Err(error) => return Err(error),
    }
    Ok(())
}
