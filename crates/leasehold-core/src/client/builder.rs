//! Configures and opens coordinators.

use std::sync::Arc;
use std::time::Duration;

use futures_channel::mpsc;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::client::coordinator::Coordinator;
use crate::contract::backend::{LockBackend, SessionOptions};
use crate::contract::backend_error::BackendError;
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::Namespace;
use crate::engine::session_manager::SessionManager;
use crate::engine::{CurrentSession, Driver, Engine};
use crate::error::{Error, ErrorKind};
use crate::observability::Alerts;
use crate::observability::status::{SessionState, Status};
use crate::url::service_url::ServiceUrl;
use crate::util::environment::RandomSource;
use crate::util::poll_hook::PollHook;

/// The TTL where none was asked for.
pub const DEFAULT_TTL: Duration = Duration::from_secs(15);

/// The connect and request time-out where none was asked for.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Configures a [`Coordinator`]. What is not set has a default.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// # async fn example(
/// #     backend: impl leasehold_core::LockBackend,
/// # ) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use leasehold::{Coordinator, HolderInfo, Namespace};
///
/// let coordinator = Coordinator::builder(backend)
///     .namespace(Namespace::parse("team/prod")?)
///     .ttl(Duration::from_secs(30))
///     .holder(HolderInfo::this_process().with_purpose("nightly import"))
///     .connect()
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it connects"]
pub struct CoordinatorBuilder {
    backend: Arc<dyn LockBackend>,
    namespace: Namespace,
    ttl: Duration,
    connect_timeout: Duration,
    request_timeout: Duration,
    holder: HolderInfo,
    epoch: u32,
    runtime: Option<Handle>,
    poll_hook: Option<PollHook>,
    random_source: RandomSource,
    alerts: Option<Alerts>,
}

impl Coordinator {
    /// Configures a coordinator over a backend.
    pub fn builder(backend: impl LockBackend) -> CoordinatorBuilder {
        CoordinatorBuilder::new(Arc::new(backend))
    }

    /// Another coordinator over the same backend, with the same options but for those set on the builder: its session, and so
    /// its TTL, is its own.
    pub fn session(&self) -> CoordinatorBuilder {
        CoordinatorBuilder::from_engine(self.engine())
    }
}

impl CoordinatorBuilder {
    fn new(backend: Arc<dyn LockBackend>) -> Self {
        Self {
            backend,
            namespace: Namespace::default(),
            ttl: DEFAULT_TTL,
            connect_timeout: DEFAULT_TIMEOUT,
            request_timeout: DEFAULT_TIMEOUT,
            holder: HolderInfo::this_process(),
            epoch: 0,
            runtime: None,
            poll_hook: None,
            random_source: RandomSource::system(),
            alerts: None,
        }
    }

    fn from_engine(engine: &Engine) -> Self {
        Self {
            backend: engine.backend.clone(),
            namespace: engine.options.namespace.clone(),
            ttl: engine.options.ttl,
            connect_timeout: engine.options.connect_timeout,
            request_timeout: engine.request_timeout,
            holder: HolderInfo::clone(&engine.holder),
            epoch: engine.epoch,
            runtime: Some(engine.driver.handle().clone()),
            poll_hook: engine.driver.poll_hook().cloned(),
            random_source: engine.random_source.clone(),
            alerts: engine.alerts.clone(),
        }
    }

    /// Where all keys go; `leasehold` if not set. Coordinators of different namespaces never meet.
    pub fn namespace(mut self, namespace: Namespace) -> Self {
        self.namespace = namespace;
        self
    }

    /// How long the service keeps the locks of a process it does not hear of; 15 s if not set. The service may grant
    /// another one: see [`Status::ttl`]. Zero, and what a service cannot keep, is [`ErrorKind::InvalidConfig`] when it connects.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// How long opening a session may take; 5 s if not set. Zero is [`ErrorKind::InvalidConfig`] when it connects.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// How long one request to the service may take; 5 s if not set. Zero is [`ErrorKind::InvalidConfig`] when it connects.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// What others can read of this process beside its entries; host and process id if not set.
    pub fn holder(mut self, holder: HolderInfo) -> Self {
        self.holder = holder;
        self
    }

    /// The epoch of the fencing tokens; 0 if not set. Raise it, on all processes at once, when the service's own
    /// order starts anew: after a migration to another service or the restoration of a backup.
    pub fn epoch(mut self, epoch: u32) -> Self {
        self.epoch = epoch;
        self
    }

    /// Takes the namespace, the TTL, the time-outs and the epoch from `url`, as far as it has them.
    ///
    /// # Errors
    /// As [`ServiceUrl::namespace`].
    pub fn apply_url(mut self, url: &ServiceUrl) -> Result<Self, BackendError> {
        self.namespace = url.namespace()?.unwrap_or(self.namespace);
        self.ttl = url.ttl.unwrap_or(self.ttl);
        self.connect_timeout = url.connect_timeout.unwrap_or(self.connect_timeout);
        self.request_timeout = url.request_timeout.unwrap_or(self.request_timeout);
        self.epoch = url.epoch.unwrap_or(self.epoch);
        Ok(self)
    }

    /// Drives the session on a runtime of the application's, which needs its time (and for real services its I/O)
    /// driver enabled. If that runtime is blocked for a TTL, the session is lost, and until it runs again nobody is *told*:
    /// [`Held::is_held`](crate::Held::is_held) answers rightly, as it looks at the clock itself, but [`Held::lost`](crate::Held::lost)
    /// and cancellation tokens wait for the runtime. The thread of the library's own, which is used if this is
    /// not set, does not have that problem.
    pub fn runtime(mut self, runtime: Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Lets the tasks of this coordinator pass a hook at each of their polls, with which a test can pause them: what a stopped process looks like
    /// to the others. Tasks of the backend's own are not concerned, nor are the application's.
    pub fn poll_hook(mut self, poll_hook: PollHook) -> Self {
        self.poll_hook = Some(poll_hook);
        self
    }

    /// Where random numbers come from; the operating system if not set. For tests that are to go the same way each time: see
    /// [`RandomSource::seeded`].
    pub fn random_source(mut self, random_source: RandomSource) -> Self {
        self.random_source = random_source;
        self
    }

    /// Tells the application what somebody should look at; see [`Alerts`]. Nobody is told if this is not set.
    pub fn alerts(mut self, alerts: Alerts) -> Self {
        self.alerts = Some(alerts);
        self
    }

    /// Opens the first session and answers the coordinator, or says why it could not be opened.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] within the connect time-out if the service does not answer;
    /// [`ErrorKind::Untrusted`], [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`], [`ErrorKind::InvalidConfig`];
    /// [`ErrorKind::Unsupported`] if the service is of a version or a kind that the backend does not take; [`ErrorKind::DriverGone`] if the
    /// library's own thread cannot be started, or the [runtime](Self::runtime) that was given ends.
    ///
    /// # Cancel safety
    /// Dropping the future closes the session, or leaves it to end within its TTL.
    pub async fn connect(self) -> Result<Coordinator, Error> {
        let backend = self.backend.name();
        let (first, opened) = oneshot::channel();
        let coordinator = self.start(Some(first))?;
        match opened.await {
            Ok(Ok(())) => Ok(coordinator),
            Ok(Err(error)) => Err(Error::from_backend("connect", error).with_backend(backend)),
            Err(_) => Err(Error::new(ErrorKind::DriverGone, "connect", "the driver's runtime is gone")
                .with_backend(backend)),
        }
    }

    /// Answers a coordinator at once and keeps trying to open a session; acquisitions wait for it.
    /// [`Coordinator::status`] tells how it goes.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidConfig`] if the TTL or a time-out is zero; [`ErrorKind::DriverGone`] if the library's own thread cannot be started.
    /// What the service refuses for good is told by the acquisitions.
    pub fn connect_lazy(self) -> Result<Coordinator, Error> {
        self.start(None)
    }

    fn start(
        self,
        first: Option<oneshot::Sender<Result<(), Arc<BackendError>>>>,
    ) -> Result<Coordinator, Error> {
        let backend = self.backend.name();
        let invalid =
            |detail: &str| Err(Error::new(ErrorKind::InvalidConfig, "connect", detail).with_backend(backend));
        if self.ttl.is_zero() {
            return invalid("a TTL of zero");
        }
        if self.connect_timeout.is_zero() || self.request_timeout.is_zero() {
            return invalid("a time-out of zero");
        }
        let mut driver = match self.runtime {
            Some(handle) => Driver::on_runtime(handle),
            None => Driver::global()?,
        };
        if let Some(poll_hook) = self.poll_hook {
            driver = driver.with_poll_hook(poll_hook);
        }
        let (session_sender, current_session) = watch::channel(CurrentSession::default());
        let (commands, received) = mpsc::unbounded();
        let status = Status {
            state: SessionState::Connecting,
            backend,
            endpoint: self.backend.endpoint(),
            session: None,
            ttl: None,
            last_error: None,
        };
        let engine = Arc::new(Engine {
            direct_requests: self.backend.capabilities().direct_requests,
            backend_name: backend,
            options: SessionOptions {
                namespace: self.namespace,
                ttl: self.ttl,
                connect_timeout: self.connect_timeout,
                request_timeout: self.request_timeout,
                clock: self.backend.clock(),
            },
            backend: self.backend,
            holder: Arc::new(self.holder),
            epoch: self.epoch,
            request_timeout: self.request_timeout,
            driver: driver.clone(),
            random_source: self.random_source,
            alerts: self.alerts,
            current_session,
            status: watch::Sender::new(status),
            acquisitions: TaskTracker::new(),
            draining: CancellationToken::new(),
            abandon: CancellationToken::new(),
        });
        let manager = SessionManager::new(engine.clone(), session_sender, received);
        driver.spawn(manager.run(first));
        Ok(Coordinator::new(engine, commands))
    }
}
