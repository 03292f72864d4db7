//! The backend, which opens sessions.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, LivenessCell, LockBackend, MAX_SESSION_TIME, Session,
    SessionOptions, check_format, random_id,
};
use tokio::time::{Instant, timeout};
use tokio_postgres::Config;

use crate::config::PostgresConfig;
use crate::connection::{self, Call, Connection, Destination, text};
use crate::error::Idempotency;
use crate::layout;
use crate::session::{MAX_VALUE_BYTES, PostgresSession, SessionContext};

/// A commit on a busy server can outlast a shorter TTL.
const MIN_TTL: Duration = Duration::from_millis(100);

/// The version of the stored data. See [`check_format`].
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
    config: PostgresConfig,
    client_config: Arc<Config>,
}

impl PostgresBackend {
    /// Creates a backend without connecting. Each session opens two connections of its own.
    ///
    /// # Errors
    /// [`InvalidConfig`](BackendErrorKind::InvalidConfig) if a host is malformed or none is given.
    pub fn new(config: PostgresConfig) -> Result<Self, BackendError> {
        let client = Arc::new(config.client_config()?);
        Ok(Self { config, client_config: client })
    }

    async fn open(
        &self,
        connection: Connection,
        options: &SessionOptions,
    ) -> Result<SessionContext, BackendError> {
        layout::ensure_layout(&connection, self.config.has_synchronous_replicas()).await?;
        let sent_at = options.clock.now();
        let (id, ttl) = open(&connection, options).await?;
        let liveness = Arc::new(LivenessCell::new(options.clock.clone(), sent_at, ttl));
        Ok(SessionContext { connection, id, ttl, liveness })
    }
}

/// Opens a session and returns its id and TTL. The request counts as read-only: if the reply is
/// lost, the session is empty and expires.
async fn open(connection: &Connection, options: &SessionOptions) -> Result<(String, Duration), BackendError> {
    // The SQL functions use whole milliseconds, so round down for the local deadline too.
    let (id, millis) = (random_id()?, options.ttl.as_millis() as i64);
    let (what, statement) = ("opening of a session", "SELECT leasehold.open_session($1, $2)");
    let args = &[text(&id), connection::int(&millis)];
    connection
        .run_within(
            options.connect_timeout,
            &Call { what, idempotency: Idempotency::ReadOnly, statement, args },
        )
        .await?;
    Ok((id, Duration::from_millis(millis.unsigned_abs())))
}

impl fmt::Debug for PostgresBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresBackend").field("config", &self.config).finish()
    }
}

#[async_trait]
impl LockBackend for PostgresBackend {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn endpoint(&self) -> String {
        self.config.endpoint()
    }

    /// Tokens are as durable as the database: a promoted asynchronous standby may lack the newest.
    /// The deadline is not safe: sessions expire by a clock that can jump.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens = self.config.has_synchronous_replicas();
        capabilities.safe_deadline = false;
        capabilities
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        if !(MIN_TTL..=MAX_SESSION_TIME).contains(&options.ttl) {
            let message = format!("a TTL of {:?} is not between {MIN_TTL:?} and a year", options.ttl);
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
        }
        let limit = options.connect_timeout;
        let begun = Instant::now();
        let to = Destination {
            config: self.client_config.clone(),
            password: self.config.password(),
            name: self.endpoint().into(),
            connect_timeout: limit,
            request_timeout: options.request_timeout,
        };
        let opened = timeout(limit, self.open(Connection::new(to, None), &options)).await;
        let context = opened.unwrap_or_else(|_| {
            let message = format!("PostgreSQL at {} did not answer within {limit:?}", self.endpoint());
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        })?;
        let session = Arc::new(PostgresSession::start(context, options.namespace.clone()));
        check_format(session, &options.namespace, FORMAT, limit.saturating_sub(begun.elapsed())).await
    }
}
