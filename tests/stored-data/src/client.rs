//! A coordinator for a sample, with a wall clock that starts at a fixed time.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use leasehold_core::backend::{Clock, LockBackend, RegisterWrite, Scheme, ServiceUrl, WallClock};
use leasehold_core::config::HolderInfo;
use leasehold_core::{Coordinator, CoordinatorBuilder};
use leasehold_fixtures::long_timeout_builder;
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use tokio::sync::Notify;

use crate::contents::namespace;

/// The longest TTL that the ZooKeeper fixture grants.
const TTL: Duration = Duration::from_secs(60);

/// Returns the backend for `url`.
pub fn backend_at(scheme: impl Scheme, url: &str) -> Arc<dyn LockBackend> {
    scheme.backend(&mut ServiceUrl::parse(url).unwrap()).unwrap()
}

/// A connection to the sample's namespace.
pub struct Client {
    /// The coordinator.
    pub coordinator: Coordinator,
    /// The coordinator's wall clock.
    pub wall_clock: WallClock,
    hooks: Hooks,
}

#[derive(Clone)]
struct Hooks {
    clock: Clock,
    write: Arc<Notify>,
    wait: Arc<Notify>,
}

impl BackendHooks for Hooks {
    fn clock(&self, _own: Clock) -> Clock {
        self.clock.clone()
    }

    fn on_write(&self, _write: &RegisterWrite) {
        self.write.notify_one();
    }

    fn on_register_wait(&self) {
        self.wait.notify_one();
    }
}

impl Client {
    /// Connects with the wall clock set to `time`.
    pub async fn connect(backend: &Arc<dyn LockBackend>, time: SystemTime) -> Self {
        Self::connect_with(backend, time, |builder| builder).await
    }

    /// Like [`connect`](Self::connect), but lets you change the options.
    pub async fn connect_with(
        backend: &Arc<dyn LockBackend>,
        time: SystemTime,
        configure: impl FnOnce(CoordinatorBuilder) -> CoordinatorBuilder,
    ) -> Self {
        let (clock, wall_clock) = Clock::system().settable();
        wall_clock.set(time);
        let hooks = Hooks { clock, write: Arc::default(), wait: Arc::default() };

        let builder = long_timeout_builder(HookedBackend::new(backend.clone(), hooks.clone()))
            .namespace(namespace())
            .holder(HolderInfo::new("reader", 1))
            .ttl(TTL)
            .request_timeout(TTL);
        let coordinator = configure(builder).connect().await.unwrap();
        Self { coordinator, wall_clock, hooks }
    }

    /// Resolves once this client has begun to write to a register.
    pub async fn until_writing(&self) {
        self.hooks.write.notified().await;
    }

    /// Resolves once this client has begun to wait for a register to change.
    pub async fn until_waiting(&self) {
        self.hooks.wait.notified().await;
    }

    /// Closes the session.
    pub async fn close(self) {
        self.coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
    }
}
