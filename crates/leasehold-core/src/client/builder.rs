//! The builder for coordinators.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_channel::mpsc;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tokio_util::task::TaskTracker;

use crate::client::coordinator::Coordinator;
use crate::contract::backend::{LockBackend, MAX_SESSION_TIME, SessionOptions};
use crate::contract::backend_error::BackendError;
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::Namespace;
use crate::contract::server_report::ServerReport;
use crate::endpoints::awaited_names::AwaitedNames;
use crate::endpoints::connect_retry::ConnectLimit;
use crate::engine::driver::{Driver, driver_runtime};
use crate::engine::recovery::{Recovery, RecoveryOptions};
use crate::engine::session_manager::{FirstSession, SessionManager};
use crate::engine::{CurrentSession, Engine};
use crate::error::{Error, ErrorKind};
use crate::observability::status::{SessionState, Status};
use crate::observability::{AlertSink, Alerts, Delivery};
use crate::url::service_url::ServiceUrl;
use crate::util::environment::RandomSource;
use crate::util::poll_hook::PollHook;

/// The default connect and request timeout.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// A builder for a [`Coordinator`]. Every option has a default.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// # async fn example(
/// #     backend: impl leasehold_core::backend::LockBackend,
/// # ) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use leasehold::config::{HolderInfo, Namespace};
/// use leasehold::Coordinator;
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
    connect_limit: ConnectLimit,
    request_timeout: Duration,
    holder: HolderInfo,
    epoch: u32,
    is_read_only: bool,
    include_children: bool,
    recovery: RecoveryOptions,
    runtime: Option<Handle>,
    poll_hook: Option<PollHook>,
    random_source: RandomSource,
    alerts: Option<Alerts>,
}

impl Coordinator {
    /// Returns a builder for a coordinator on `backend`.
    pub fn builder(backend: impl LockBackend) -> CoordinatorBuilder {
        CoordinatorBuilder::new(Arc::new(backend))
    }

    /// Returns a builder with this coordinator's backend and options. The new coordinator has its
    /// own session, so it can have a different TTL.
    pub fn to_builder(&self) -> CoordinatorBuilder {
        CoordinatorBuilder::from_engine(self.engine())
    }
}

impl CoordinatorBuilder {
    fn new(backend: Arc<dyn LockBackend>) -> Self {
        Self {
            ttl: backend.capabilities().default_ttl,
            backend,
            namespace: Namespace::default(),
            connect_limit: ConnectLimit::AfterLookups(DEFAULT_TIMEOUT),
            request_timeout: DEFAULT_TIMEOUT,
            holder: HolderInfo::this_process(),
            epoch: 0,
            is_read_only: false,
            include_children: false,
            recovery: RecoveryOptions::default(),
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
            connect_limit: engine.connect_limit,
            request_timeout: engine.request_timeout,
            holder: HolderInfo::clone(&engine.holder),
            epoch: engine.epoch,
            is_read_only: engine.is_read_only,
            include_children: engine.options.include_children,
            recovery: engine.recovery_options.clone(),
            runtime: engine.custom_runtime.clone(),
            poll_hook: engine.driver.poll_hook().cloned(),
            random_source: engine.random_source.clone(),
            alerts: engine.alerts.alerts.clone(),
        }
    }

    /// Sets the prefix of all keys. The default is `leasehold`. Coordinators with different
    /// namespaces never contend.
    pub fn namespace(mut self, namespace: Namespace) -> Self {
        self.namespace = namespace;
        self
    }

    /// Sets how long the service keeps the locks of an unresponsive process. The default is
    /// [the backend's](crate::backend::Capabilities::default_ttl): 15 s, and 30 s on ZooKeeper.
    ///
    /// The service may grant a different TTL: see [`Status::ttl`]. A shorter TTL causes the warning
    /// `ttl shortened`. Connecting fails with [`ErrorKind::InvalidConfig`] if the TTL is zero,
    /// exceeds a year, or the service cannot support it.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets the timeout for opening a session, including the lookup of the host names.
    ///
    /// The default is 5 s, and starts only when DNS has answered. With zero, connecting fails with
    /// [`ErrorKind::InvalidConfig`]. A timeout above a year counts as a year.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_limit = ConnectLimit::Total(timeout);
        self
    }

    /// Sets the timeout for each request. The default is 5 s. With zero, connecting fails with
    /// [`ErrorKind::InvalidConfig`]. A timeout above a year counts as a year.
    ///
    /// A session limits its requests in flight. The timeout starts when a request is sent, so a
    /// call in a burst, or a call that needs several requests, can take longer.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets the information stored in this process's entries, which all clients can read. The
    /// default is the host name and process id.
    pub fn holder(mut self, holder: HolderInfo) -> Self {
        self.holder = holder;
        self
    }

    /// Sets the epoch of the fencing tokens. The default is 0.
    ///
    /// Raise it on all processes at once when the service's order restarts: after a migration to
    /// another service or a restore from backup.
    pub fn epoch(mut self, epoch: u32) -> Self {
        self.epoch = epoch;
        self
    }

    /// Sets whether the coordinator only reads. The default is `false`.
    ///
    /// A read-only coordinator stores nothing at the service, so it works with a read-only role and
    /// on a full service. It can list, read and watch. Each watched name is read twice per second.
    /// An acquisition or a write fails with [`ErrorKind::ReadOnly`].
    pub fn read_only(mut self, is_read_only: bool) -> Self {
        self.is_read_only = is_read_only;
        self
    }

    /// Sets the directory for fast recovery after a crash, on Unix. By default there is none, and
    /// the locks of a dead process stay taken for the TTL.
    ///
    /// The coordinator keeps a kernel file lock in the directory while its process lives. A later
    /// process with the same directory can take this file lock, which proves the death. It then
    /// removes the dead process's entries from the queues that it uses. A hold is never resumed.
    ///
    /// - A request that the dead process has sent can still arrive after the next grant. Check the
    ///   [fencing token](crate::FencingToken).
    /// - If child processes work under a lock, set [`include_children`](Self::include_children).
    /// - Do not use the option on a machine that is cloned with its memory. The process must not
    ///   close descriptors that it does not own.
    /// - Entries with a [minimum hold](crate::Mutex::min_hold), or in another client's layout, wait
    ///   for the TTL.
    ///
    /// A missing directory is created with the mode 700. Connecting fails with
    /// [`ErrorKind::InvalidConfig`] if another user can write the directory, or if it is on a
    /// network file system. A read-only coordinator ignores the option.
    ///
    /// A free lock costs no further request. For some minutes after a death, each name with further
    /// contenders costs a read.
    pub fn recovery_dir(mut self, directory: impl Into<PathBuf>) -> Self {
        self.recovery.directory = Some(directory.into());
        self
    }

    /// Sets whether child processes work under this process's locks. The default is `false`.
    ///
    /// On SQLite and with a [recovery directory](Self::recovery_dir), a file lock proves the death
    /// of a process. With `true`, later children inherit this file lock. So the locks of a dead
    /// process stay until these children have exited too, but not beyond the TTL. A release is not
    /// affected. A child must not close or unlock the inherited descriptor.
    pub fn include_children(mut self, include: bool) -> Self {
        self.include_children = include;
        self
    }

    /// Makes a [`JobRecord`](crate::backend::JobRecord) a part of the proof of death.
    #[doc(hidden)]
    pub fn supervised(mut self) -> Self {
        self.recovery.needs_job_record = true;
        self
    }

    /// Applies the namespace and the options of the coordinator that `url` specifies.
    ///
    /// Belongs to the unstable [API for backends](crate::backend#stability).
    ///
    /// # Errors
    /// As [`ServiceUrl::namespace`].
    pub fn apply_url(mut self, url: &ServiceUrl) -> Result<Self, BackendError> {
        self.namespace = url.namespace()?.unwrap_or(self.namespace);
        self.ttl = url.ttl.unwrap_or(self.ttl);
        self.connect_limit = url.connect_timeout.map_or(self.connect_limit, ConnectLimit::Total);
        self.request_timeout = url.request_timeout.unwrap_or(self.request_timeout);
        self.epoch = url.epoch.unwrap_or(self.epoch);
        self.is_read_only |= url.is_read_only();
        self.include_children |= url.include_children;
        self.recovery.directory = url.recovery_dir.clone().or(self.recovery.directory);
        Ok(self)
    }

    /// Runs the background tasks on `runtime` instead of the library's driver thread. The runtime
    /// needs timers enabled, and I/O for real services.
    ///
    /// If the runtime is blocked for a TTL, the session is lost. The library's timer thread still
    /// tells the holders at their deadline. But work on the blocked runtime is dropped only when
    /// this runtime runs again.
    ///
    /// On a current-thread runtime, the coordinator also calls the `tracing` subscriber and the
    /// metrics recorder directly, so a blocked log blocks the runtime. See
    /// [Delivery](crate::observability#delivery).
    pub fn runtime(mut self, runtime: Handle) -> Self {
        self.runtime = Some(runtime);
        self
    }

    /// Sets a hook that runs before each poll of the coordinator's tasks. Tests use it to simulate
    /// a paused process. The backend's and the application's tasks are not affected.
    #[doc(hidden)]
    pub fn poll_hook(mut self, poll_hook: PollHook) -> Self {
        self.poll_hook = Some(poll_hook);
        self
    }

    /// Sets the source of random numbers. The default is the operating system. For deterministic
    /// tests, see [`RandomSource::seeded`].
    #[doc(hidden)]
    pub fn random_source(mut self, random_source: RandomSource) -> Self {
        self.random_source = random_source;
        self
    }

    /// Sets the hook for [`Alerts`]. By default there is no hook.
    pub fn alerts(mut self, alerts: Alerts) -> Self {
        self.alerts = Some(alerts);
        self
    }

    /// Opens the first session and returns the coordinator.
    ///
    /// After a failure that can pass, such as a refused connection or an election, the call tries
    /// again until the connect timeout. A wrong password or certificate fails at once.
    ///
    /// # Errors
    /// - [`ErrorKind::Unavailable`] if the service does not reply within the connect timeout.
    /// - [`ErrorKind::Untrusted`], [`ErrorKind::Unauthenticated`], [`ErrorKind::PermissionDenied`]
    ///   or [`ErrorKind::InvalidConfig`].
    /// - [`ErrorKind::Unsupported`] if the backend does not support the service's version or kind.
    /// - [`ErrorKind::DriverGone`] if a thread of the library cannot be started, or the configured
    ///   [runtime](Self::runtime) shuts down.
    ///
    /// # Cancel safety
    /// Dropping the future closes the session, or lets it expire within its TTL.
    pub async fn connect(self) -> Result<Coordinator, Error> {
        let limit = self.connect_limit;
        self.open_first_session(limit).await
    }

    /// Connects like [`connect`](Self::connect), but tries until `limit`, which includes the lookup
    /// of the host names.
    ///
    /// The connect timeout then applies to each try. After a timeout, the next try gets
    /// twice the time, up to a minute.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    ///
    /// # Cancel safety
    /// As [`connect`](Self::connect).
    pub async fn connect_within(self, limit: Duration) -> Result<Coordinator, Error> {
        self.open_first_session(ConnectLimit::Total(limit)).await
    }

    async fn open_first_session(self, limit: ConnectLimit) -> Result<Coordinator, Error> {
        let backend = self.backend.name();
        let (first, opened) = oneshot::channel();
        let coordinator = self.start(Some(FirstSession { limit, opened: first }))?;

        match opened.await {
            Ok(Ok(())) => Ok(coordinator),
            Ok(Err(error)) => Err(Error::from_backend("connect", error).with_backend(backend)),
            Err(_) => Err(Error::new(ErrorKind::DriverGone, "connect", "the driver's runtime is gone")
                .with_backend(backend)),
        }
    }

    /// Returns a coordinator immediately, and keeps trying to open a session in the background.
    ///
    /// Acquisitions wait for the session, and report permanent errors of the service.
    /// [`Coordinator::status`] shows the progress.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidConfig`] if the TTL or a timeout is zero, the TTL exceeds a year, or
    /// the recovery directory is refused.
    /// [`ErrorKind::DriverGone`] if a thread of the library cannot be started.
    pub fn connect_lazy(self) -> Result<Coordinator, Error> {
        self.start(None)
    }

    /// Returns the backend's name.
    pub fn backend_name(&self) -> &'static str {
        self.backend.name()
    }

    /// Returns the backend's servers, without secrets.
    pub fn endpoint(&self) -> String {
        self.backend.endpoint()
    }

    /// Queries the servers for diagnostic reports. This works even if no session can be opened.
    ///
    /// # Errors
    /// As [`Coordinator::server_reports`] and [`connect_lazy`](Self::connect_lazy).
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn server_reports(mut self) -> Result<Vec<ServerReport>, Error> {
        const OPERATION: &str = "server_reports";

        let (driver, _) = self.prepare(OPERATION)?;
        let name = self.backend.name();

        let asking = driver.spawn(self.ask_servers());
        let reports = match AbortOnDropHandle::new(asking).await {
            Ok(reports) => reports.map_err(|error| Error::from_backend(OPERATION, Arc::new(error))),
            Err(_) => Err(Error::new(ErrorKind::DriverGone, OPERATION, "the driver's runtime is gone")),
        };
        reports.map_err(|error| error.with_backend(name))
    }

    /// Returns the servers' reports. Waits for DNS like [`connect`](Self::connect).
    async fn ask_servers(self) -> Result<Vec<ServerReport>, BackendError> {
        let limit = self.request_timeout;
        let names = AwaitedNames::new();

        loop {
            let delay_before = names.delay();
            let reports = names.observe(self.backend.server_reports(limit)).await;
            let has_waited = names.delay() > delay_before + limit / 2;
            if !has_waited || matches!(self.connect_limit, ConnectLimit::Total(_)) {
                return reports;
            }

            // A server can name further hosts. Each name delays the call only once.
            names.wait().await;
        }
    }

    /// Validates and limits the durations, and returns the driver.
    fn prepare(&mut self, operation: &'static str) -> Result<(Driver, Delivery), Error> {
        let backend = self.backend.name();
        let invalid =
            |detail: &str| Err(Error::new(ErrorKind::InvalidConfig, operation, detail).with_backend(backend));

        if self.ttl.is_zero() {
            return invalid("the TTL must not be zero");
        }
        if self.connect_limit.duration().is_zero() || self.request_timeout.is_zero() {
            return invalid("a timeout must not be zero");
        }
        if self.ttl > MAX_SESSION_TIME {
            return invalid("the TTL must not exceed a year");
        }
        self.request_timeout = self.request_timeout.min(MAX_SESSION_TIME);

        let (delivery, handle) = match &self.runtime {
            Some(handle) => (Delivery::for_custom_runtime(handle), handle.clone()),
            None => (Delivery::Queued, driver_runtime()?),
        };

        let mut driver = Driver::on_runtime(handle);
        if let Some(poll_hook) = self.poll_hook.clone() {
            driver = driver.with_poll_hook(poll_hook);
        }
        Ok((driver, delivery))
    }

    fn start(mut self, first: Option<FirstSession>) -> Result<Coordinator, Error> {
        let backend = self.backend.name();
        let (driver, delivery) = self.prepare("connect")?;

        let (session_sender, current_session) = watch::channel(CurrentSession::default());
        let (commands, received) = mpsc::unbounded();
        let status = Status {
            state: SessionState::Connecting,
            backend,
            endpoint: self.backend.endpoint(),
            session: None,
            requested_ttl: self.ttl,
            ttl: None,
            stalled_loops: 0,
            unclaimed_items: 0,
            offering_members: 0,
            last_error: None,
            last_loss: None,
            last_failure: None,
            warnings: Vec::new(),
        };

        let options = SessionOptions {
            namespace: self.namespace,
            ttl: self.ttl,
            connect_timeout: self.connect_limit.duration(),
            request_timeout: self.request_timeout,
            clock: self.backend.clock(),
            include_children: self.include_children,
        };
        let timer = driver.timer(&options.clock)?;
        let recovery = match &self.recovery.directory {
            Some(directory) if !self.is_read_only => {
                let recovery = Recovery::open(directory, self.recovery.needs_job_record, &options)
                    .map_err(|error| Error::from_backend("connect", Arc::new(error)).with_backend(backend))?;
                Some(recovery)
            }
            _ => None,
        };

        let engine = Arc::new(Engine {
            backend_name: backend,
            options,
            backend: self.backend,
            holder: Arc::new(self.holder),
            epoch: self.epoch,
            is_read_only: self.is_read_only,
            connect_limit: self.connect_limit,
            request_timeout: self.request_timeout,
            driver: driver.clone(),
            custom_runtime: self.runtime,
            timer,
            random_source: self.random_source,
            alerts: Arc::new(AlertSink { alerts: self.alerts, delivery, runtime: driver.handle().clone() }),
            long_waits: Default::default(),
            queue_places: Default::default(),
            entry_budget: Default::default(),
            recovery_options: self.recovery,
            recovery,
            withdrawals: Default::default(),
            current_session,
            status: Arc::new(watch::Sender::new(Arc::new(status))),
            holds: Arc::default(),
            acquisitions: TaskTracker::new(),
            draining: CancellationToken::new(),
            abandon: CancellationToken::new(),
            shutdown_result: Arc::default(),
        });

        let manager = SessionManager::new(engine.clone(), session_sender, received);
        driver.spawn(manager.run(first));
        Ok(Coordinator::new(engine, commands))
    }
}
