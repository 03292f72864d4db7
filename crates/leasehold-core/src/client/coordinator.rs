//! The coordinator, and the two handles that keep it alive: a named resource and a held entry.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::mpsc;
use tokio::sync::{oneshot, watch};

use crate::contract::backend::Capabilities;
use crate::contract::contenders::Mode;
use crate::contract::key_path::{KeyPath, Kind, NameError, Namespace};
use crate::engine::Engine;
use crate::engine::acquisition::{self, AcquireRequest};
use crate::engine::held::Held;
use crate::engine::hold_task::{EntryPatch, Grant, HoldLimits};
use crate::engine::session_manager::Shutdown;
use crate::error::{Error, ErrorKind, ReleaseError};
use crate::observability::stats::{Stats, StatsRecorder};
use crate::observability::status::Status;
use crate::rules::GrantRule;
use crate::util::acquire_timeout::AcquireTimeout;

/// A way to coordinate over one service: it keeps a session there, and makes the locks.
///
/// Cloning is cheap and shares the session; one coordinator serves any number of locks and tasks, and may be kept in a
/// `static` and used from several runtimes. The session is renewed on a thread of the library's own, unless a
/// [runtime](crate::CoordinatorBuilder::runtime) was given.
///
/// When the last clone, lock and guard of it is dropped, the session is closed in the background. A process
/// that exits should call [`Coordinator::shutdown`], which hands its locks over at once; a process that just ends lets the
/// others wait for the TTL.
#[derive(Clone)]
pub struct Coordinator {
    shared: Arc<CoordinatorShared>,
}

struct CoordinatorShared {
    engine: Arc<Engine>,
    /// Closing it tells the session manager that nobody is left.
    commands: mpsc::UnboundedSender<Shutdown>,
}

impl Coordinator {
    pub(crate) fn new(engine: Arc<Engine>, commands: mpsc::UnboundedSender<Shutdown>) -> Self {
        Self { shared: Arc::new(CoordinatorShared { engine, commands }) }
    }

    /// What the backend promises.
    pub fn capabilities(&self) -> Capabilities {
        self.shared.engine.backend.capabilities()
    }

    /// What the backend is called.
    pub fn backend_name(&self) -> &'static str {
        self.shared.engine.backend_name
    }

    /// The namespace of all names.
    pub fn namespace(&self) -> &Namespace {
        &self.shared.engine.options.namespace
    }

    /// How it is doing, now and from now on.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.shared.engine.status.subscribe()
    }

    /// Shuts down in order: refuses new acquisitions, ends the waits, asks the holders to stop (their
    /// [cancellation tokens](crate::Held::cancellation_token)), waits up to `grace` until they have released, and closes the session.
    /// Until then registers can be read and written: work that is brought to its end may have a last word to write.
    ///
    /// It does not take a lock from under work that goes on: if there is still a guard after `grace`, the guard is told that
    /// its hold is [lost](crate::LossReason::ShutDown), and the session is closed only a TTL later, or by the service when
    /// the process ends.
    ///
    /// Beyond `grace` it takes the request time-out at most. Whoever calls it while it goes on gets the answer of the first, by the first
    /// one's `grace`; after it, `Ok` at once.
    ///
    /// # Errors
    /// [`ShutdownError`] if acquisitions had not ended when `grace` was over.
    ///
    /// # Cancel safety
    /// Once polled, the shutdown goes on whether or not the future is.
    pub async fn shutdown(&self, grace: Duration) -> Result<(), ShutdownError> {
        let (done, answer) = oneshot::channel();
        let asked = self.shared.commands.unbounded_send(Shutdown { grace, done });
        match if asked.is_ok() { answer.await } else { Ok(0) } {
            Ok(0) => Ok(()),
            Ok(unfinished) => Err(ShutdownError { unfinished }),
            // The session manager went with its runtime, and everything else with it.
            Err(_) => Ok(()),
        }
    }

    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.shared.engine
    }

    pub(crate) async fn acquire(&self, request: AcquireRequest) -> Result<Option<Grant>, Error> {
        acquisition::acquire(&self.shared.engine, request).await
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Coordinator").field(&self.shared.engine).finish()
    }
}

/// A shutdown was over before everything had ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{unfinished} acquisition(s) had not ended when the grace period was over; what they hold is free after the TTL"
)]
#[non_exhaustive]
pub struct ShutdownError {
    /// How many acquisitions were still held, or being released without the service's confirmation, with the requests that were still
    /// under way.
    pub unfinished: usize,
}

impl From<ShutdownError> for Error {
    fn from(error: ShutdownError) -> Self {
        Error::new(ErrorKind::Unavailable, "shutdown", error.to_string())
    }
}

/// A name of one kind over a coordinator. Making one touches no service; a name that cannot be used is reported by the first
/// operation. Clones count together what is acquired through them.
#[derive(Clone)]
pub(crate) struct Resource {
    coordinator: Coordinator,
    name: Arc<str>,
    path: Result<KeyPath, NameError>,
    stats: Arc<StatsRecorder>,
}

/// What to acquire under a name.
pub(crate) struct AcquireOptions {
    pub(crate) operation: &'static str,
    pub(crate) rule: &'static dyn GrantRule,
    pub(crate) mode: Mode,
    pub(crate) payload: Bytes,
    pub(crate) timeout: AcquireTimeout,
    /// Without waiting for anybody, as is every [`AcquireTimeout::Immediate`].
    pub(crate) only_if_free: bool,
    pub(crate) limits: HoldLimits,
    /// See [`AcquireRequest::waiting_flag`].
    pub(crate) waiting_flag: Option<Arc<AtomicBool>>,
    /// Where its outcome is counted, if that is not with the name's own.
    pub(crate) outcome_stats: Option<Arc<StatsRecorder>>,
}

impl AcquireOptions {
    /// With no payload and no limits.
    pub(crate) fn new(
        operation: &'static str,
        rule: &'static dyn GrantRule,
        mode: Mode,
        timeout: AcquireTimeout,
    ) -> Self {
        Self {
            operation,
            rule,
            mode,
            payload: Bytes::new(),
            timeout,
            only_if_free: timeout == AcquireTimeout::Immediate,
            limits: HoldLimits::default(),
            waiting_flag: None,
            outcome_stats: None,
        }
    }
}

impl Resource {
    pub(crate) fn new(coordinator: Coordinator, kind: Kind, name: &str) -> Self {
        let path = KeyPath::new(coordinator.namespace(), kind, name);
        Self { coordinator, name: name.into(), path, stats: Arc::default() }
    }

    /// At a path that was found good.
    pub(crate) fn at_path(coordinator: Coordinator, name: Arc<str>, path: KeyPath) -> Self {
        Self { coordinator, name, path: Ok(path), stats: Arc::default() }
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// The name, as it was given.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The path of the name.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`]
    pub(crate) fn path(&self, operation: &'static str) -> Result<KeyPath, Error> {
        self.path.clone().map_err(|error| {
            self.error(ErrorKind::InvalidName, operation, &error.to_string()).with_source(error)
        })
    }

    /// What has been acquired through this handle and its clones.
    pub(crate) fn stats(&self) -> Stats {
        self.stats.snapshot()
    }

    /// Where that is counted.
    pub(crate) fn recorder(&self) -> &Arc<StatsRecorder> {
        &self.stats
    }

    /// What the engine is asked for, to acquire.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`], and [`ErrorKind::InvalidArgument`] if the limits contradict each other.
    pub(crate) fn request(&self, options: AcquireOptions) -> Result<AcquireRequest, Error> {
        let path = self.path(options.operation)?;
        let AcquireOptions {
            operation,
            rule,
            mode,
            payload,
            timeout,
            only_if_free,
            limits,
            waiting_flag,
            outcome_stats,
        } = options;
        if let Some(reason) = limits.invalid_reason() {
            return Err(self.error(ErrorKind::InvalidArgument, operation, reason));
        }
        // Only with a minimum hold can the entry outlive its guard.
        let _keep_alive = (!limits.min.is_zero()).then(|| self.coordinator.shared.clone() as _);
        let (name, stats) = (self.name.clone(), self.stats.clone());
        Ok(AcquireRequest {
            operation,
            name,
            path,
            rule,
            mode,
            payload,
            timeout,
            only_if_free,
            limits,
            waiting_flag,
            outcome_stats: outcome_stats.unwrap_or_else(|| stats.clone()),
            stats,
            _keep_alive,
        })
    }

    /// Acquires for the application; `None` when somebody else was there, until the timeout.
    pub(crate) async fn acquire_within(&self, options: AcquireOptions) -> Result<Option<HeldGuard>, Error> {
        let guard = self.acquire_internal(options).await?;
        Ok(guard.inspect(HeldGuard::mark_delivered))
    }

    /// Acquires a part of what is then [handed over](HeldGuard::mark_delivered) as a whole.
    pub(crate) async fn acquire_internal(&self, options: AcquireOptions) -> Result<Option<HeldGuard>, Error> {
        let grant = self.coordinator.acquire(self.request(options)?).await?;
        Ok(grant.map(|grant| HeldGuard::new(grant, self.coordinator.clone())))
    }

    /// Acquires without a timeout.
    pub(crate) async fn acquire_without_timeout(&self, options: AcquireOptions) -> Result<HeldGuard, Error> {
        let operation = options.operation;
        debug_assert_eq!(options.timeout, AcquireTimeout::Never);
        match self.acquire_within(options).await? {
            Some(guard) => Ok(guard),
            // Only a try, a time-out or a caller that is gone ends without a guard.
            None => Err(self.error(ErrorKind::Closed, operation, "the acquisition was given up")),
        }
    }

    pub(crate) fn error(&self, kind: ErrorKind, operation: &'static str, detail: &str) -> Error {
        self.add_context(Error::new(kind, operation, detail))
    }

    /// The error, with the name and the backend.
    pub(crate) fn add_context(&self, error: Error) -> Error {
        error.with_name(self.name.clone()).with_backend(self.coordinator.backend_name())
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.name)
    }
}

/// A held entry. Dropping it gives the hold up in the background.
pub(crate) struct HeldGuard {
    grant: Grant,
    /// Keeps the session alive.
    coordinator: Coordinator,
}

impl HeldGuard {
    pub(crate) fn new(grant: Grant, coordinator: Coordinator) -> Self {
        Self { grant, coordinator }
    }

    pub(crate) fn held(&self) -> &Held {
        self.grant.held()
    }

    /// See [`Grant::mark_delivered`].
    pub(crate) fn mark_delivered(&self) {
        self.grant.mark_delivered();
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    pub(crate) async fn release(self) -> Result<(), ReleaseError> {
        self.grant.release().await
    }

    /// Runs `work` for as long as the hold lasts, and releases. A release that nobody confirms in time is no error.
    pub(crate) async fn with<F, W>(self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        let output = self.held().run_work(work).await?;
        match self.release().await {
            Ok(()) | Err(ReleaseError::Unknown(_)) => Ok(output),
            Err(ReleaseError::Lost(error)) => Err(error),
        }
    }

    /// Changes the entry; the hold and its token stay.
    pub(crate) async fn change(&self, operation: &'static str, change: EntryPatch) -> Result<(), Error> {
        self.grant.change(operation, change).await
    }
}

impl fmt::Debug for HeldGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.held().fmt(f)
    }
}
