//! The etcd backend.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::Client;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, ClientLayout, Clock, KeyKind, LockBackend, ServerReport,
    Session, SessionOptions, check_format, read_only,
};
use tokio::time::{Instant, timeout};

use crate::config::{DEFAULT_REPLICA_LIMIT, EtcdConfig};
use crate::connection::txn_batcher::TxnBatcher;
use crate::connection::{ClientSource, Connection};
use crate::context::SessionContext;
use crate::context::key::SessionKey;
use crate::context::lease::Lease;
use crate::diagnostics;
use crate::error::foreign_reply::make_auth_failure_permanent;
use crate::keys::key_pool::KeyPool;
use crate::keys::{Keyspace, MAX_VALUE_BYTES};
use crate::reader::EtcdReader;
use crate::session::EtcdSession;

/// The shortest TTL that etcd grants with the default election timeout of 1 s. Requests for a
/// shorter TTL are rounded up rather than rejected.
const MIN_TTL: Duration = Duration::from_secs(2);

/// The version of the stored data. See [`check_format`].
const FORMAT: u32 = 4;

/// A backend that stores locks in an etcd cluster.
///
/// Use this type to configure the connection in code rather than with a URL, or to reuse an
/// existing client. It is cheap to clone.
///
/// ```no_run
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_etcd as etcd; }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold::Coordinator;
/// use leasehold::etcd::{EtcdBackend, EtcdConfig};
///
/// let backend = EtcdBackend::new(EtcdConfig::new(["127.0.0.1:2379"]))?;
/// let coordinator = Coordinator::builder(backend).connect().await?;
/// let guard = coordinator.mutex("cache/users").lock().await?;
/// # guard.release().await?;
/// # Ok(()) }
/// ```
///
/// # Proxies
///
/// If a proxy sends a reply of its own instead of forwarding etcd's, the backend treats etcd as
/// unavailable. Such replies include error pages, redirects and any gRPC status that doesn't carry
/// one of etcd's messages. The resulting error includes the reply's status. If the request was a
/// write, it may have been applied despite the error.
///
/// There is one exception: opening the backend's first session fails immediately if the proxy
/// responds with `UNAUTHENTICATED`, `PERMISSION_DENIED`, or an empty HTTP 401 or 403 response.
///
/// # Slow renewals
///
/// If etcd doesn't answer a renewal request, the session keeps resending it. The retry interval is
/// 500 ms for the default TTL, and 1/30 of the TTL for longer ones. When a reply is slow to arrive,
/// the session also sends the renewal to a second endpoint.
#[derive(Clone)]
pub struct EtcdBackend {
    source: ClientSource,
    root: String,
    /// `true` once a session has opened, which proves that the address leads to etcd.
    had_session: Arc<AtomicBool>,
}

impl EtcdBackend {
    /// Creates a backend from a configuration.
    ///
    /// This doesn't connect to etcd, since each session opens its own connection.
    ///
    /// # Errors
    /// Returns [`InvalidConfig`](BackendErrorKind::InvalidConfig) if:
    ///
    /// - there is no endpoint, or an endpoint is malformed;
    /// - TLS is enabled and an endpoint starts with `http://`;
    /// - the user name is empty;
    /// - the TLS certificates or the key are invalid.
    pub fn new(config: EtcdConfig) -> Result<Self, BackendError> {
        Ok(Self { source: ClientSource::new(config)?, root: String::new(), had_session: Arc::default() })
    }

    /// Creates a backend from an existing client.
    ///
    /// All sessions share the client's connections, which run on the runtime that created them. If
    /// you block that runtime for a whole TTL, you lose your locks.
    ///
    /// Configure the client with `with_require_leader` and `with_keep_alive`. If it authenticates
    /// as a user, add `with_auto_token_refresh`. A request timeout (`with_timeout`) also applies to
    /// renewals, so sessions expire if etcd's replies take longer than that timeout.
    pub fn from_client(client: Client) -> Self {
        Self { source: ClientSource::from_client(client), root: String::new(), had_session: Arc::default() }
    }

    /// Prepends `root` to every key, like the `namespace` package in etcd's Go client.
    ///
    /// The prefix is used verbatim, without adding a slash. For example, if the root is `/`, keys
    /// in the `prod` namespace start with `/prod/`. The root also applies to [paths shared with
    /// other clients](leasehold_core::Coordinator::at).
    #[must_use]
    pub fn root(self, root: impl Into<String>) -> Self {
        Self { root: root.into(), ..self }
    }

    /// Adds the cause or a suggested fix to an error from opening a session. `permissions`
    /// describes the permissions that the session needs.
    async fn explain(
        &self,
        error: BackendError,
        permissions: &str,
        options: &SessionOptions,
    ) -> BackendError {
        let keys = self.keyspace(options).namespaced_key("");
        let endpoints = self.source.known_endpoints();
        let remedy = format!(
            "the user needs permission to {permissions} the keys that begin with {keys}; use the root \
             URL option to change this prefix"
        );
        let error = error.with_remedy(BackendErrorKind::PermissionDenied, &remedy);

        let had_session = self.had_session.load(Ordering::Relaxed);
        let error = if had_session { error } else { make_auth_failure_permanent(error) };
        self.source.diagnose_tls("opening a session", &endpoints, error, options.connect_timeout).await
    }

    fn keyspace(&self, options: &SessionOptions) -> Keyspace {
        Keyspace { root: self.root.clone(), namespace: options.namespace.clone() }
    }
}

impl fmt::Debug for EtcdBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("EtcdBackend");
        match &self.source {
            ClientSource::Config(settings) => debug.field("config", &settings.config),
            ClientSource::Provided(..) => debug.field("client", &format_args!("of the application")),
        };
        debug.field("root", &self.root).finish()
    }
}

#[async_trait]
impl LockBackend for EtcdBackend {
    fn name(&self) -> &'static str {
        "etcd"
    }

    fn endpoint(&self) -> String {
        self.source.endpoint()
    }

    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        capabilities.client_layouts =
            &[(ClientLayout::EtcdV3, KeyKind::Mutex), (ClientLayout::EtcdV3, KeyKind::Election)];
        capabilities
    }

    fn clock(&self) -> Clock {
        Clock::system()
    }

    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(diagnostics::server_reports(&self.source, limit).await)
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let connect = async {
            let connection =
                Connection::open(self.source.clone(), options.connect_timeout, options.request_timeout)
                    .await?;
            Ok(EtcdReader { connection: Arc::new(connection), keyspace: self.keyspace(&options) })
        };
        let session = match read_only::open(self, &options, FORMAT, connect).await {
            Ok(session) => session,
            Err(error) => return Err(self.explain(error, "read", &options).await),
        };

        self.had_session.store(true, Ordering::Relaxed);
        Ok(session)
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let connect_timeout = options.connect_timeout;
        let started = Instant::now();
        let namespace = &options.namespace;
        let clock = &options.clock;
        let remaining = || connect_timeout.saturating_sub(started.elapsed());
        let replica_limit = match &self.source {
            ClientSource::Config(settings) => settings.config.replica_limit(),
            ClientSource::Provided(..) => DEFAULT_REPLICA_LIMIT,
        };

        let opened = timeout(connect_timeout, async {
            let connection =
                Connection::open(self.source.clone(), connect_timeout, options.request_timeout).await?;
            let connection = Arc::new(connection);
            let keyspace = self.keyspace(&options);

            let (lease, liveness) = Lease::grant(&connection, options.ttl, connect_timeout, clock).await?;
            let key = match SessionKey::create(&connection, &keyspace, lease.id, connect_timeout).await {
                Ok(key) => key,
                Err(refused) => {
                    // If this fails, the lease, which has no keys, simply expires.
                    let _ = timeout(remaining() / 2, lease.revoke(&connection)).await;
                    return Err(refused);
                }
            };

            let key_pool = KeyPool::new(lease.id.unsigned_abs());
            let batcher = TxnBatcher::new(connection.clone());
            Ok(SessionContext {
                connection,
                batcher,
                lease,
                liveness,
                key,
                key_pool,
                keyspace,
                replica_limit,
            })
        });

        let opened = opened.await.unwrap_or_else(|_| {
            let message =
                format!("etcd at {} did not answer within {connect_timeout:?}", self.source.endpoint());
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        });
        let context = match opened {
            Ok(context) => context,
            Err(error) => return Err(self.explain(error, "read and write", &options).await),
        };

        // Start the renewals first. On a slow link, the checks can take the rest of the TTL.
        let key = context.key.clone();
        let connection = context.connection.clone();
        let session = Arc::new(EtcdSession::start(context));

        let checked = key.check_range_comparison(&connection, remaining()).await;
        if let Err(error) = checked {
            let _ = timeout(remaining(), session.close()).await;
            return Err(self.explain(error, "read and write", &options).await);
        }
        let session = check_format(session, namespace, FORMAT, remaining()).await?;

        self.had_session.store(true, Ordering::Relaxed);
        Ok(session)
    }
}
