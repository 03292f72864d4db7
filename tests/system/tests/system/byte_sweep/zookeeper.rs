use leasehold_core::Coordinator;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};

use super::sweep::{Sweep, assert_no_leftovers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn locking_survives_a_disconnect_at_any_byte() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let builder = |endpoint: &str| {
        Coordinator::builder(ZooKeeperBackend::new(ZooKeeperConfig::new([endpoint])).expect("a good address"))
    };
    Sweep { service: "zookeeper", endpoint: server.endpoint(), builder, stride: 5 }.run().await;
    assert_no_leftovers(async || {
        // Lists the sessions and their ephemeral nodes, one path per line.
        let dump = server.four_letter("dump").await;
        dump.lines().filter(|line| line.starts_with("\t/")).map(str::to_owned).collect()
    })
    .await;
}
