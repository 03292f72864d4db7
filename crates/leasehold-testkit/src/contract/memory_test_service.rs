//! The test service for the memory backend.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{KeyPath, LockBackend};
use leasehold_core::config::Namespace;
use leasehold_memory::{Backup, Fault, MemoryBackend, MemoryService, Operation};

use super::{Access, TestService};
use crate::conformance::SkipReasons;

const SKIP_REASONS: SkipReasons = &[
    (29..=29, "the memory backend has no access control"),
    (66..=66, "the memory backend has no quorum"),
    (67..=68, "the memory backend has no stream"),
    (69..=70, "the memory backend has no leader"),
    (82..=84, "the memory backend has no addresses"),
    (85..=86, "the memory backend has no access control"),
    (88..=88, "the memory backend has no connections"),
    (89..=89, "the memory backend has no access control"),
    (91..=98, "the memory backend has no network; the engine's tests count its calls"),
    (102..=102, "the memory backend has no access control"),
    (104..=105, "the memory backend has no connections or access control"),
    (107..=107, "the memory backend has no addresses"),
    (110..=110, "the memory backend has no network; the engine's tests count its calls"),
];

/// An implementation of `TestService` backed by a dedicated `MemoryService`.
pub struct MemoryTestService {
    service: MemoryService,
    backend: MemoryBackend,
    wrap: Box<dyn Fn(MemoryBackend) -> Arc<dyn LockBackend> + Send + Sync>,
    backup: Mutex<Option<Backup>>,
}

impl MemoryTestService {
    /// Creates an empty service that uses the real clock.
    pub fn new() -> Self {
        Self::wrapping(MemoryService::new(), |backend| backend)
    }

    /// Creates a test service that gets its backends from `service` and applies `wrap` to each one.
    ///
    /// Use this to run the suites against a backend wrapper, such as one that records metrics.
    pub fn wrapping<B: LockBackend>(
        service: MemoryService,
        wrap: impl Fn(MemoryBackend) -> B + Send + Sync + 'static,
    ) -> Self {
        let wrap = Box::new(move |backend| Arc::new(wrap(backend)) as Arc<dyn LockBackend>);
        Self { backend: service.backend(), service, wrap, backup: Mutex::new(None) }
    }

    fn end_reply_delays(&self) {
        self.service.on_call(|_| Fault::None);
    }
}

impl Default for MemoryTestService {
    fn default() -> Self {
        Self::new()
    }
}

#[async_trait]
impl TestService for MemoryTestService {
    fn name(&self) -> &'static str {
        "memory"
    }

    /// Returns a clone. All clones share the network that `cut` affects.
    fn backend(&self) -> Arc<dyn LockBackend> {
        (self.wrap)(self.backend.clone())
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        (self.wrap)(self.service.backend())
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    async fn expire_session(&self, id: &str) {
        self.service.expire_session(id);
    }

    async fn remove_queue(&self, path: &KeyPath) {
        self.service.remove_queue(path);
    }

    /// Does nothing, because the service's typed tables cannot hold foreign data.
    async fn insert_foreign_data(&self, _path: &KeyPath) {}

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        self.service.keys(prefix).iter().map(|key| key.replace("/tombstones/", "/!")).collect()
    }

    async fn dump(&self) -> Vec<String> {
        [self.service.keys(""), self.service.sessions()].concat()
    }

    async fn cut(&self) {
        self.backend.cut();
    }

    async fn heal(&self) {
        self.end_reply_delays();
        self.backend.heal();
    }

    async fn cut_replies(&self) {
        self.backend.cut_replies();
    }

    /// Delays the replies to writes by a fixed time, because the service cannot end a delay early.
    async fn hold_replies(&self) {
        let delay = self.ttl();
        self.service.on_call(move |call| match call.operation {
            Operation::Enqueue | Operation::Write => Fault::DelayReply(delay),
            _ => Fault::None,
        });
    }

    async fn drop_notifications(&self) {
        self.backend.drop_notifications();
    }

    /// Breaks all connections. The data stays in the memory of the process.
    async fn restart(&self) {
        self.service.restart();
    }

    async fn back_up(&self) {
        *self.backup.lock() = Some(self.service.backup());
    }

    async fn restore(&self) {
        self.end_reply_delays();
        self.service.restore(self.backup.lock().as_ref().expect("a backup was made"));
    }

    /// Does nothing, because waiters compare the current state and there is no history to discard.
    async fn compact(&self) {}

    fn address(&self) -> String {
        unreachable!("the memory service has no address")
    }

    fn backend_with(&self, _access: Access) -> Arc<dyn LockBackend> {
        unreachable!("the memory service has no address")
    }

    async fn require_password(&self, _namespace: &Namespace, _password: &str) {
        unreachable!("the memory service has no users")
    }

    async fn change_password(&self, _password: &str) {
        unreachable!("the memory service has no users")
    }

    async fn set_storage_full(&self, full: bool) {
        self.service.on_call(move |call| match call.operation {
            Operation::OpenSession | Operation::Enqueue | Operation::Write if full => Fault::Refuse,
            _ => Fault::None,
        });
    }

    async fn set_connections_full(&self, _full: bool) {
        unreachable!("the memory service has no connections")
    }

    fn skip_reasons(&self) -> SkipReasons {
        SKIP_REASONS
    }

    fn is_simulated(&self) -> bool {
        true
    }
}
