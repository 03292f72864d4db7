//! The ZooKeeper backend, which opens sessions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, Clock, LivenessCell, LockBackend, Namespace, ServerReport,
    Session, SessionOptions, Severity, Timestamp, check_format,
};
use zookeeper_client::{Client, CreateMode, Error};

use crate::config::{self, Sharing, ZooKeeperConfig};
use crate::connection::acl::AclPolicy;
use crate::connection::ensemble::Ensemble;
use crate::connection::{self, ClientOwnership, Connection, MAX_VALUE_BYTES};
use crate::diagnostics;
use crate::error::{self, Idempotency};
use crate::queue::layout;
use crate::session::ZooKeeperSession;
use crate::session::extra_client::Dialer;
use crate::session::renewal;
use crate::session::renewal_window::RenewalWindow;

/// The maximum time to diagnose a failure to open a session.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

const OPENING: &str = "opening a session";

/// The version of the stored data. See [`check_format`].
const FORMAT: u32 = 2;

/// The ZooKeeper backend.
///
/// ```no_run
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_zookeeper as zookeeper; }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold::Coordinator;
/// use leasehold::zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
///
/// let backend = ZooKeeperBackend::new(ZooKeeperConfig::new(["127.0.0.1:2181"]))?;
/// let coordinator = Coordinator::builder(backend).connect().await?;
/// let guard = coordinator.mutex("cache/users").lock().await?;
/// # guard.release().await?;
/// # Ok(()) }
/// ```
///
/// Each session is a ZooKeeper session with its own connection. The [crate documentation](crate)
/// describes the guarantees and the stored nodes.
#[derive(Clone)]
pub struct ZooKeeperBackend {
    source: ClientSource,
    tick: Option<Duration>,
    /// See [`Capabilities::has_ambiguous_root`].
    pub(crate) has_ambiguous_root: bool,
}

#[derive(Clone)]
enum ClientSource {
    Config(Box<Ensemble>),
    Provided(Client),
}

impl ZooKeeperBackend {
    /// Creates a backend from a configuration. Performs no I/O.
    ///
    /// # Errors
    /// `InvalidConfig` if a host, the root, a user, the tick, a TLS certificate or the TLS key is
    /// invalid, or if a TLS server name is set.
    pub fn new(config: ZooKeeperConfig) -> Result<Self, BackendError> {
        Ok(Self {
            tick: config.tick,
            source: ClientSource::Config(Box::new(Ensemble::new(config)?)),
            has_ambiguous_root: false,
        })
    }

    /// Creates a backend from an existing, connected client.
    ///
    /// All sessions share the client's ZooKeeper session, including its timeout and credentials.
    /// Closing a session deletes its entries and leaves the client's session open. If a restored
    /// backup brings such an entry back, it stays until the client's session ends.
    ///
    /// The client cannot reconnect with more than 128 KiB of watched paths. Its sessions together
    /// use up to 96 KiB, which leaves 32 KiB for your own watches.
    ///
    /// Opening a session takes about a [tick](ZooKeeperConfig::tick), to prove that the client's
    /// session is alive. Opening fails after the client's session has ended.
    pub fn from_client(client: Client) -> Self {
        Self { source: ClientSource::Provided(client), tick: None, has_ambiguous_root: false }
    }

    /// Sets the assumed `tickTime` of the servers. See [`ZooKeeperConfig::tick`].
    #[must_use]
    pub fn tick(self, tick: Duration) -> Self {
        Self { tick: Some(tick), ..self }
    }

    /// Returns a connected client and the time of its last proven renewal.
    async fn connect(&self, options: &SessionOptions) -> Result<ConnectedClient, BackendError> {
        match &self.source {
            ClientSource::Config(ensemble) => {
                let password = ensemble.config.login.as_ref().map(|login| login.password.clone());
                let connect = |password| self.connect_new_client(ensemble, password, options);
                password.unwrap_or_default().log_in(connect).await
            }
            ClientSource::Provided(client) => {
                connection::wait_connected(client).await.map_err(open_error)?;
                self.check_tick(client.session_timeout())?;
                let tick = config::effective_tick(self.tick, client.session_timeout());
                let (renewed_at, window) =
                    renewal::prove_alive(client, &options.clock, tick).await.map_err(open_error)?;
                let acl = acl_for_client(client, &Sharing::With(Vec::new())).await.map_err(open_error)?;
                create_namespace(client, &options.namespace, &acl).await?;
                Ok(ConnectedClient {
                    client: client.clone(),
                    ownership: ClientOwnership::Provided,
                    acl,
                    renewed_at,
                    window,
                })
            }
        }
    }

    async fn connect_new_client(
        &self,
        ensemble: &Ensemble,
        password: String,
        options: &SessionOptions,
    ) -> Result<ConnectedClient, BackendError> {
        let settings = ensemble.client_settings(password).await?;
        let renewed_at = options.clock.now();
        let connected = ensemble.connect(&settings, options.ttl).await;
        let client = connected.map_err(|error| self.not_connected_error(error))?;
        self.check_tick(client.session_timeout())?;
        let acl = acl_for_config(&ensemble.config, &client).await.map_err(open_error)?;
        create_namespace(&client, &options.namespace, &acl).await?;
        create_session_node(&client, &options.namespace, &acl).await.map_err(|error| {
            let remedy = format!(
                "this user needs the right to create nodes below /{}; if leasehold created them for another user or password, \
                 that user can share them with the URL option share",
                options.namespace.as_str()
            );
            open_error(error).with_remedy(BackendErrorKind::PermissionDenied, &remedy)
        })?;
        let ownership = ClientOwnership::Owned(Box::new(Dialer { settings, ttl: client.session_timeout() }));
        let window = RenewalWindow::new(config::effective_tick(self.tick, client.session_timeout()));
        Ok(ConnectedClient { client, ownership, acl, renewed_at, window })
    }

    fn not_connected_error(&self, error: Error) -> BackendError {
        match error {
            // The client returns these errors after trying every host.
            Error::NoHosts | Error::Timeout | Error::ConnectionLoss => self.unavailable().with_source(error),
            error => error::backend_error(OPENING, Idempotency::ReadOnly, error),
        }
    }

    fn unavailable(&self) -> BackendError {
        BackendError::new(
            BackendErrorKind::Unavailable,
            format!("no ZooKeeper server answers at {}, or none is in touch with a quorum", self.endpoint()),
        )
    }
}

struct ConnectedClient {
    client: Client,
    ownership: ClientOwnership,
    acl: AclPolicy,
    renewed_at: Timestamp,
    window: RenewalWindow,
}

fn open_error(error: Error) -> BackendError {
    error::backend_error(OPENING, Idempotency::ReadOnly, error)
}

/// Returns the ACL policy for a configured session.
async fn acl_for_config(config: &ZooKeeperConfig, client: &Client) -> Result<AclPolicy, Error> {
    match &config.sharing {
        Sharing::WithEverybody => Ok(AclPolicy::open()),
        Sharing::With(others) if config.login.is_some() => Ok(AclPolicy::creator_and(others)),
        // The client may be authenticated by a certificate.
        sharing => acl_for_client(client, sharing).await,
    }
}

/// Returns the ACL policy for a client: restricted if authenticated, otherwise open.
async fn acl_for_client(client: &Client, sharing: &Sharing) -> Result<AclPolicy, Error> {
    let users = match client.list_auth_users().await {
        // Servers before 3.7 do not support this request.
        Err(Error::Unimplemented) => Vec::new(),
        users => users?,
    };
    let authenticated = users.iter().any(|user| user.scheme() != "ip");
    Ok(match sharing {
        Sharing::With(others) if authenticated => AclPolicy::creator_and(others),
        _ => AclPolicy::open(),
    })
}

/// Creates the namespace's root node if missing. Also detects missing rights and an old server.
async fn create_namespace(
    client: &Client,
    namespace: &Namespace,
    acl: &AclPolicy,
) -> Result<(), BackendError> {
    let path = format!("/{}", namespace.as_str());
    let refused = |error| match error {
        Error::NoNode => connection::missing_root_error(client),
        error => {
            let remedy = format!(
                "the user needs all rights at {}, or at the node above it if it is missing",
                connection::full_path(client, &path)
            );
            error::backend_error(OPENING, Idempotency::ReadOnly, error)
                .with_remedy(BackendErrorKind::PermissionDenied, &remedy)
        }
    };
    // Older servers do not know this request, nor persistent watches.
    let (probed, found) = (client.list_ephemerals(&path), client.check_stat(&path));
    if probed.await == Err(Error::Unimplemented) {
        let message = format!("{OPENING}: the server is too old; use ZooKeeper 3.6 or later");
        return Err(BackendError::new(BackendErrorKind::Unsupported, message));
    }
    if found.await.map_err(refused)?.is_some() {
        return Ok(());
    }
    let own = CreateMode::Persistent.with_acls(acl.for_namespace());
    let mut created = client.create(&path, &[], &own).await;
    // Create only missing ancestors: the user may lack permission higher up.
    if let (Err(Error::NoNode), Some(above @ 1..)) = (&created, path.rfind('/')) {
        let options = CreateMode::Persistent.with_acls(acl.for_ancestors());
        client.mkdir(&path[..above], &options).await.map_err(refused)?;
        created = client.create(&path, &[], &own).await;
    }
    match created {
        Ok(_) | Err(Error::NodeExists) => Ok(()),
        Err(error) => Err(refused(error)),
    }
}

/// Creates an ephemeral node for the session. This verifies that the session can create entries in
/// the namespace, and lets administrators list the sessions.
async fn create_session_node(client: &Client, namespace: &Namespace, acl: &AclPolicy) -> Result<(), Error> {
    let directory = format!("/{}/!sessions", namespace.as_str());
    let path = format!("{directory}/{:x}", client.session_id().0);
    loop {
        match client.create(&path, &[], &CreateMode::Ephemeral.with_acls(acl.for_namespace())).await {
            // The directory was never created, or the server deleted the empty container.
            Err(Error::NoNode) => {
                match client
                    .create(&directory, &[], &CreateMode::Container.with_acls(acl.for_namespace()))
                    .await
                {
                    Ok(_) | Err(Error::NodeExists) => {}
                    Err(error) => return Err(error),
                }
            }
            created => return created.map(drop),
        }
    }
}

#[async_trait]
impl LockBackend for ZooKeeperBackend {
    fn name(&self) -> &'static str {
        "zookeeper"
    }

    fn endpoint(&self) -> String {
        match &self.source {
            ClientSource::Config(ensemble) => {
                format!("{}{}", ensemble.endpoints, ensemble.config.root.as_deref().unwrap_or_default())
            }
            ClientSource::Provided(client) => {
                format!("session {} of the application's client", client.session_id())
            }
        }
    }

    fn capabilities(&self) -> Capabilities {
        // The minimum TTL is two ticks, but the tick is unknown before connecting.
        let mut capabilities = Capabilities::full(Duration::ZERO, MAX_VALUE_BYTES);
        capabilities.client_layouts = layout::SUPPORTED_LAYOUTS;
        capabilities.has_ambiguous_root = self.has_ambiguous_root;
        capabilities
    }

    /// Returns no reports for the application's client, which does not expose its servers.
    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(match &self.source {
            ClientSource::Config(ensemble) => diagnostics::server_reports(ensemble, limit).await,
            ClientSource::Provided(_) => Vec::new(),
        })
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        if options.ttl.is_zero() || i32::try_from(options.ttl.as_millis()).is_err() {
            let message = format!("a ZooKeeper session cannot have a TTL of {:?}", options.ttl);
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
        }
        let begun = Instant::now();
        let connected = tokio::time::timeout(options.connect_timeout, self.connect(&options))
            .await
            .unwrap_or_else(|_| Err(self.unavailable()));
        let remaining = options.connect_timeout.saturating_sub(begun.elapsed());
        match connected {
            Ok(connected) => {
                let session = Arc::new(self.start(connected, options.clone()));
                check_format(session, &options.namespace, FORMAT, remaining).await
            }
            Err(error) => Err(self.diagnose(error, options.connect_timeout, remaining).await),
        }
    }
}

impl ZooKeeperBackend {
    /// Rejects a tick that is zero or too long for the TTL. A renewal counts only a tick later, so
    /// a long tick would lose the session at once.
    fn check_tick(&self, ttl: Duration) -> Result<(), BackendError> {
        let tick = config::effective_tick(self.tick, ttl);
        if tick.is_zero() {
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, "the tick is zero"));
        }
        if tick < renewal::max_tick(ttl) {
            return Ok(());
        }
        let message = format!("with a tick of {tick:?} nothing is left of the granted TTL of {ttl:?}");
        Err(BackendError::new(BackendErrorKind::InvalidConfig, message))
    }

    /// Adds the reason why no server was reached, which the client does not report.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))]
    async fn diagnose(&self, error: BackendError, limit: Duration, remaining: Duration) -> BackendError {
        let ClientSource::Config(settings) = &self.source else { return error };
        if error.kind() != BackendErrorKind::Unavailable {
            return error;
        }
        #[cfg(feature = "tls")]
        if let Some(tls_settings) = &settings.tls_settings
            && let Some(explained) = tls_settings.diagnose(OPENING, &settings.endpoints.known(), limit).await
        {
            return explained;
        }
        let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref());
        let Some(cause @ (Error::NoHosts | Error::ConnectionLoss)) = cause else { return error };
        let limit = remaining.min(DIAGNOSIS_TIMEOUT);
        let Ok(Ok(reports)) = tokio::time::timeout(limit, self.server_reports(limit / 2)).await else {
            return error;
        };
        let problem_of = |server: &ServerReport| {
            server.findings.iter().find(|finding| finding.severity == Severity::Problem).cloned()
        };
        // Name each cause once, to keep the line short.
        let mut causes = BTreeMap::<String, Vec<&str>>::new();
        for server in &reports {
            let what = problem_of(server)
                .map_or("it answers, but opens no session".into(), |found| found.description);
            causes.entry(what).or_default().push(&server.endpoint);
        }
        let found = causes.iter().map(|(what, servers)| format!("{}: {what}", servers.join(",")));
        let message =
            format!("no ZooKeeper server opens a session. {}", found.collect::<Vec<_>>().join(", "));
        let remedy = reports.iter().find_map(problem_of).map(|found| found.remedy).unwrap_or_default();
        let kind = BackendErrorKind::Unavailable;
        BackendError::new(kind, message).with_remedy(kind, &remedy).with_source(cause.clone())
    }

    fn start(&self, connected: ConnectedClient, options: SessionOptions) -> ZooKeeperSession {
        let ConnectedClient { client, ownership, acl, renewed_at, window } = connected;
        let ttl = client.session_timeout();
        let clock: Clock = options.clock;
        let liveness = LivenessCell::new(clock, renewed_at, ttl);
        let liveness = Arc::new(liveness.with_min_remaining(renewal::min_remaining(ttl, window.tick())));
        let connection = Arc::new(Connection::new(client, ownership, acl, liveness, options.request_timeout));
        tokio::spawn(renewal::keep_renewed(connection.clone(), ttl, window, renewed_at));
        ZooKeeperSession::new(connection, options.namespace, ttl)
    }
}

impl fmt::Debug for ZooKeeperBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("ZooKeeperBackend");
        match &self.source {
            ClientSource::Config(settings) => debug.field("config", &settings.config),
            // The client's own `Debug` output might contain secrets.
            ClientSource::Provided(client) => debug.field("client_session", &client.session_id()),
        };
        debug.field("tick", &self.tick).finish()
    }
}
