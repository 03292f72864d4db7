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

/// The maximum size of an entry's or register's value.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// With a shorter TTL, a session could expire during a single commit on a busy server.
const MIN_TTL: Duration = Duration::from_millis(100);

/// The version of the stored data. See [`check_format`](leasehold_core::backend::check_format).
const FORMAT: u32 = 2;

/// A backend that stores locks in PostgreSQL.
///
/// Pass it to `Coordinator::builder` to configure the connection in code instead of with a URL. The
/// backend is cheap to clone.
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
///
/// # Options meant for other clients
///
/// `leasehold::guide::postgres` lists the supported URL options. The following are accepted but
/// **ignored**:
///
/// - `schema`, `currentSchema` and `search_path`, even inside `options`.
/// - `pgbouncer`, `supa`, `workaround`, `uselibpqcompat`, `connection_limit`, `pool_timeout`,
///   `statement_cache_size` and `statement-cache-capacity`.
/// - `keepalives`, `keepalives_idle`, `keepalives_interval`, `keepalives_count`,
///   `tcp_user_timeout`, `client_encoding` and `fallback_application_name`.
///
/// Any other option is rejected unless it matches what the backend already does (for example,
/// `gssencmode=disable`). It is also an error to set an unsupported environment variable that would
/// affect the choice of server or the connection's security, such as `PGSERVICE`, `PGHOSTADDR` or
/// `PGSSLCRL`. Variables that configure the database session (`PGOPTIONS`, `PGTZ`) are ignored.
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
    /// Returns [`InvalidConfig`](leasehold_core::backend::BackendErrorKind::InvalidConfig) if there
    /// are no hosts, a host is malformed, or a certificate or key is unusable.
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

    /// Fencing tokens are only reported as durable with synchronous standbys, because they
    /// otherwise depend on the promoted server's clock. The local deadline is not reported as safe,
    /// because a jump in the server's clock can expire a session early.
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

    async fn server_reports(&self, timeout: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(diagnostics::server_reports(&self.dialer, timeout).await)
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
