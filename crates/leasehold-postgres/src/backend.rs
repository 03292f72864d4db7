//! The backend, which opens sessions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{
    BackendError, Capabilities, Clock, LockBackend, ServerReport, Session, SessionOptions, read_only, store,
};

use crate::config::PostgresConfig;
use crate::connection::dialer::Dialer;
use crate::diagnostics;
use crate::store::PostgresStore;
use crate::store::reader::PostgresReader;

/// The largest value of an entry or a register.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// A commit on a busy server can outlast a shorter TTL.
const MIN_TTL: Duration = Duration::from_millis(100);

/// The version of the stored data. See [`check_format`](leasehold_core::backend::check_format).
const FORMAT: u32 = 2;

/// The PostgreSQL backend. Cheap to clone.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold_core::Coordinator;
/// use leasehold_postgres::{PostgresBackend, PostgresConfig};
///
/// let config = PostgresConfig::new(["127.0.0.1:5432"]).user("app", "secret");
/// let backend = PostgresBackend::new(config)?;
/// let coordinator = Coordinator::builder(backend).connect().await?;
/// let guard = coordinator.mutex("cache/users").lock().await?;
/// # guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct PostgresBackend {
    dialer: Arc<Dialer>,
    /// `true` if the last session found a server that can lose commits in a crash.
    loses_commits: Arc<AtomicBool>,
}

impl PostgresBackend {
    /// Creates a backend without connecting. Each session opens two connections of its own.
    ///
    /// # Errors
    /// [`InvalidConfig`](leasehold_core::backend::BackendErrorKind::InvalidConfig) if a host is
    /// malformed or none is given, or if a certificate or key is unusable.
    pub fn new(config: PostgresConfig) -> Result<Self, BackendError> {
        Ok(Self { dialer: Arc::new(Dialer::new(config)?), loses_commits: Arc::default() })
    }
}

impl fmt::Debug for PostgresBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresBackend").field("config", self.dialer.config()).finish()
    }
}

#[async_trait]
impl LockBackend for PostgresBackend {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn endpoint(&self) -> String {
        self.dialer.endpoint().to_owned()
    }

    /// Tokens are as durable as the database: a promoted asynchronous standby may lack the newest.
    /// The deadline is not safe: sessions expire by a clock that can jump.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens =
            self.dialer.config().has_synchronous_replicas() && !self.loses_commits.load(Ordering::Relaxed);
        capabilities.safe_deadline = false;
        capabilities.trusted_notifications = false;
        capabilities
    }

    fn clock(&self) -> Clock {
        Clock::system()
    }

    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(diagnostics::server_reports(&self.dialer, limit).await)
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        read_only::open(self, &options, FORMAT, PostgresReader::connect(self.dialer.clone(), &options)).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let connect = |session| async {
            let (store, task) = PostgresStore::connect(self.dialer.clone(), &options, session).await?;
            self.loses_commits.store(store.durability.crash_warning.is_some(), Ordering::Relaxed);
            Ok((store, task))
        };

        store::open_session(self, &options, FORMAT, connect).await
    }
}
