//! The conformance suites of the contract, the mutex and the other recipes, on a real etcd.

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use std::sync::Arc;

    use leasehold_core::backend::LockBackend;
    use leasehold_etcd::{EtcdBackend, EtcdConfig};
    use leasehold_fixtures::services::EtcdTestService;
    use leasehold_testkit::contract::{Access, TestService};

    fn connect(access: Access) -> Arc<dyn LockBackend> {
        let mut config = EtcdConfig::new(access.hosts).resolver(access.resolver);
        if let Some((user, password)) = access.login {
            config = config.user(user, password);
        }
        Arc::new(EtcdBackend::new(config).expect("an endpoint"))
    }

    async fn etcd() -> Arc<dyn TestService> {
        Arc::new(EtcdTestService::start(connect).await)
    }

    leasehold_fixtures::profiles::ETCD.main(&connect(Access::new(["127.0.0.1:1"])), etcd, &[])
}
