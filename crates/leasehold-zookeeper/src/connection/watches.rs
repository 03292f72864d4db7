//! One-shot watches that waiters share.
//!
//! # Implementation
//!
//! 1. A session's table holds weak references, so a watch lives as long as its waiters.
//! 2. A watch consists of two shared futures, which any waiter can poll. `registered` sends the
//!    request and returns the initial state. `fired` returns the first later change.
//! 3. A waiter that joins later compares its own view with the initial state. If the two differ
//!    only because the initial state is older than the waiter's view, the waiter makes an
//!    unnecessary read. It never misses a change after the registration.
//! 4. **Removing a watch is postponed by [`REMOVAL_DELAY`].** A waiter that stops waiting usually
//!    goes on to release or read, and Nagle's algorithm would hold that request behind the removal
//!    for a round trip. A release also fires the watch, making the removal unnecessary. New waiters
//!    can't join the watch in the meantime, so anyone who waits after a reload starts with a fresh
//!    read.
//! 5. The client restores one-shot watches after a reconnect, and fires them when the session ends.
//!    It restores persistent watches too, but the server doesn't report what they have missed, so
//!    their users start over after a reconnect. With SASL, a reconnect also fires every one-shot
//!    watch, because [restoring them is unreliable](super::watch_restore).
//! 6. A shared future appears to be pending while another thread is polling it. We poll `fired`
//!    under a mutex so that [`RegisteredWatch::is_pending`] sees every event that the client has
//!    delivered.
//!
//! **Path budget.** When the client reconnects, it sends all watched paths to the server, which
//! takes several requests if they exceed 128 KiB. `zookeeper-client` 0.11.3 treats the second reply
//! as an error, and the session never reconnects. We therefore limit each client to
//! [`MAX_PATH_BYTES`] of watched paths, or [`MAX_PERSISTENT_PATH_BYTES`] including observers.
//! Beyond that, nodes are [polled in batches](super::polled_nodes). For a node that can't be, such
//! as one with a large value, the watch fires after [`POLL_INTERVAL`] and the waiter reads again.
//! Such a watch is not shared, because its initial state goes stale.

use std::collections::HashMap;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leasehold_core::backend::sync::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use zookeeper_client::{Client, Error, EventType, OneshotWatcher, SessionState, Stat};

use super::watch_restore::WatchRestore;
use crate::client::DisconnectTracker;
use crate::layout::Layout;
use crate::layout::listing::{Children, as_unsigned};

/// The maximum total length of the paths in a client's one-shot watches.
const MAX_PATH_BYTES: usize = 96 * 1024;

/// The budget including observed directories, so that a session at its lock limit can still observe
/// queues.
const MAX_PERSISTENT_PATH_BYTES: usize = 112 * 1024;

/// The budget for held entries. The rest is reserved for waiters, which need events sooner.
const MAX_HOLDER_PATH_BYTES: usize = 64 * 1024;

/// Once the watched paths reach this length, the session skips watches that are only an
/// optimisation.
const MAX_OPTIONAL_PATH_BYTES: usize = 32 * 1024;

/// The budget for a session's registers. Beyond this, they share a watch on their directory.
const MAX_REGISTER_PATH_BYTES: usize = 24 * 1024;

/// How much of the budget watches without a waiter may use. Beyond this, they are removed
/// immediately.
const MAX_UNUSED_PATH_BYTES: usize = 16 * 1024;

/// How long a watch outlives its last waiter, unless it fires.
const REMOVAL_DELAY: Duration = Duration::from_secs(1);

/// The polling interval for watches over the budget.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WatchKind {
    /// Watches a node's data. No watch is set if the node doesn't exist.
    Data,
    /// Like `Data`, for a held entry with a known version.
    VersionedEntry,
    /// Watches a node's children, which are parsed using the layout. No watch is set if the node
    /// doesn't exist.
    Children(Layout),
    /// Watches for a node to be created.
    Creation,
}

impl WatchKind {
    pub(crate) fn budget(self) -> Budget {
        match self {
            Self::VersionedEntry => Budget::Holders,
            Self::Data | Self::Children(_) | Self::Creation => Budget::Waiters,
        }
    }
}

/// A limit on the total length of a client's watched paths.
#[derive(Clone, Copy)]
pub(crate) enum Budget {
    Holders,
    Waiters,
    Persistent,
}

impl Budget {
    fn bytes(self) -> usize {
        match self {
            Self::Holders => MAX_HOLDER_PATH_BYTES,
            Self::Waiters => MAX_PATH_BYTES,
            Self::Persistent => MAX_PERSISTENT_PATH_BYTES,
        }
    }
}

/// The node's state when the watch was registered.
#[derive(Debug, Clone)]
pub(crate) enum InitialState {
    /// There is no such node.
    Absent,
    Node {
        /// The zxid of the node's last change.
        changed: u64,
        /// The session that owns the node, if it is ephemeral.
        owner: i64,
        /// The length of the data.
        value_bytes: i32,
    },
    Children(Arc<Children>),
}

impl InitialState {
    fn of_node(stat: &Stat) -> Self {
        Self::Node {
            changed: as_unsigned(stat.mzxid),
            owner: stat.ephemeral_owner,
            value_bytes: stat.data_length,
        }
    }

    fn of_children(layout: Layout, names: &[String], stat: &Stat) -> Self {
        Self::Children(Arc::new(Children::new(layout, names, stat.pzxid)))
    }
}

/// The event that fired a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeEvent {
    /// The node may have been created or changed.
    Changed,
    /// The node was deleted without an earlier change.
    Deleted,
    /// The node was deleted, and may have changed first. A watch restored after a reconnect reports
    /// only the final state.
    DeletedAfterReconnect,
    SessionEnded,
}

/// The result of a registration. `fired` is `None` if there was no node to watch.
#[derive(Clone)]
pub(crate) struct RegisteredWatch {
    pub(crate) initial: InitialState,
    /// `false` if the watch polls.
    pub(crate) is_watched: bool,
    fired: Option<Shared<BoxFuture<'static, NodeEvent>>>,
    poll_lock: Arc<Mutex<()>>,
}

impl RegisteredWatch {
    /// Waits for the first change after registration, or returns immediately if there was no node
    /// to watch.
    pub(crate) async fn wait_fired(self) -> NodeEvent {
        let Some(mut fired) = self.fired else { return NodeEvent::Changed };
        poll_fn(|context| {
            let _polling = self.poll_lock.lock();
            fired.poll_unpin(context)
        })
        .await
    }

    /// Returns `true` if the server has set the watch, and the client has received no event for it.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_watched && self.clone().wait_fired().now_or_never().is_none()
    }

    fn is_consumed(&self) -> bool {
        !self.is_watched || self.fired.as_ref().is_none_or(|fired| fired.peek().is_some())
    }
}

type WatchKey = (WatchKind, String);

/// The watches of one session.
pub(crate) struct Watches {
    table: Mutex<HashMap<WatchKey, Weak<Watch>>>,
    /// The total length of the client's watched paths.
    bytes: Arc<AtomicUsize>,
    /// How much of `bytes` is taken up by this session's watches that no longer have a waiter.
    unused_bytes: Arc<AtomicUsize>,
    /// How much of `bytes` is taken up by this session's registers.
    register_bytes: Arc<AtomicUsize>,
    /// Set once a server has rejected a persistent watch on a directory of registers.
    pub(crate) lacks_persistent: AtomicBool,
    restore: WatchRestore,
    closing: CancellationToken,
}

/// A watch, shared by its waiters.
pub(crate) struct Watch {
    key: WatchKey,
    /// `None` if polling.
    reservation: Option<Reservation>,
    watches: Arc<Watches>,
    registered: Shared<BoxFuture<'static, Result<RegisteredWatch, Error>>>,
}

/// A path's share of the budget.
pub(crate) struct Reservation {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Reservation {
    /// Adds `bytes` to `total`. Returns `None` if the sum would exceed `budget`.
    fn new(total: &Arc<AtomicUsize>, bytes: usize, budget: usize) -> Option<Self> {
        let add = |used: usize| {
            let sum = used + bytes;
            if sum <= budget { Some(sum) } else { None }
        };

        total.try_update(Relaxed, Relaxed, add).ok()?;
        Some(Self { bytes, total: total.clone() })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Relaxed);
    }
}

impl Watches {
    pub(super) fn new(client: &Client, restore: WatchRestore, closing: CancellationToken) -> Self {
        // Several backends can hold clones of the application's client, and its id is the only way
        // to tell that they share it.
        static BYTES_BY_CLIENT: LazyLock<Mutex<HashMap<i64, Arc<AtomicUsize>>>> =
            LazyLock::new(Mutex::default);

        let mut clients = BYTES_BY_CLIENT.lock();
        clients.retain(|_, bytes| Arc::strong_count(bytes) > 1);
        let bytes = clients.entry(client.session_id().0).or_default().clone();

        Self {
            table: Mutex::default(),
            bytes,
            unused_bytes: Arc::default(),
            register_bytes: Arc::default(),
            lacks_persistent: AtomicBool::new(false),
            restore,
            closing,
        }
    }

    /// Returns `true` if the session can afford watches that are only an optimisation.
    pub(crate) fn has_spare_budget(&self) -> bool {
        self.bytes.load(Relaxed) < MAX_OPTIONAL_PATH_BYTES
    }

    /// Returns `true` if `budget` has room for another `bytes` of paths.
    pub(crate) fn has_room(&self, budget: Budget, bytes: usize) -> bool {
        self.bytes.load(Relaxed) + bytes <= budget.bytes()
    }

    /// Returns `None` if a register may not have a watch of its own. Like a holder, it never gets
    /// the part of the budget that is reserved for waiters.
    pub(crate) fn reserve_register(&self, client: &Client, path: &str) -> Option<Reservation> {
        let bytes = path_bytes(client, path);
        if !self.has_room(Budget::Holders, bytes) {
            return None;
        }
        Reservation::new(&self.register_bytes, bytes, MAX_REGISTER_PATH_BYTES)
    }

    pub(crate) fn reserve_persistent(&self, client: &Client, path: &str) -> Option<Reservation> {
        Reservation::new(&self.bytes, path_bytes(client, path), Budget::Persistent.bytes())
    }

    /// Returns the existing watch for `kind` and `path`, or creates one if there is none or it is
    /// known to have fired.
    pub(crate) fn watch(self: &Arc<Self>, client: &Arc<Client>, kind: WatchKind, path: &str) -> Arc<Watch> {
        let key = (kind, path.to_owned());
        let mut table = self.table.lock();
        let shared = table.get(&key).and_then(Weak::upgrade);
        if let Some(shared) = &shared
            && !shared.is_consumed()
        {
            return shared.clone();
        }

        let reservation = Reservation::new(&self.bytes, path_bytes(client, path), kind.budget().bytes());
        let is_watched = reservation.is_some();
        let register = register_watch(client.clone(), kind, path.to_owned(), is_watched, self.restore);
        let registered = register.boxed().shared();
        let watch = Arc::new(Watch { key: key.clone(), reservation, watches: self.clone(), registered });
        table.insert(key, Arc::downgrade(&watch));

        // Unlock first: dropping the last reference to a watch locks the table.
        drop(table);
        drop(shared);
        watch
    }
}

/// Returns how much of the budget a path uses.
pub(crate) fn path_bytes(client: &Client, path: &str) -> usize {
    client.path().len() + path.len()
}

impl Watch {
    /// Registers the watch, or joins an earlier registration.
    pub(crate) async fn register(&self) -> Result<RegisteredWatch, Error> {
        self.registered.clone().await
    }

    fn is_consumed(&self) -> bool {
        match self.registered.peek() {
            None => false,
            Some(Ok(registered)) => registered.is_consumed(),
            Some(Err(_)) => true,
        }
    }

    /// Passes the watch to a task, which drops it once it has fired or [`REMOVAL_DELAY`] has
    /// passed. Dropping the watch makes the client remove it from the server.
    fn delay_removal(&mut self) {
        let Watches { unused_bytes, closing, .. } = &*self.watches;
        let Some(reservation) = self.reservation.take() else { return };
        let Some(unused) = Reservation::new(unused_bytes, reservation.bytes, MAX_UNUSED_PATH_BYTES) else {
            return;
        };
        let Ok(runtime) = Handle::try_current() else { return };

        let registered = self.registered.clone();
        let closing = closing.clone();
        runtime.spawn(async move {
            let _shares = (reservation, unused);
            let fired = async {
                if let Ok(registered) = registered.await {
                    registered.wait_fired().await;
                }
            };
            let _ = timeout(REMOVAL_DELAY, closing.run_until_cancelled(fired)).await;
        });
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        {
            let mut table = self.watches.table.lock();
            if table.get(&self.key).is_some_and(|entry| entry.strong_count() == 0) {
                table.remove(&self.key);
            }
        }

        if !self.is_consumed() {
            self.delay_removal();
        }
    }
}

async fn register_watch(
    client: Arc<Client>,
    kind: WatchKind,
    path: String,
    is_watched: bool,
    restore: WatchRestore,
) -> Result<RegisteredWatch, Error> {
    // Subscribe before sending, to see every later disconnection.
    let disconnect_tracker = DisconnectTracker::from_now(&client);

    let (initial, fired) = if is_watched {
        let (initial, watcher) = read_and_watch(&client, kind, &path).await?;
        (initial, watcher.map(|watcher| wait_event(watcher, disconnect_tracker, restore).boxed().shared()))
    } else {
        let initial = read_without_watch(&client, kind, &path).await?;
        (initial, Some(wait_next_poll().boxed().shared()))
    };

    Ok(RegisteredWatch { initial, is_watched, fired, poll_lock: Arc::default() })
}

/// Reads a node and sets a watch. Returns no watcher if there was no node to watch.
async fn read_and_watch(
    client: &Client,
    kind: WatchKind,
    path: &str,
) -> Result<(InitialState, Option<OneshotWatcher>), Error> {
    match kind {
        WatchKind::Data | WatchKind::VersionedEntry => match client.get_and_watch_data(path).await {
            Ok((_, stat, watcher)) => Ok((InitialState::of_node(&stat), Some(watcher))),
            Err(Error::NoNode) => Ok((InitialState::Absent, None)),
            Err(error) => Err(error),
        },
        WatchKind::Children(layout) => match client.get_and_watch_children(path).await {
            Ok((names, stat, watcher)) => {
                Ok((InitialState::of_children(layout, &names, &stat), Some(watcher)))
            }
            Err(Error::NoNode) => Ok((InitialState::Absent, None)),
            Err(error) => Err(error),
        },
        WatchKind::Creation => match client.check_and_watch_stat(path).await? {
            (Some(stat), watcher) => Ok((InitialState::of_node(&stat), Some(watcher))),
            (None, watcher) => Ok((InitialState::Absent, Some(watcher))),
        },
    }
}

async fn read_without_watch(client: &Client, kind: WatchKind, path: &str) -> Result<InitialState, Error> {
    match kind {
        WatchKind::Children(layout) => match client.get_children(path).await {
            Ok((names, stat)) => Ok(InitialState::of_children(layout, &names, &stat)),
            Err(Error::NoNode) => Ok(InitialState::Absent),
            Err(error) => Err(error),
        },
        WatchKind::Data | WatchKind::VersionedEntry | WatchKind::Creation => {
            match client.check_stat(path).await? {
                Some(stat) => Ok(InitialState::of_node(&stat)),
                None => Ok(InitialState::Absent),
            }
        }
    }
}

async fn wait_next_poll() -> NodeEvent {
    tokio::time::sleep(POLL_INTERVAL).await;
    NodeEvent::Changed
}

async fn wait_event(
    watcher: OneshotWatcher,
    disconnect_tracker: DisconnectTracker,
    restore: WatchRestore,
) -> NodeEvent {
    // The watcher panics if the client's task is dropped while the session is open. This happens
    // when the client's runtime shuts down.
    let event = tokio::select! {
        biased;
        event = AssertUnwindSafe(watcher.changed()).catch_unwind() => event,
        () = restore.wait_possibly_lost(&disconnect_tracker) => return NodeEvent::Changed,
    };
    let Ok(event) = event else { return NodeEvent::SessionEnded };

    match event.event_type {
        EventType::NodeDeleted if disconnect_tracker.has_stayed_connected() => NodeEvent::Deleted,
        EventType::NodeDeleted => NodeEvent::DeletedAfterReconnect,
        // The waiter has to set its watch again after the `takeover`.
        EventType::Session if event.session_state == SessionState::AuthFailed => NodeEvent::Changed,
        EventType::Session => NodeEvent::SessionEnded,
        EventType::NodeCreated | EventType::NodeDataChanged | EventType::NodeChildrenChanged => {
            NodeEvent::Changed
        }
    }
}
