//! The conformance suites of the contract, the mutex and the other recipes, on a Redis cluster.

use std::process::ExitCode;
use std::sync::Arc;

use leasehold_core::LockBackend;
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::contract::TestService;
use leasehold_testkit::services::{RedisAddress, RedisTestService};

/// Returns a backend with a single seed node.
fn connect(nodes: &[RedisAddress]) -> Arc<dyn LockBackend> {
    let known = RedisConfig::cluster([&nodes[0].advertised]);
    let config = nodes.iter().fold(known, |config, node| config.map_address(&node.advertised, &node.actual));
    Arc::new(RedisBackend::new(config).expect("endpoints"))
}

async fn cluster() -> Arc<dyn TestService> {
    Arc::new(RedisTestService::start_cluster(connect).await)
}

fn main() -> ExitCode {
    let nowhere = RedisAddress { advertised: "127.0.0.1:1".into(), actual: "127.0.0.1:1".into() };
    leasehold_testkit::conformance::main(&connect(&[nowhere]), cluster)
}
