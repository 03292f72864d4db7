//! One-shot watches that waiters share.
//!
//! # Implementation
//!
//! The watches of a session stand in one table, weakly: a watch lives as long as somebody waits for it. It is two shared
//! futures, one behind the other, that any of its waiters drives: *armed* sends the request that registers the
//! watch and brings what was seen there and then; *fired* resolves with the first change after that. A waiter that joins
//! later compares what it knows with what was seen at the arming; it may find a difference that is
//! itself old, and then looks again, but a change after the arming cannot escape it.
//!
//! When the client reconnects, it names the paths of all watches to the server. Beyond 128 KiB it needs several requests, and takes the answer to the
//! second one for an error (`zookeeper-client` 0.11.2): the session never reconnects. So the watched paths of a session have a budget of [`MAX_PATH_BYTES`]. What
//! is armed beyond it is not watched: it fires after [`POLL_INTERVAL`], and its waiters look again. It is not shared, since what it has seen grows old.
//!
//! Dropping a waiter drops its share. With the last share the client's watcher falls, and the client removes the watch at
//! the server; also when that happens while the request is under way. The client restores one-shot watches when
//! it reconnects, and tells them when the session ends for good. (Its persistent watches are not restored,
//! so they are not used.)

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leasehold_core::sync::Mutex;
use zookeeper_client::{Client, Error, EventType, OneshotWatcher, Stat, StateWatcher};

use crate::queue::layout::Layout;
use crate::queue::listing::{Children, as_unsigned};
use crate::register_version;

/// How many bytes the watched paths of a session have at most.
const MAX_PATH_BYTES: usize = 96 * 1024;

/// How much of the budget is for entries that hold or are observed. The rest is for waiters, which need the news sooner.
const MAX_HOLDER_PATH_BYTES: usize = 64 * 1024;

/// How long the waiters of a subject that is not watched wait before they look again.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What is watched at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum WatchKind {
    /// The data of a node that exists; nothing is left behind if it does not.
    Data,
    /// The same of an entry whose version is known: one that holds, or is observed.
    KnownEntry,
    /// The children of a node that exists, by a layout; nothing is left behind if it does not.
    Children(Layout),
    /// A node that does not exist yet.
    Creation,
}

/// What was seen when a watch was armed.
#[derive(Debug, Clone)]
pub(crate) enum InitialState {
    /// There is no such node.
    Absent,
    /// The node, by the zxid of its last change and the version of its data.
    Node {
        changed: u64,
        version: u64,
    },
    Children(Arc<Children>),
}

/// What a watch fired for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeEvent {
    /// The node was created or changed.
    Changed,
    /// The node was deleted, without a change before that.
    Deleted,
    /// The node is gone, and it may have changed before: the connection was another meanwhile, and a server that a watch
    /// is restored at tells only the outcome.
    DeletedAfterReconnect,
    /// The session is over.
    SessionEnded,
}

/// A watch that is registered, or the news that there was nothing to register it at.
#[derive(Clone)]
pub(crate) struct RegisteredWatch {
    pub(crate) initial: InitialState,
    is_watched: bool,
    fired: Option<Shared<BoxFuture<'static, NodeEvent>>>,
}

impl RegisteredWatch {
    /// Resolves with the first change after the arming; at once if nothing is watched.
    pub(crate) async fn wait_fired(self) -> NodeEvent {
        match self.fired {
            Some(fired) => fired.await,
            None => NodeEvent::Changed,
        }
    }

    fn is_spent(&self) -> bool {
        !self.is_watched || self.fired.as_ref().is_none_or(|fired| fired.peek().is_some())
    }
}

type WatchKey = (WatchKind, String);

/// The watches of one session.
#[derive(Default)]
pub(crate) struct Watches {
    table: Mutex<WatchTable>,
}

#[derive(Default)]
struct WatchTable {
    shared: HashMap<WatchKey, Weak<Watch>>,
    /// Of the paths that are watched.
    bytes: usize,
}

/// One watch; its waiters share it.
pub(crate) struct Watch {
    key: WatchKey,
    /// Of its path, if that is watched.
    bytes: usize,
    table: Weak<Watches>,
    registered: Shared<BoxFuture<'static, Result<RegisteredWatch, Error>>>,
}

impl Watches {
    /// The watch of a subject at a path that has not fired yet, as far as is known.
    pub(crate) fn watch(self: &Arc<Self>, client: &Arc<Client>, kind: WatchKind, path: &str) -> Arc<Watch> {
        let key = (kind, path.to_owned());
        let mut table = self.table.lock();
        let shared = table.shared.get(&key).and_then(Weak::upgrade);
        if let Some(shared) = shared.as_ref().filter(|watch| !watch.is_spent()) {
            return shared.clone();
        }
        let budget = match kind {
            WatchKind::KnownEntry => MAX_HOLDER_PATH_BYTES,
            _ => MAX_PATH_BYTES,
        };
        let bytes = client.path().len() + path.len();
        let is_watched = bytes <= budget.saturating_sub(table.bytes);
        let bytes = if is_watched { bytes } else { 0 };
        table.bytes += bytes;
        let registered = register_watch(client.clone(), kind, path.to_owned(), is_watched).boxed().shared();
        let watch = Arc::new(Watch { key: key.clone(), bytes, table: Arc::downgrade(self), registered });
        table.shared.insert(key, Arc::downgrade(&watch));
        drop(table);
        // Only now: dropping the last share of a spent watch takes the table's lock.
        drop(shared);
        watch
    }
}

impl Watch {
    /// Registers the watch, or joins it.
    pub(crate) async fn register(&self) -> Result<RegisteredWatch, Error> {
        self.registered.clone().await
    }

    fn is_spent(&self) -> bool {
        match self.registered.peek() {
            None => false,
            Some(Ok(registered)) => registered.is_spent(),
            Some(Err(_)) => true,
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(watches) = self.table.upgrade() {
            let mut table = watches.table.lock();
            table.bytes -= self.bytes;
            if table.shared.get(&self.key).is_some_and(|entry| entry.strong_count() == 0) {
                table.shared.remove(&self.key);
            }
        }
    }
}

async fn register_watch(
    client: Arc<Client>,
    kind: WatchKind,
    path: String,
    is_watched: bool,
) -> Result<RegisteredWatch, Error> {
    // Before the request is sent, so that any disconnection after it shows.
    let states = client.state_watcher();
    let registered = |initial, watcher: Option<OneshotWatcher>| {
        let fired = watcher.map(|watcher| wait_event(watcher, states).boxed().shared());
        Ok(RegisteredWatch { initial, is_watched, fired })
    };
    let node = |stat: &Stat| InitialState::Node {
        changed: as_unsigned(stat.mzxid),
        version: register_version::from_data_version(stat.version),
    };
    let children = |layout, children: &[String], stat: &Stat| {
        InitialState::Children(Arc::new(Children::new(layout, children, stat.pzxid)))
    };
    if !is_watched {
        let initial = match kind {
            WatchKind::Children(layout) => match client.get_children(&path).await {
                Ok((names, stat)) => children(layout, &names, &stat),
                Err(Error::NoNode) => InitialState::Absent,
                Err(error) => return Err(error),
            },
            WatchKind::Data | WatchKind::KnownEntry | WatchKind::Creation => {
                client.check_stat(&path).await?.map_or(InitialState::Absent, |stat| node(&stat))
            }
        };
        let later = async {
            tokio::time::sleep(POLL_INTERVAL).await;
            NodeEvent::Changed
        };
        return Ok(RegisteredWatch { initial, is_watched, fired: Some(later.boxed().shared()) });
    }
    match kind {
        WatchKind::Data | WatchKind::KnownEntry => match client.get_and_watch_data(&path).await {
            Ok((_, stat, watcher)) => registered(node(&stat), Some(watcher)),
            Err(Error::NoNode) => registered(InitialState::Absent, None),
            Err(error) => Err(error),
        },
        WatchKind::Children(layout) => match client.get_and_watch_children(&path).await {
            Ok((names, stat, watcher)) => registered(children(layout, &names, &stat), Some(watcher)),
            Err(Error::NoNode) => registered(InitialState::Absent, None),
            Err(error) => Err(error),
        },
        WatchKind::Creation => match client.check_and_watch_stat(&path).await {
            Ok((Some(stat), watcher)) => registered(node(&stat), Some(watcher)),
            Ok((None, watcher)) => registered(InitialState::Absent, Some(watcher)),
            Err(error) => Err(error),
        },
    }
}

async fn wait_event(watcher: OneshotWatcher, mut states: StateWatcher) -> NodeEvent {
    // The client's watcher panics if the task that serves the session is dropped without ending the session, as
    // happens when the runtime that the client was made on is shut down.
    match AssertUnwindSafe(watcher.changed()).catch_unwind().await {
        Ok(event) => match event.event_type {
            EventType::NodeDeleted if states.changed().now_or_never().is_none() => NodeEvent::Deleted,
            EventType::NodeDeleted => NodeEvent::DeletedAfterReconnect,
            EventType::Session => NodeEvent::SessionEnded,
            EventType::NodeCreated | EventType::NodeDataChanged | EventType::NodeChildrenChanged => {
                NodeEvent::Changed
            }
        },
        Err(_) => NodeEvent::SessionEnded,
    }
}
