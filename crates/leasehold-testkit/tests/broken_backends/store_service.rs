//! The backend and the test service for the broken store.

use std::convert::identity;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::store::{self, NewSession};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{
    Capabilities, Clock, KeyPath, LockBackend, Namespace, Session, SessionOptions, async_trait,
};
use leasehold_testkit::contract::{Access, TestService};
use leasehold_testkit::store_faults::StoreFaults;

use crate::store::{BrokenStore, Database, unused};
use crate::{Result, StoreBug};

const NAME: &str = "broken-store";
const FORMAT: u32 = 1;

#[derive(Debug, Clone)]
struct StoreBackend {
    database: Arc<Mutex<Database>>,
    faults: StoreFaults,
    bug: StoreBug,
    /// Converts the requested TTL to the granted one, in seconds.
    round: fn(f64) -> f64,
}

#[async_trait]
impl LockBackend for StoreBackend {
    fn name(&self) -> &'static str {
        NAME
    }

    fn endpoint(&self) -> String {
        NAME.to_owned()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::full(Duration::from_secs(1), 1024)
    }

    fn clock(&self) -> Clock {
        Clock::tokio()
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>> {
        let ttl = Duration::from_secs_f64((self.round)(options.ttl.as_secs_f64()));
        let options = &SessionOptions { ttl, ..options };

        let connect = |session: NewSession| async move {
            let store =
                BrokenStore { database: self.database.clone(), session: session.clone(), bug: self.bug };
            Ok((self.faults.wrap(store, options, &session), pending()))
        };
        store::open_session(self, options, FORMAT, connect).await
    }
}

pub(crate) struct StoreService(StoreBackend);

impl StoreService {
    pub(crate) fn with_bug(bug: StoreBug) -> Arc<Self> {
        Self::new(bug, identity)
    }

    /// Returns a correct service whose sessions report the rounded TTL.
    pub(crate) fn rounding_ttls(round: fn(f64) -> f64) -> Arc<Self> {
        Self::new(StoreBug::None, round)
    }

    fn new(bug: StoreBug, round: fn(f64) -> f64) -> Arc<Self> {
        Arc::new(Self(StoreBackend { database: Arc::default(), faults: StoreFaults::default(), bug, round }))
    }
}

#[async_trait]
impl TestService for StoreService {
    fn name(&self) -> &'static str {
        NAME
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        Arc::new(self.0.clone())
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        Arc::new(StoreBackend { faults: StoreFaults::default(), ..self.0.clone() })
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(2)
    }

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let mut keys = self.0.database.lock().entry_keys();
        keys.retain(|key| key.starts_with(prefix));
        keys
    }

    async fn cut(&self) {
        self.0.faults.cut();
    }

    async fn heal(&self) {
        self.0.faults.heal();
    }

    async fn expire_session(&self, _: &str) {
        unused()
    }

    async fn remove_queue(&self, _: &KeyPath) {
        unused()
    }

    async fn insert_foreign_data(&self, _: &KeyPath) {
        unused()
    }

    async fn dump(&self) -> Vec<String> {
        unused()
    }

    async fn cut_replies(&self) {
        unused()
    }

    async fn hold_replies(&self) {
        unused()
    }

    async fn drop_notifications(&self) {
        unused()
    }

    async fn restart(&self) {
        unused()
    }

    async fn back_up(&self) {
        unused()
    }

    async fn restore(&self) {
        unused()
    }

    async fn compact(&self) {
        unused()
    }

    async fn require_password(&self, _: &Namespace, _: &str) {
        unused()
    }

    async fn change_password(&self, _: &str) {
        unused()
    }

    async fn set_storage_full(&self, _: bool) {
        unused()
    }

    async fn set_connections_full(&self, _: bool) {
        unused()
    }

    fn address(&self) -> String {
        unused()
    }

    fn backend_with(&self, _: Access) -> Arc<dyn LockBackend> {
        unused()
    }
}
