//! Service discovery: servers publish their addresses.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let servers = coordinator.group("servers");

    // A persistent member rejoins automatically if its session is lost.
    let membership = servers.join_persistent("10.0.0.1:4000").await?;

    // To follow changes, rebuild your routing table from `watch`. If you use `events` instead, key
    // the table by `member.id()`, because a server that crashes and restarts is listed twice at the
    // same address until its old session expires.
    for member in servers.members().await? {
        println!("process {} serves at {:?}", member.holder().pid, member.value());
    }

    membership.release().await?;
    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
