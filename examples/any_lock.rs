//! Shows how to write code that is generic over locks, or over guards that have a fencing token.

use std::time::Duration;

use leasehold::composite::MultiLock;
use leasehold::{Error, Guard, Held, Hold, Lock, OptionalExt};

async fn compact<L: Lock>(lock: &L, what: &str) -> Result<(), Error> {
    let Some(guard) = lock.try_lock_for(Duration::from_secs(5)).await.optional()? else {
        println!("{what} is busy");
        return Ok(());
    };

    guard.with(async |held| println!("compacting {what}; held: {}", held.is_held())).await
}

// A multi-lock guard has a token for each member, so passing one here won't compile.
async fn export<G: Guard<Target = Held>>(guard: G) -> Result<(), Error> {
    guard.with(async |held| println!("exporting with token {}", held.fencing_token())).await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let log = coordinator.mutex("log");
    let index = coordinator.rw_lock("index");
    let both = MultiLock::new().member("db", log.clone()).member("db", coordinator.mutex("archive"));

    compact(&log, "the log").await?;
    compact(&index, "the index").await?;
    compact(&both, "the log and the archive").await?;

    export(index.read().await?).await?;
    tokio::spawn(export(log.lock().await?)).await??;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
