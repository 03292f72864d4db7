//! The coordinator, and the two handles that keep it alive: a named resource and a held entry.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_channel::mpsc;
use tokio::time::Instant;

use crate::client::flights::Flights;
use crate::client::guard::Guard;
use crate::client::local_leaders::LocalLeaders;
use crate::client::queue_watcher::{QueueStates, QueueViews, WatchScope};
use crate::client::update_turns::{Active, Activity, Turn, UpdateTurns};
use crate::contract::backend::Capabilities;
use crate::contract::key_path::{KeyKind, KeyPath, NameError, Namespace};
use crate::contract::loss::LossReason;
use crate::contract::path_cache::PathCache;
use crate::engine::acquisition::{self, AcquireOptions, AcquireRequest};
use crate::engine::held::Held;
use crate::engine::hold_task::{EntryPatch, Grant};
use crate::engine::queue_places::QueuePlaces;
use crate::engine::session_manager::ShutdownCommand;
use crate::engine::{Engine, shutdown};
use crate::error::{Error, ErrorKind};
use crate::observability::status::StatusReceiver;

/// A client of a coordination service, which maintains a session and creates locks.
///
/// Clones are cheap and share the session. A coordinator serves any number of locks and tasks, and
/// can be stored in a `static` and used from several runtimes. The library's own thread renews the
/// session, unless a [runtime](crate::CoordinatorBuilder::runtime) is configured.
///
/// When the last clone, lock and guard are dropped, the session closes in the background. Call
/// [`Coordinator::shutdown`] before the process exits, to hand its locks over immediately.
/// Otherwise waiters have to wait for the TTL.
#[derive(Clone)]
pub struct Coordinator {
    shared: Arc<CoordinatorShared>,
}

struct CoordinatorShared {
    engine: Arc<Engine>,
    /// Closing this channel stops the session manager.
    commands: mpsc::UnboundedSender<ShutdownCommand>,
    has_shutdown_begun: AtomicBool,
    local_leaders: LocalLeaders,
    flights: Flights,
    queue_views: QueueViews,
    quorum_places: PathCache<QueuePlaces>,
    update_turns: UpdateTurns,
}

impl Coordinator {
    pub(crate) fn new(engine: Arc<Engine>, commands: mpsc::UnboundedSender<ShutdownCommand>) -> Self {
        Self {
            shared: Arc::new(CoordinatorShared {
                engine,
                commands,
                has_shutdown_begun: AtomicBool::new(false),
                local_leaders: LocalLeaders::default(),
                flights: Flights::default(),
                queue_views: QueueViews::default(),
                quorum_places: PathCache::default(),
                update_turns: UpdateTurns::default(),
            }),
        }
    }

    /// Returns the backend's guarantees and limits.
    pub fn capabilities(&self) -> Capabilities {
        self.shared.engine.backend.capabilities()
    }

    /// Returns the backend's name.
    pub fn backend_name(&self) -> &'static str {
        self.shared.engine.backend_name
    }

    /// Returns the namespace of all names.
    pub fn namespace(&self) -> &Namespace {
        &self.shared.engine.options.namespace
    }

    /// Returns a receiver for the current status and its changes.
    pub fn status(&self) -> StatusReceiver {
        StatusReceiver(self.shared.engine.status.subscribe())
    }

    /// Shuts the coordinator down gracefully.
    ///
    /// 1. Rejects new acquisitions and ends all waits.
    /// 2. Asks the holders to stop, through their [cancellation
    ///    tokens](crate::Held::cancellation_token).
    /// 3. Waits up to `grace` for the holders to release. Registers stay usable, so the work can
    ///    write its final state.
    /// 4. Closes the session.
    /// 5. Waits up to a second for queued [events and metrics](crate::observability#delivery).
    ///
    /// A lock is not freed immediately under running work. If a guard remains after `grace`, its
    /// hold is reported as [lost](crate::LossReason::ShutDown). The session is then closed a TTL
    /// later, or expires after the process exits.
    ///
    /// The call takes at most `grace` plus the request timeout plus this second, even if the driver
    /// is blocked. Concurrent calls share the first call's `grace` and result. Later calls return
    /// `Ok` immediately.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`] if holds, unconfirmed releases or requests remain after `grace`.
    /// The message states their number.
    ///
    /// # Cancel safety
    /// After the first poll, the shutdown continues even if the future is dropped.
    pub async fn shutdown(&self, grace: Duration) -> Result<(), Error> {
        let engine = self.engine();
        if engine.shutdown_result.initialized() {
            return Ok(());
        }

        let has_begun = self.shared.has_shutdown_begun.swap(true, Ordering::Relaxed);
        if !has_begun {
            shutdown::begin(engine, grace);
            // A manager that is gone has set the result.
            let _ = self.shared.commands.unbounded_send(ShutdownCommand { grace });
        }

        let unfinished = *engine.shutdown_result.wait().await;
        if unfinished == 0 {
            return Ok(());
        }
        let detail = format!(
            "{unfinished} acquisition(s) had not ended when the grace period was over; their locks become free after the TTL"
        );
        Err(Error::new(ErrorKind::Unavailable, "shutdown", detail))
    }

    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.shared.engine
    }

    pub(crate) fn local_leaders(&self) -> &LocalLeaders {
        &self.shared.local_leaders
    }

    pub(crate) fn flights(&self) -> &Flights {
        &self.shared.flights
    }

    /// Returns the places of the quorum locks that have the mutex at `path` as their first member.
    pub(crate) fn quorum_places(&self, path: &KeyPath) -> Arc<QueuePlaces> {
        self.shared.quorum_places.get_or_insert_with(path, QueuePlaces::default)
    }

    /// Watches a queue until the returned value is dropped.
    pub(crate) fn watch_queue(&self, path: KeyPath, scope: WatchScope) -> QueueStates {
        self.shared.queue_views.subscribe(&self.shared.engine, path, scope)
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

/// A name of a given kind on a coordinator. Creating it sends no request; the first operation
/// reports an invalid name.
#[derive(Clone)]
pub(crate) struct Resource {
    coordinator: Coordinator,
    name: Arc<str>,
    path: Result<KeyPath, NameError>,
    /// Set in a handle for the requests of a [`Turn`].
    activity: Option<Activity>,
}

impl Resource {
    pub(crate) fn new(coordinator: Coordinator, kind: KeyKind, name: &str) -> Self {
        let path = KeyPath::new(coordinator.namespace(), kind, name);
        Self { coordinator, name: name.into(), path, activity: None }
    }

    /// Creates a resource at a validated path.
    pub(crate) fn at_path(coordinator: Coordinator, name: Arc<str>, path: KeyPath) -> Self {
        Self { coordinator, name, path: Ok(path), activity: None }
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Waits for the turn to update the register at `path`. Also returns the handle through which
    /// the requests count as the turn's activity.
    pub(super) async fn take_turn(&self, path: &KeyPath, deadline: Option<Instant>) -> (Turn, Self) {
        let CoordinatorShared { engine, update_turns, .. } = &*self.coordinator.shared;
        let turn = update_turns.take(&engine.driver, path, deadline).await;
        let resource = Self { activity: Some(turn.activity.clone()), ..self.clone() };
        (turn, resource)
    }

    /// Keeps the handle's turn, if any, until the result is dropped.
    pub(super) fn keep_turn(&self) -> Option<Active> {
        self.activity.as_ref().map(Activity::begin)
    }

    /// Returns the unescaped name.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns the path of the name.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`]
    pub(crate) fn path(&self, operation: &'static str) -> Result<KeyPath, Error> {
        self.path.clone().map_err(|error| {
            self.error(ErrorKind::InvalidName, operation, &error.to_string()).with_source(error)
        })
    }

    /// Builds the request for the engine.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidName`], or [`ErrorKind::InvalidArgument`] for invalid hold limits.
    pub(crate) fn request(&self, options: AcquireOptions) -> Result<AcquireRequest, Error> {
        let path = self.path(options.operation)?;
        if let Some(reason) = options.limits.invalid_reason() {
            return Err(self.error(ErrorKind::InvalidArgument, options.operation, reason));
        }

        let may_outlive_guard = !options.limits.min.is_zero() || options.stop_policy.is_some();
        let _keep_alive = may_outlive_guard.then(|| self.coordinator.shared.clone() as _);
        Ok(AcquireRequest { name: self.name.clone(), path, options, _keep_alive })
    }

    /// Acquires for the application.
    ///
    /// # Errors
    /// [`ErrorKind::Busy`] if the lock stayed busy until the timeout, and the engine's errors.
    pub(crate) async fn acquire(&self, options: AcquireOptions) -> Result<HeldGuard, Error> {
        let operation = options.operation;
        let Some(guard) = self.acquire_internal(options).await? else {
            return Err(self.busy_error(operation));
        };

        guard.mark_delivered();
        Ok(guard)
    }

    /// Acquires part of a larger acquisition, to be [delivered](HeldGuard::mark_delivered) later.
    /// Returns `None` if the lock stayed busy until the timeout.
    pub(crate) async fn acquire_internal(&self, options: AcquireOptions) -> Result<Option<HeldGuard>, Error> {
        let grant = self.coordinator.acquire(self.request(options)?).await?;
        Ok(grant.map(|grant| HeldGuard::new(grant, self.coordinator.clone())))
    }

    pub(crate) fn error(&self, kind: ErrorKind, operation: &'static str, detail: &str) -> Error {
        self.add_context(Error::new(kind, operation, detail))
    }

    pub(crate) fn busy_error(&self, operation: &'static str) -> Error {
        self.add_context(Error::busy(operation))
    }

    /// Returns the error for a coordinator shutdown or a stopped driver.
    pub(crate) fn closed_error(&self, operation: &'static str) -> Error {
        if self.coordinator.engine().draining.is_cancelled() {
            self.error(ErrorKind::Closed, operation, "the coordinator is shut down")
        } else {
            self.error(ErrorKind::DriverGone, operation, &LossReason::DriverGone.to_string())
        }
    }

    /// Adds the name and the backend to an error.
    pub(crate) fn add_context(&self, error: Error) -> Error {
        error.with_name(self.name.clone()).with_backend(self.coordinator.backend_name())
    }
}

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.name)
    }
}

/// A held entry. Dropping it releases the lock in the background.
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

    pub(crate) async fn release(self) -> Result<(), Error> {
        self.grant.release().await
    }

    /// Changes the entry, keeping the hold and its token.
    pub(crate) async fn change(&self, operation: &'static str, change: EntryPatch) -> Result<(), Error> {
        self.grant.change(operation, change).await
    }
}

impl Deref for HeldGuard {
    type Target = Held;

    fn deref(&self) -> &Held {
        self.grant.held()
    }
}

impl Guard for HeldGuard {
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send {
        self.release()
    }
}

impl fmt::Debug for HeldGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.held().fmt(f)
    }
}
