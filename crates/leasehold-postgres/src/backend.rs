//! The way to PostgreSQL.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::{
    BackendError, BackendErrorKind, Capabilities, LivenessCell, LockBackend, Session, SessionOptions,
    random_id,
};
use tokio::time::timeout;
use tokio_postgres::Config;

use crate::config::PostgresConfig;
use crate::connection::{self, Call, Connection, Destination, text};
use crate::error::Idempotency;
use crate::layout;
use crate::session::{MAX_VALUE_BYTES, PostgresSession, SessionContext};

/// Less is shorter than a busy server's commit.
const MIN_TTL: Duration = Duration::from_millis(100);

/// A year.
const MAX_TTL: Duration = Duration::from_secs(366 * 24 * 3600);

/// A way to PostgreSQL. Cheap to clone.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold_core::Coordinator;
/// use leasehold_postgres::{PostgresBackend, PostgresConfig};
///
/// let backend = PostgresBackend::new(PostgresConfig::new(["127.0.0.1:5432"]).user("app", "secret"))?;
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
    /// From a configuration. Every session makes two connections of its own.
    ///
    /// # Errors
    /// [`InvalidConfig`](BackendErrorKind::InvalidConfig) if a host is none by its form, or there is none. Nothing is sent.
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

/// Opens a session and returns its id and its TTL. A session that was opened by an unanswered request has no entries and expires:
/// that is why its effect is that of a read.
async fn open(connection: &Connection, options: &SessionOptions) -> Result<(String, Duration), BackendError> {
    // The functions count in milliseconds; what is less is not believed either.
    let (id, millis) = (random_id()?, options.ttl.as_millis() as i64);
    let (what, statement) = ("opening of a session", "SELECT leasehold.open($1, $2)");
    let args = &[text(&id), connection::int(&millis)];
    connection
        .run_within(options.connect_timeout, &Call { what, effect: Idempotency::ReadOnly, statement, args })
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

    /// The tokens are as durable as the database: a promoted replica that confirmed nothing may not know the newest. The deadline is not
    /// safe: PostgreSQL expires by a clock that may be set.
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.durable_tokens = self.config.has_synchronous_replicas();
        capabilities.safe_deadline = false;
        capabilities.direct_requests = false;
        capabilities
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        if !(MIN_TTL..=MAX_TTL).contains(&options.ttl) {
            let message = format!("a TTL of {:?} is not between {MIN_TTL:?} and a year", options.ttl);
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
        }
        let limit = options.connect_timeout;
        let to = Destination {
            config: self.client_config.clone(),
            name: self.endpoint().into(),
            connect_timeout: limit,
            request_timeout: options.request_timeout,
        };
        let opened = timeout(limit, self.open(Connection::new(to, None), &options)).await;
        let context = opened.unwrap_or_else(|_| {
            let message = format!("PostgreSQL at {} did not answer within {limit:?}", self.endpoint());
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        })?;
        Ok(Arc::new(PostgresSession::start(context, options.namespace)))
    }
}
