//! The way to etcd.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use etcd_client::Client;
use leasehold_core::{
    BackendError, BackendErrorKind, Capabilities, ClientLayout, Kind, LockBackend, ServerReport, Session,
    SessionOptions,
};
use tokio::time::timeout;

use crate::config::{DEFAULT_REPLICA_LIMIT, EtcdConfig};
use crate::connection::txn_batcher::TxnBatcher;
use crate::connection::{ClientSource, Connection};
use crate::diagnostics;
use crate::queue::key_pool::KeyPool;
use crate::queue::keys::MAX_VALUE_BYTES;
use crate::session::key::SessionKey;
use crate::session::{EtcdSession, Lease, SessionContext};

/// What etcd grants at least where its election time-out is the default of 1 s. It grants more than was asked for, rather
/// than refuse.
const MIN_TTL: Duration = Duration::from_secs(2);

/// A way to etcd. Cheap to clone.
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
#[derive(Clone)]
pub struct EtcdBackend {
    source: ClientSource,
}

impl EtcdBackend {
    /// From a configuration. Every session has a connection of its own.
    ///
    /// # Errors
    /// [`InvalidConfig`](BackendErrorKind::InvalidConfig) if there is no endpoint, one is none by its form or not reached by TLS as the others
    /// are, the user has no name, or the certificates or the key for TLS cannot be used. Nothing is sent.
    pub fn new(config: EtcdConfig) -> Result<Self, BackendError> {
        Ok(Self { source: ClientSource::new(config)? })
    }

    /// From a client that the application has. All sessions use its connections, and these live on the runtime they were made
    /// on: if the application blocks it for a TTL, the locks are lost. The client should be made with `with_require_leader`,
    /// `with_keep_alive` and, if it has a user, `with_auto_token_refresh`. A time-out that it has for each request (`with_timeout`) also limits the renewals: a service
    /// that takes longer for its answers ends the sessions then.
    pub fn from_client(client: Client) -> Self {
        Self { source: ClientSource::Provided(Box::new(client)) }
    }
}

impl fmt::Debug for EtcdBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("EtcdBackend");
        match &self.source {
            ClientSource::Config(settings) => shown.field("config", &settings.config),
            ClientSource::Provided(_) => shown.field("client", &format_args!("of the application")),
        };
        shown.finish()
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
        let mut promised = Capabilities::full(MIN_TTL, MAX_VALUE_BYTES);
        promised.direct_requests = false;
        promised.client_layouts =
            &[(ClientLayout::EtcdV3, Kind::Lock), (ClientLayout::EtcdV3, Kind::Election)];
        promised
    }

    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(diagnostics::server_reports(&self.source, limit).await)
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let limit = options.connect_timeout;
        let (namespace, clock) = (&options.namespace, &options.clock);
        let replica_limit = match &self.source {
            ClientSource::Config(settings) => settings.config.replica_limit(),
            ClientSource::Provided(_) => DEFAULT_REPLICA_LIMIT,
        };
        let opened = timeout(limit, async {
            let connection = Connection::open(self.source.clone(), limit, options.request_timeout).await?;
            let connection = Arc::new(connection);
            let (lease, liveness) = Lease::grant(&connection, options.ttl, limit, clock).await?;
            let key = match SessionKey::create(&connection, namespace, lease.id, limit).await {
                Ok(key) => key,
                Err(refused) => {
                    // Nothing is tied to it. A lease that is not revoked here ends by itself.
                    lease.revoke(&connection).await;
                    let remedy = format!(
                        "the user needs to read and write the keys that begin with {}/",
                        namespace.as_str()
                    );
                    return Err(refused.with_remedy(BackendErrorKind::PermissionDenied, &remedy));
                }
            };
            let key_pool = KeyPool::new(key.revision());
            let (batcher, namespace) = (TxnBatcher::new(connection.clone()), namespace.clone());
            Ok(SessionContext {
                connection,
                batcher,
                lease,
                liveness,
                key,
                key_pool,
                namespace,
                replica_limit,
            })
        });
        let opened = opened.await.unwrap_or_else(|_| {
            let message = format!("etcd at {} did not answer within {limit:?}", self.source.endpoint());
            Err(BackendError::new(BackendErrorKind::Unavailable, message))
        });
        match opened {
            Ok(context) => Ok(Arc::new(EtcdSession::start(context))),
            Err(error) => Err(self.source.diagnose_tls("opening of a session", error, limit).await),
        }
    }
}
