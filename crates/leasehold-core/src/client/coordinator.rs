//! The coordinator, which owns a session and the state that its recipes share.

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_channel::mpsc;

use crate::client::flights::Flights;
use crate::client::local_leaders::LocalLeaders;
use crate::client::queue_watcher::{QueueStates, QueueViews, WatchScope};
use crate::client::update_turns::UpdateTurns;
use crate::contract::backend::Capabilities;
use crate::contract::key_path::{KeyPath, Namespace};
use crate::contract::path_cache::PathCache;
use crate::engine::queue_places::QueuePlaces;
use crate::engine::session_manager::ShutdownCommand;
use crate::engine::{Engine, shutdown};
use crate::error::{Error, ErrorKind};
use crate::observability::status::StatusReceiver;

/// A client that maintains a session with a coordination service and creates locks.
///
/// One coordinator can serve any number of locks and tasks. It is cheap to clone, and all clones
/// share the same session. You can also store it in a `static` and use it from several runtimes.
/// The session is renewed on leasehold's own thread, unless you configure a
/// [runtime](crate::CoordinatorBuilder::runtime).
///
/// Once all clones, locks and guards have been dropped, the session is closed in the background.
/// Call [`Coordinator::shutdown`] before your process exits so that its locks are handed over
/// immediately. If you don't, other processes have to wait for the TTL to expire.
#[doc(alias("CuratorFramework", "NewSession"))]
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

    /// Returns the namespace in which this coordinator stores its locks and other data.
    pub fn namespace(&self) -> &Namespace {
        &self.shared.engine.options.namespace
    }

    /// Returns a receiver for reading the coordinator's status and watching it for changes.
    #[doc(alias = "ConnectionStateListener")]
    pub fn status(&self) -> StatusReceiver {
        StatusReceiver(self.shared.engine.status.subscribe())
    }

    /// Shuts the coordinator down gracefully.
    ///
    /// During a graceful shutdown, the coordinator:
    ///
    /// 1. Rejects new acquisitions and cancels all calls that are still waiting.
    /// 2. Asks the holders to stop by triggering their [cancellation
    ///    tokens](crate::Held::cancellation_token).
    /// 3. Waits up to `grace` for the holders to release their locks. Registers remain usable
    ///    during this time, so your tasks can save their final state.
    /// 4. Closes the session.
    /// 5. Waits up to a second for queued [events and metrics](crate::observability#delivery) to be
    ///    delivered.
    ///
    /// Release any guards in the calling function first, since they can't be dropped while it
    /// waits. If a guard still exists after `grace`, its lock is reported as
    /// [lost](crate::LossReason::ShutDown). The lock isn't freed immediately, because the code that
    /// it protects may still be running. Instead, the session is closed one TTL later, or left to
    /// expire if the process exits first.
    ///
    /// This method takes at most `grace` plus the request timeout plus one second, even if the
    /// thread or runtime that renews the session is blocked. Concurrent calls use the first call's
    /// `grace` and get the same result. Once the shutdown is complete, calling this method again
    /// returns `Ok` immediately.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Unavailable`] if `grace` elapses while locks are still held, releases
    /// are unconfirmed or requests are pending. The error message names the locks.
    ///
    /// # Cancel safety
    /// After the first poll, the shutdown continues even if the future is dropped.
    #[doc(alias = "close")]
    pub async fn shutdown(&self, grace: Duration) -> Result<(), Error> {
        let engine = self.engine();
        if engine.shutdown_result.initialized() {
            return Ok(());
        }

        let has_begun = self.shared.has_shutdown_begun.swap(true, Ordering::Relaxed);
        if !has_begun {
            shutdown::begin(engine, grace);
            // If the manager is gone, it has already set the result.
            let _ = self.shared.commands.unbounded_send(ShutdownCommand { grace });
        }

        let unfinished = engine.shutdown_result.wait().await;
        if unfinished.is_empty() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Unavailable, "shutdown", unfinished.to_string()))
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

    pub(super) fn update_turns(&self) -> &UpdateTurns {
        &self.shared.update_turns
    }

    /// Returns a value that keeps the session open, like a clone of the coordinator.
    pub(super) fn keep_alive(&self) -> Arc<dyn Any + Send + Sync> {
        self.shared.clone()
    }

    /// Returns the queue places shared by all quorum locks whose first member is the mutex at
    /// `path`.
    pub(crate) fn quorum_places(&self, path: &KeyPath) -> Arc<QueuePlaces> {
        self.shared.quorum_places.get_or_insert_with(path, QueuePlaces::default)
    }

    /// Watches a queue until the returned value is dropped.
    pub(crate) fn watch_queue(&self, path: KeyPath, scope: WatchScope) -> QueueStates {
        self.shared.queue_views.subscribe(&self.shared.engine, path, scope)
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Coordinator").field(&self.shared.engine).finish()
    }
}
