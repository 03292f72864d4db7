//! The conformance suites of the contract, the mutex and the other recipes, on a real ZooKeeper.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::LockBackend;
use leasehold_testkit::contract::TestService;
use leasehold_testkit::services::ZooKeeperTestService;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};

async fn zookeeper() -> Arc<dyn TestService> {
    Arc::new(ZooKeeperTestService::start(connect).await)
}

fn connect(endpoint: &str) -> Arc<dyn LockBackend> {
    let config = ZooKeeperConfig::new([endpoint]).tick(Duration::from_millis(500));
    Arc::new(ZooKeeperBackend::new(config).expect("a sound configuration"))
}

fn main() -> ExitCode {
    leasehold_testkit::conformance::main(&connect("127.0.0.1:1"), zookeeper)
}
