//! The conformance suites of the contract, the mutex and the other recipes, on a real Redis.

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use std::sync::Arc;

    use leasehold_core::backend::LockBackend;
    use leasehold_fixtures::services::RedisTestService;
    use leasehold_redis::{RedisBackend, RedisConfig};
    use leasehold_testkit::conformance::Limitation;
    use leasehold_testkit::contract::{Access, TestService};

    const ONE_HOST: &str = "a single server has one host; the cases of a cluster test lists";

    fn connect(access: Access) -> Arc<dyn LockBackend> {
        let [host] = &access.hosts[..] else { unreachable!("{ONE_HOST}") };
        let mut config = RedisConfig::new(host).resolver(access.resolver);
        if let Some((user, password)) = access.login {
            config = config.user(user, password);
        }
        Arc::new(RedisBackend::new(config).expect("an endpoint"))
    }

    async fn redis() -> Arc<dyn TestService> {
        Arc::new(RedisTestService::start(connect).await)
    }

    let need_several_hosts = [
        "operators::connect_skips_an_unreachable_host",
        "operators::connect_skips_a_frozen_host",
        "operators::locks_survive_failover_from_a_frozen_host",
        "operators::the_error_stays_short_when_many_hosts_are_unreachable",
    ];
    let limitations = need_several_hosts.map(|case| Limitation::Other { case, reason: ONE_HOST });
    leasehold_fixtures::profiles::REDIS.main(&connect(Access::new(["127.0.0.1:1"])), redis, &limitations)
}
