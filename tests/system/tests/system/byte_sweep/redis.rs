use leasehold_core::Coordinator;
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use leasehold_redis::{RedisBackend, RedisConfig};

use super::sweep::{Sweep, assert_no_leftovers};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn locking_survives_a_disconnect_at_any_byte() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let builder = |endpoint: &str| {
        Coordinator::builder(RedisBackend::new(RedisConfig::new(endpoint)).expect("a good address"))
    };
    Sweep { service: "redis", endpoint: server.endpoint(), builder, stride: 20 }.run().await;
    assert_no_leftovers(async || {
        let mut keys = server.keys("*").await;
        // Token counters and format versions are never deleted.
        keys.retain(|key| !key.ends_with(":seq") && !key.ends_with("!format"));
        keys
    })
    .await;
}
