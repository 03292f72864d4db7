//! Divides shards among workers, rebalances them when a worker leaves, and routes to their owners.

use std::future::pending;
use std::time::Duration;

use leasehold::Error;
use leasehold::group::Group;

const SHARDS: [&str; 4] = ["a-f", "g-m", "n-s", "t-z"];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let group = coordinator.group("indexers");

    let workers = async { tokio::try_join!(work(&group, "ada", 1), work(&group, "bob", 2)) };
    tokio::select! {
        worked = workers => worked.map(drop)?,
        routed = route(&group) => routed?,
    }

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}

async fn work(group: &Group, name: &'static str, seconds: u64) -> Result<(), Error> {
    // A real worker would publish its address.
    let shards = group.partition(SHARDS)?.value(name);
    let shutdown = tokio::time::sleep(Duration::from_secs(seconds));

    let work = shards.run(shutdown, async move |shard| {
        println!("{name} takes {}", shard.item());
        // The shard isn't handed over until this closure returns.
        let stopped = shard.unless_stopped(pending()).await;
        println!("{name} gives up {}", shard.item());
        stopped?
    });
    work.await
}

/// Prints where a request for each shard would go. A router needn't be a member of the group.
///
/// A route can change before the new worker has the shard. A worker must therefore refuse a request
/// unless it holds the shard's `OwnedItem`, and the router must then retry.
async fn route(group: &Group) -> Result<(), Error> {
    let mut assignments = group.watch_assignment()?;
    while let Some(assignment) = assignments.next().await {
        let routes = SHARDS.map(|shard| match assignment.member_for(shard) {
            Some(member) => format!("{shard} to {}", String::from_utf8_lossy(member.value())),
            None => format!("{shard} nowhere"),
        });
        println!("routing {}", routes.join(", "));
    }
    Ok(())
}
