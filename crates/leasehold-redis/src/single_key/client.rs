//! The client for single-key locks.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    BackendError, BackendErrorKind, ConnectLimit, LossReason, MAX_SESSION_TIME, Namespace, RandomSource,
    Scheme, ServiceUrl, Withdrawals, driver_runtime, retry_connect,
};
use leasehold_core::config::DEFAULT_TTL;
use leasehold_core::{Error, ErrorKind};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::deadlines::Deadlines;
use super::held::BACKEND;
use super::lock::SingleKeyLock;
use crate::config::{RedisConfig, Servers};
use crate::connection::Connection;
use crate::connection::dialer::Dialer;
use crate::scheme::{self, RedisScheme};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// A Redis client for single-key locks that are compatible with redis-py.
///
/// Use it when you need to share locks with Python programs. Otherwise, prefer a
/// [`Coordinator`](leasehold_core::Coordinator), whose locks are fair, provide fencing tokens and
/// don't rely on polling.
///
/// The client is cheap to clone, and all of its clones and locks share their connections.
///
/// ```no_run
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_redis as redis; }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use leasehold::redis::{RedisConfig, SingleKeyClient};
///
/// let keys = SingleKeyClient::builder(RedisConfig::new("127.0.0.1:6379")).connect().await?;
/// // In Python: redis.Redis().lock("report", timeout=10)
/// let guard = keys.lock("report").ttl(Duration::from_secs(10)).lock().await?;
/// guard.unless_stopped(async { /* dropped if the lock is lost */ }).await?;
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct SingleKeyClient {
    pub(super) connection: Arc<Connection>,
    pub(super) driver: Handle,
    pub(super) deadlines: Deadlines,
    pub(super) withdrawals: Withdrawals,
    pub(super) ttl: Duration,
}

impl SingleKeyClient {
    /// Returns a builder for a client with the given configuration.
    pub fn builder(config: RedisConfig) -> SingleKeyClientBuilder {
        SingleKeyClientBuilder {
            config,
            ttl: DEFAULT_TTL,
            connect_limit: ConnectLimit::AfterLookups(DEFAULT_TIMEOUT),
            request_timeout: DEFAULT_TIMEOUT,
            is_read_only: false,
        }
    }

    /// Returns a builder configured from a [`RedisScheme`](crate::RedisScheme) URL.
    ///
    /// The URL can set `ttl`, `connect_timeout`, `request_timeout`, `read_only` and the options
    /// described in [`read_password`](ServiceUrl::read_password). Any namespace in the URL is
    /// ignored, because keys are used verbatim.
    ///
    /// ```
    /// # mod leasehold { pub use leasehold_core::*; pub use leasehold_redis as redis; }
    /// use leasehold::redis::SingleKeyClient;
    ///
    /// let builder = SingleKeyClient::from_url("redis://:secret@10.0.0.1:6379/3?ttl=10s")?;
    /// # Ok::<(), leasehold_core::Error>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`ErrorKind::InvalidConfig`] if the URL is malformed or has an unknown option, and
    /// [`ErrorKind::UnknownScheme`] if it is not a Redis URL.
    pub fn from_url(url: impl AsRef<str>) -> Result<SingleKeyClientBuilder, Error> {
        let url = url.as_ref();
        let mut url = ServiceUrl::parse(url).map_err(connect_error)?;
        if !RedisScheme.names().contains(&url.scheme()) {
            let detail = format!(
                "a single-key lock needs redis:// or redis+sentinel:// (for TLS, rediss:// or rediss+sentinel://), not {}://",
                url.scheme()
            );
            return Err(Error::new(ErrorKind::UnknownScheme, "connect", detail));
        }

        url.read_password().map_err(connect_error)?;
        let config = scheme::config(&mut url).map_err(connect_error)?;
        url.finish().map_err(connect_error)?;

        let mut builder = Self::builder(config);
        builder.ttl = url.ttl().unwrap_or(builder.ttl);
        if let Some(timeout) = url.connect_timeout() {
            builder.connect_limit = ConnectLimit::Total(timeout);
        }
        builder.request_timeout = url.request_timeout().unwrap_or(builder.request_timeout);
        Ok(builder.read_only(url.is_read_only()))
    }

    /// Returns a handle to the lock stored at `key`.
    ///
    /// The key is used verbatim. This method does not contact the server.
    pub fn lock(&self, key: impl Into<String>) -> SingleKeyLock {
        SingleKeyLock::new(self.clone(), key.into())
    }
}

impl fmt::Debug for SingleKeyClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleKeyClient")
            .field("endpoint", &self.connection.endpoint())
            .finish_non_exhaustive()
    }
}

/// A builder for [`SingleKeyClient`].
///
/// An ACL [user](RedisConfig::user) needs access to the lock keys, as well as
/// `+@read +@write +@scripting +@connection -@dangerous +info`.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it connects"]
pub struct SingleKeyClientBuilder {
    config: RedisConfig,
    ttl: Duration,
    connect_limit: ConnectLimit,
    request_timeout: Duration,
    is_read_only: bool,
}

impl SingleKeyClientBuilder {
    /// Sets the TTL for locks that don't set [their own](SingleKeyLock::ttl). Defaults to 15 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets the timeout for connecting, including DNS resolution.
    ///
    /// The timeout is capped at one year. If you don't set one, the client allows 5 s for
    /// connecting, not counting DNS resolution.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_limit = ConnectLimit::Total(timeout);
        self
    }

    /// Sets the timeout for each request. Defaults to 5 s and is capped at one year.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets whether the client is read-only. Defaults to `false`.
    ///
    /// A read-only client can look up a lock's [holder](SingleKeyLock::holder). This requires only
    /// the `+@read` ACL permission. All other calls fail with [`ErrorKind::ReadOnly`].
    pub fn read_only(mut self, is_read_only: bool) -> Self {
        self.is_read_only = is_read_only;
        self
    }

    /// Connects to the server and checks its settings in the same way as
    /// [`RedisBackend`](crate::RedisBackend).
    ///
    /// # Errors
    /// * [`ErrorKind::Unavailable`] if the server does not reply within the connect timeout.
    /// * [`ErrorKind::Untrusted`], [`ErrorKind::Unauthenticated`] or
    ///   [`ErrorKind::PermissionDenied`] if TLS verification, authentication or authorisation
    ///   fails.
    /// * [`ErrorKind::Unsupported`] if the server is too old or is a cluster node.
    /// * [`ErrorKind::InvalidConfig`] if the server may evict keys or
    ///   [lose data](RedisConfig::accept_data_loss), or the database doesn't exist. You also get
    ///   this error if your configuration is invalid, specifies a cluster or has a zero timeout.
    /// * [`ErrorKind::DriverGone`] if leasehold's background thread cannot be started.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub async fn connect(self) -> Result<SingleKeyClient, Error> {
        let limit = self.connect_limit;
        self.open(limit).await
    }

    /// Like [`connect`](Self::connect), but keeps retrying for up to `limit`.
    ///
    /// The connect timeout applies to each attempt.
    ///
    /// # Errors
    /// Returns the same errors as [`connect`](Self::connect).
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub async fn connect_within(self, limit: Duration) -> Result<SingleKeyClient, Error> {
        self.open(ConnectLimit::Total(limit)).await
    }

    async fn open(self, limit: ConnectLimit) -> Result<SingleKeyClient, Error> {
        if matches!(self.config.servers(), Servers::Cluster(_)) {
            return Err(config_error("single-key locks need a single primary and do not support a cluster"));
        }

        let dialer = Dialer::new(self.config).map_err(connect_error)?;
        let connect_timeout = self.connect_limit.duration();
        let request_timeout = self.request_timeout.min(MAX_SESSION_TIME);
        if connect_timeout.is_zero() || request_timeout.is_zero() {
            return Err(config_error("a timeout must not be zero"));
        }

        let driver = driver_runtime()?;
        let connecting = driver.spawn(async move {
            let try_connect = |time_limit| {
                let connection =
                    Connection::new(dialer.clone(), &Namespace::default(), time_limit, request_timeout)
                        .read_only(self.is_read_only);
                check_within(time_limit, connection)
            };
            let endpoint = dialer.config().endpoint();
            retry_connect(&endpoint, limit, connect_timeout, RandomSource::system(), try_connect).await
        });

        let gone = |_| Error::new(ErrorKind::DriverGone, "connect", LossReason::DriverGone.to_string());
        let connected = AbortOnDropHandle::new(connecting).await.map_err(gone)?;
        let connection = connected.map_err(connect_error)?;

        let deadlines = Deadlines::start()?;
        Ok(SingleKeyClient {
            connection,
            driver,
            deadlines,
            withdrawals: Withdrawals::default(),
            ttl: self.ttl,
        })
    }
}

/// Returns the connection if its server passes the check within `time_limit`.
async fn check_within(time_limit: Duration, connection: Connection) -> Result<Arc<Connection>, BackendError> {
    let checked = timeout(time_limit, connection.check_server()).await;
    match checked {
        Ok(Ok(())) => Ok(Arc::new(connection)),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(connection.not_connected_error("opening a session")),
    }
}

fn connect_error(error: BackendError) -> Error {
    Error::from_backend("connect", Arc::new(error)).with_backend(BACKEND)
}

fn config_error(why: &str) -> Error {
    connect_error(BackendError::new(BackendErrorKind::InvalidConfig, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_sets_server_database_and_timeouts() {
        let read = SingleKeyClient::from_url("redis://me:secret@a/3/team?ttl=2s&request_timeout=1s").unwrap();
        assert_eq!(read.config, RedisConfig::new("a:6379").database(3).user("me", "secret"));
        assert_eq!(read.ttl, Duration::from_secs(2));
        assert_eq!(read.connect_limit, ConnectLimit::AfterLookups(DEFAULT_TIMEOUT));
        assert_eq!(read.request_timeout, Duration::from_secs(1));

        let elsewhere = SingleKeyClient::from_url("redis://me@a?password_env=PATH").unwrap();
        let path = std::env::var("PATH").unwrap();
        assert_eq!(elsewhere.config, RedisConfig::new("a:6379").user("me", path));

        for (url, kind, hint) in [
            ("etcd://a", ErrorKind::UnknownScheme, "redis://"),
            ("redis://a?password_file=/nowhere/x", ErrorKind::InvalidConfig, "/nowhere/x"),
            ("redis://a?bd=3", ErrorKind::InvalidConfig, "bd"),
            ("a", ErrorKind::InvalidConfig, "scheme"),
        ] {
            let error = SingleKeyClient::from_url(url).unwrap_err();
            assert_eq!(error.kind(), kind, "{url}");

            let mut message = error.to_string();
            let mut source = std::error::Error::source(&error);
            while let Some(cause) = source {
                message += &cause.to_string();
                source = cause.source();
            }
            assert!(message.contains(hint), "{url}: {message}");
        }
    }
}
