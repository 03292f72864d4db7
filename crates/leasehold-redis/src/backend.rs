//! The backend: opens sessions and inspects servers.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, LivenessCell, LockBackend, MAX_SESSION_TIME, Namespace,
    ServerReport, Session, SessionOptions, check_format, random_id,
};
use tokio::time::{Instant, timeout};

use crate::config::RedisConfig;
use crate::connection::dialer::Dialer;
use crate::connection::topology::Topology;
use crate::connection::{Call, Connection};
use crate::error::{Idempotency, corrupt};
use crate::queue::keys::{Keyspace, MAX_VALUE_BYTES};
use crate::server_settings::ServerSettings;
use crate::session::{RedisSession, SessionContext};
use crate::{diagnostics, scripts};

/// A shorter TTL leaves too little time after the deadline's margin and a round trip.
pub(crate) const MIN_TTL: Duration = Duration::from_millis(100);

/// The version of the stored data. See [`check_format`].
const FORMAT: u32 = 3;

/// The Redis backend, for a single server, Sentinel or Cluster. Cheap to clone.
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
    /// Creates a backend without connecting. Each session opens its own connection, and a second
    /// connection while it has waiters. [`RedisConfig::replicas`] adds another connection.
    ///
    /// # Errors
    /// [`InvalidConfig`](BackendErrorKind::InvalidConfig) if an endpoint is malformed or missing, a
    /// user name or the Sentinel master name is empty, or a TLS certificate or key is unusable.
    pub fn new(config: RedisConfig) -> Result<Self, BackendError> {
        Ok(Self { dialer: Dialer::new(config)? })
    }

    /// Reads the safety-related settings of the primary, or of all primaries of a cluster, within
    /// `limit`.
    ///
    /// Opening a session already fails on settings that would give locks away. The application must
    /// judge the rest, such as persistence and Redis replicas.
    ///
    /// # Errors
    /// `Unavailable` or `Unauthenticated`; `PermissionDenied` if the user may not run `INFO`;
    /// `InvalidConfig` if the endpoints are not sentinels or cluster nodes as configured, or do not
    /// know the primary.
    ///
    /// # Panics
    /// If polled outside a Tokio runtime, because the calling task makes the requests.
    /// [`Coordinator::server_reports`](leasehold_core::Coordinator::server_reports) uses the
    /// library's own thread instead.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connections.
    pub async fn inspect(&self, limit: Duration) -> Result<Vec<ServerSettings>, BackendError> {
        let limit = limit.min(MAX_SESSION_TIME);
        let topology = Topology::of(self.dialer.config(), &Namespace::default());
        let asking = topology.inspect(&self.dialer, "opening of a session", limit);
        timeout(limit, asking).await.unwrap_or_else(|_| Err(self.timeout_error(limit)))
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

    /// Tokens are not durable: a failover may lose the newest, and then only clocks keep them
    /// increasing. The deadline is not safe: Redis expires keys by a clock that can jump.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens = false;
        capabilities.safe_deadline = false;
        capabilities
    }

    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        let asked = SystemTime::now();
        let reports = self.inspect(limit).await?;
        let answered = SystemTime::now();
        let replicas = self.dialer.config().required_replicas();
        Ok(reports
            .iter()
            .map(|report| diagnostics::server_report(report, replicas, asked, answered))
            .collect())
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        if !(MIN_TTL..=MAX_SESSION_TIME).contains(&options.ttl) {
            let message = format!("a TTL of {:?} is not between {MIN_TTL:?} and a year", options.ttl);
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
        }
        let limit = options.connect_timeout;
        let begun = Instant::now();
        let opening = async {
            let connection =
                Connection::new(self.dialer.clone(), &options.namespace, limit, options.request_timeout);
            connection.check_server().await?;
            self.open(connection, &options).await
        };
        let context = timeout(limit, opening).await.unwrap_or_else(|_| Err(self.timeout_error(limit)))?;
        let session = Arc::new(RedisSession::start(context, options.namespace.clone()));
        check_format(session, &options.namespace, FORMAT, limit.saturating_sub(begun.elapsed())).await
    }
}

impl RedisBackend {
    fn timeout_error(&self, limit: Duration) -> BackendError {
        let message = format!("Redis at {} did not answer within {limit:?}", self.endpoint());
        BackendError::new(BackendErrorKind::Unavailable, message)
    }

    async fn open(
        &self,
        connection: Connection,
        options: &SessionOptions,
    ) -> Result<SessionContext, BackendError> {
        let id = random_id()?;
        // The scripts use whole milliseconds, so round down for the local deadline too.
        let ttl = Duration::from_millis(u64::try_from(options.ttl.as_millis()).unwrap_or(u64::MAX));
        let keyspace = Keyspace::new(&options.namespace, self.dialer.config().database_number(), &id);
        let millis = ttl.as_millis().to_string();
        let (what, script) = ("opening of a session", &scripts::OPEN);
        let args = [id.as_bytes(), millis.as_bytes()];
        // If the reply is lost, the session is empty and expires.
        let (keys, idempotency) = (keyspace.script_keys(), Idempotency::ReadOnly);
        let sent_at = options.clock.now();
        let call = Call { what, idempotency, script, keys: &keys, args: &args };
        let answer = connection.run_within(options.connect_timeout, &call).await.map_err(|error| {
            let remedy = format!(
                "the user needs +@read +@write +@scripting +@pubsub +@connection -@dangerous +time +info ~{0}:* &{0}:*",
                keyspace.key_prefix()
            );
            error.with_remedy(BackendErrorKind::PermissionDenied, &remedy)
        });
        if answer?.first().is_none_or(|word| word != b"ok") {
            return Err(corrupt(what));
        }
        let liveness = Arc::new(LivenessCell::new(options.clock.clone(), sent_at, ttl));
        Ok(SessionContext { connection: Arc::new(connection), keyspace, id, ttl, liveness })
    }
}
