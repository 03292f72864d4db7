//! The conformance suites of the contract, the mutex and the other recipes, on a real ZooKeeper.

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use std::sync::Arc;
    use std::time::Duration;

    use leasehold_core::backend::LockBackend;
    use leasehold_fixtures::services::ZooKeeperTestService;
    use leasehold_testkit::contract::{Access, TestService};
    use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};

    async fn zookeeper() -> Arc<dyn TestService> {
        Arc::new(ZooKeeperTestService::start(connect).await)
    }

    fn connect(access: Access) -> Arc<dyn LockBackend> {
        let mut config =
            ZooKeeperConfig::new(access.hosts).resolver(access.resolver).tick(Duration::from_millis(500));
        if let Some((user, password)) = access.login {
            config = config.digest(user, password);
        }
        Arc::new(ZooKeeperBackend::new(config).expect("a sound configuration"))
    }

    leasehold_fixtures::profiles::ZOOKEEPER.main(&connect(Access::new(["127.0.0.1:1"])), zookeeper, &[])
}
