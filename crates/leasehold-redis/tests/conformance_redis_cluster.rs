//! The conformance suites of the contract, the mutex and the other recipes, on a Redis cluster.

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use std::sync::Arc;

    use leasehold_core::backend::LockBackend;
    use leasehold_fixtures::services::{RedisAddress, RedisTestService};
    use leasehold_redis::{RedisBackend, RedisConfig};
    use leasehold_testkit::contract::{Access, TestService};

    fn connect(access: Access, nodes: &[RedisAddress]) -> Arc<dyn LockBackend> {
        let mut config = RedisConfig::cluster(access.hosts).resolver(access.resolver);
        if let Some((user, password)) = access.login {
            config = config.user(user, password);
        }
        let config =
            nodes.iter().fold(config, |config, node| config.map_address(&node.advertised, &node.actual));
        Arc::new(RedisBackend::new(config).expect("endpoints"))
    }

    async fn cluster() -> Arc<dyn TestService> {
        Arc::new(RedisTestService::start_cluster(connect).await)
    }

    leasehold_fixtures::profiles::REDIS.main_ignored(
        &connect(Access::new(["127.0.0.1:1"]), &[]),
        cluster,
        &[],
        "takes minutes",
    )
}
