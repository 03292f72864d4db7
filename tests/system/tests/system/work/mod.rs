//! The application's work goes on through outages of real servers, and through its own faults.

mod data_sync;
mod outage;
mod partition_traffic;

use std::time::Duration;

use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};

/// Longer than the request timeout.
const OUTAGE: Duration = Duration::from_secs(7);

/// Returns a server, and its URL with a TTL of `ttl` seconds.
async fn etcd(ttl: u64) -> (EtcdServer, String) {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = format!("etcd://{}?ttl={ttl}s&connect_timeout=60s", server.endpoint());
    (server, url)
}

async fn zookeeper(ttl: u64) -> (ZooKeeperServer, String) {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}?tick=500ms&ttl={ttl}s&connect_timeout=60s", server.endpoint());
    (server, url)
}
