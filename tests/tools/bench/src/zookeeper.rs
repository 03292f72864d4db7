//! The peers and server counters of ZooKeeper.

use async_trait::async_trait;
use leasehold_fixtures::servers::ZooKeeperServer;

use crate::Failure;
use crate::floors::ZooKeeperFloor;
use crate::options::Setting;
use crate::peers::{Leasehold, Peer, Program, Release, Variant, ZooKeeperClient};
use crate::run::{Counts, Setup, Target};

/// Starts the server and the peers. `warm` acquisitions warm up the JVMs of the server and Curator.
pub(crate) async fn set_up(setting: Setting, warm: usize) -> Result<Setup, Failure> {
    // Use production JVM settings instead of the settings for short tests.
    let options = setting.server_options().arg("-XX:TieredStopAtLevel=4").arg("-Xmx512m");
    // Deleting the empty directories of one peer would slow the next peer down.
    let options = options.arg("-Dznode.container.checkIntervalMs=86400000");
    let server = ZooKeeperServer::try_start(options).await?;
    let reply = server.four_letter("srvr").await;
    let version = reply.lines().find_map(|line| line.strip_prefix("Zookeeper version:"));
    let version = version.and_then(|version| version.split(',').next()).unwrap_or_default().trim();
    let facts = vec![("server", format!("ZooKeeper {version}"))];
    let mut floor = ZooKeeperFloor::connect(&server.endpoint()).await?;
    floor.uncontended(warm / 2).await?;
    // The floor sends neither transactions nor watches.
    let url = format!("zookeeper://{}/warm-up", server.endpoint());
    Leasehold::connect(&url, Variant::Default).await?.warm_up(warm).await?;
    let mut setup = Setup::new(setting, server, facts, |server| server).await?;
    let endpoint = setup.endpoint.clone();
    floor.endpoint = endpoint.clone();
    setup.peers.push(Box::new(floor));
    setup.add_leasehold(&format!("zookeeper://{endpoint}")).await?;
    for release in [Release::Dropped, Release::Awaited] {
        setup.peers.push(Box::new(ZooKeeperClient::connect(&endpoint, release).await?));
    }
    setup.add("Curator", Program::curator(&endpoint, warm).await);
    setup.add("kazoo", Program::kazoo(&endpoint).await);
    Ok(setup)
}

#[async_trait]
impl Target for ZooKeeperServer {
    async fn counts(&self, _client: &dyn Peer) -> Result<Counts, Failure> {
        let reply = self.four_letter("srvr").await;
        let value = |name| reply.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        let (received, sent): (f64, f64) = (value("Received:").parse()?, value("Sent:").parse()?);
        let commits = i64::from_str_radix(value("Zxid:").trim_start_matches("0x"), 16)?;
        // Every sent packet is a reply or a watch event.
        Ok(vec![("requests", received), ("events", sent - received), ("commits", commits as f64)])
    }
}
