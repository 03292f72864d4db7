//! Divides shards among workers and rebalances them when a worker leaves.

use std::future::pending;
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;

    let worker = async |name: &'static str, seconds| {
        let shards = coordinator.group("indexers").partition(["a-f", "g-m", "n-s", "t-z"])?;
        let shutdown = tokio::time::sleep(Duration::from_secs(seconds));

        let work = shards.run(shutdown, async move |shard| {
            println!("{name} takes {}", shard.item());
            // The shard isn't handed over until this closure returns.
            let stopped = shard.unless_stopped(pending()).await;
            println!("{name} gives up {}", shard.item());
            stopped?
        });
        work.await
    };
    tokio::try_join!(worker("ada", 1), worker("bob", 2))?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
