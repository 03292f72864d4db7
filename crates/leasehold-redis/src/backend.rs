//! The backend: opens sessions and inspects servers.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use leasehold_core::backend::store::open_session;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, Clock, LockBackend, MAX_SESSION_TIME, Namespace,
    ServerReport, Session, SessionOptions, read_only,
};
use tokio::time::timeout;

use crate::config::RedisConfig;
use crate::connection::dialer::Dialer;
use crate::connection::topology::Topology;
use crate::diagnostics;
use crate::queue::keys::MAX_VALUE_BYTES;
use crate::reader::RedisReader;
use crate::server_settings::ServerSettings;
use crate::store::RedisStore;

/// A shorter TTL leaves too little time after the deadline's margin and a round trip.
pub(crate) const MIN_TTL: Duration = Duration::from_millis(100);

/// The version of the stored data. See [`check_format`](leasehold_core::backend::check_format).
const FORMAT: u32 = 3;

/// A backend that stores locks in Redis.
///
/// It works with a standalone server, Sentinel or Redis Cluster. Pass it to `Coordinator::builder`
/// to configure the connection in code instead of with a URL. The backend is cheap to clone.
///
/// ```no_run
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_redis as redis; }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold::Coordinator;
/// use leasehold::redis::{RedisBackend, RedisConfig};
///
/// let backend = RedisBackend::new(RedisConfig::new("127.0.0.1:6379"))?;
/// let coordinator = Coordinator::builder(backend).connect().await?;
/// let guard = coordinator.mutex("cache/users").lock().await?;
/// # guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct RedisBackend {
    dialer: Dialer,
}

impl RedisBackend {
    /// Creates a backend without connecting.
    ///
    /// Each session opens its own connection, plus a second one while it is waiting for a lock.
    /// Setting [`RedisConfig::replicas`] adds two more connections per session.
    ///
    /// # Errors
    /// Returns [`InvalidConfig`](BackendErrorKind::InvalidConfig) if an endpoint is malformed or
    /// missing, a user name or the Sentinel master name is empty, or a TLS certificate or key is
    /// unusable.
    pub fn new(config: RedisConfig) -> Result<Self, BackendError> {
        Ok(Self { dialer: Dialer::new(config)? })
    }

    /// Reads the settings of the primary, or of all primaries of a cluster, within `time_limit`.
    async fn inspect(&self, time_limit: Duration) -> Result<Vec<ServerSettings>, BackendError> {
        let time_limit = time_limit.min(MAX_SESSION_TIME);
        let topology = Topology::of(self.dialer.config(), &Namespace::default());

        let asking = topology.inspect(&self.dialer, "opening a session", time_limit);
        timeout(time_limit, asking).await.unwrap_or_else(|_| {
            let message = format!("Redis at {} did not answer within {time_limit:?}", self.endpoint());
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        })
    }
}

impl fmt::Debug for RedisBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisBackend").field("config", self.dialer.config()).finish()
    }
}

#[async_trait]
impl LockBackend for RedisBackend {
    fn name(&self) -> &'static str {
        "redis"
    }

    fn endpoint(&self) -> String {
        self.dialer.config().endpoint()
    }

    /// Fencing tokens are not reported as durable, because Redis may forget the newest ones in a
    /// failover. If it does, the backend relies on the servers' clocks alone to keep tokens
    /// increasing. The local deadline is not reported as safe, because a jump in the server's clock
    /// can expire a session early.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens = false;
        capabilities.safe_deadline = false;
        capabilities.trusted_notifications = false;
        capabilities
    }

    fn clock(&self) -> Clock {
        Clock::system()
    }

    async fn server_reports(&self, time_limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        let asked = SystemTime::now();
        let servers = self.inspect(time_limit).await?;
        let answered = SystemTime::now();

        let replicas = self.dialer.config().required_replicas();
        let report = |settings| diagnostics::server_report(settings, replicas, asked, answered);
        Ok(servers.iter().map(report).collect())
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        read_only::open(self, &options, FORMAT, RedisReader::connect(self.dialer.clone(), &options)).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let connect = |session| RedisStore::connect(self.dialer.clone(), &options, session);
        open_session(self, &options, FORMAT, connect).await
    }
}
