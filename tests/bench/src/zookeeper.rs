//! The peers and server counters of ZooKeeper.

use async_trait::async_trait;
use leasehold_fixtures::servers::{ServerOptions, Storage, ZooKeeperServer};

use crate::Failure;
use crate::floors::ZooKeeperFloor;
use crate::peers::{Peer, Program, Release, ZooKeeperClient};
use crate::run::{Counts, Setup, Target};

/// Starts the server and the peers. `warm` acquisitions warm up the JVMs of the server and Curator.
pub(crate) async fn set_up(storage: Storage, warm: usize) -> Result<Setup, Failure> {
    // Use production JVM settings instead of the settings for short tests.
    let options = ServerOptions::default().storage(storage).arg("-XX:TieredStopAtLevel=4").arg("-Xmx512m");
    let server = ZooKeeperServer::try_start(options).await?;
    let endpoint = server.endpoint();
    let reply = server.four_letter("srvr").await;
    let version = reply.lines().find_map(|line| line.strip_prefix("Zookeeper version:"));
    let version = version.and_then(|version| version.split(',').next()).unwrap_or_default().trim();
    let mut setup = Setup::new(server, vec![("server", format!("ZooKeeper {version}"))]);
    let mut floor = ZooKeeperFloor::connect(&endpoint).await?;
    floor.uncontended(warm).await?;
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
