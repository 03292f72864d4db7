//! Maintains a replica of an observed queue, using a persistent recursive watch on its directory.
//!
//! The watch reports each node that is created, changed or deleted, so there is no need to set a
//! new watch or list the queue after a change. Grants never depend on this replica, which only
//! wakes up a semaphore's waiters.
//!
//! # Implementation
//!
//! 1. Events carry no zxid before ZooKeeper 3.9, and listings don't include versions, so the
//!    replica uses local *stamps* as its revisions and versions. Each event gives its node a new
//!    stamp.
//! 2. A read records the node's real version, unless the node was stamped after the request was
//!    sent. A new stamp erases the version. A waiter only waits for the next stamp if its version
//!    matches the recorded one, so a race can cost an extra read but never hides a change.
//! 3. The events from before a listing arrive before its reply. They are applied together, so the
//!    replica does not go back in time.
//! 4. If an event can't be applied directly, we list the queue instead. This happens for a foreign
//!    node, a saturated directory, or a [mode change](super::update_entry), which looks like a
//!    removal.
//! 5. The client restores a persistent watch after reconnecting, but the server doesn't report what
//!    changed in between, so all nodes get new stamps. Before ZooKeeper 3.9, a one-shot data watch
//!    on the directory replaces the persistent one, so every listing after the first adds it again.
//! 6. If the [path budget](crate::connection::watches) is exhausted, the directory is polled until
//!    there is room again.
//! 7. A server that uses `WatchManagerOptimized` rejects persistent watches. In that case, the
//!    replica sets a one-shot watch on the children and lists them whenever it fires.
//! 8. Neither fallback reports changes to values, so the nodes that have been read are
//!    [polled](super::value_poll), and get a new stamp if they differ. We compare the *oldest*
//!    version that was read since the last stamp, because one caller's read of a newer version
//!    doesn't wake another caller that is waiting.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use futures::{FutureExt, Stream, TryFutureExt, future, stream, try_join};
use leasehold_core::backend::replica::{
    EntryChange, ListedEntry, QueueReplica, QueueSnapshot, ReplicaSource, WatchEvent,
};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendError, Contender, Entry};
use zookeeper_client::{AddWatchMode, Error, EventType, PersistentWatcher, SessionState, WatchedEvent};

use crate::connection::polled_nodes::{self, Seen};
use crate::connection::watches::{Budget, Reservation};
use crate::connection::{Connection, watch_retry};
use crate::error::{self, Idempotency};
use crate::layout::{Child, NodeName};
use crate::queue::reader::QueueReader;
use crate::queue::value_poll::ValuePoll;
use crate::queue::wait::queue_changed;

pub(crate) struct Observer {
    connection: Arc<Connection>,
    reader: Arc<QueueReader>,
    /// `false` if entries in this kind of queue never change mode.
    can_change_mode: bool,
    nodes: Mutex<Nodes>,
    value_poll: ValuePoll,
}

#[derive(Default)]
struct Nodes {
    by_attempt: HashMap<AttemptId, Node>,
    last_stamp: u64,
    /// The node of the previous event, if its data changed and its mode can change.
    last_changed: Option<NodeName>,
    /// The server's revision of the last listing.
    listed_revision: u64,
    watch: PersistentWatch,
    is_saturated: bool,
}

/// The state of the watch on the server.
#[derive(Default, Clone, Copy)]
enum PersistentWatch {
    #[default]
    Absent,
    /// The watch has been added, but we haven't listed the queue since.
    New,
    /// The server may have lost the watch; see clause 5.
    PossiblyLost,
}

#[derive(Clone, Copy)]
struct Node {
    name: NodeName,
    position: u64,
    stamp: u64,
    /// The real version, if a read has found it since the last stamp.
    version: Option<u64>,
    /// The oldest version that a read has found since the last stamp; see clause 8.
    oldest_version: Option<u64>,
}

impl Node {
    fn listed(&self) -> ListedEntry {
        let NodeName { attempt, mode, .. } = self.name;
        ListedEntry { contender: Contender { attempt, position: self.position, mode }, version: self.stamp }
    }
}

/// The effect of an event on the replica.
enum Effect {
    /// The event isn't about an entry, or tells us nothing new.
    Ignored,
    /// An entry was created, changed or removed.
    Changed(EntryChange),
    /// We need to list the queue to interpret the event.
    NeedsListing,
}

impl Nodes {
    fn next_stamp(&mut self) -> u64 {
        self.last_stamp += 1;
        self.last_stamp
    }

    /// Returns `true` if the watch must be added again before the listing.
    fn begin_listing(&mut self) -> bool {
        match self.watch {
            PersistentWatch::Absent => false,
            PersistentWatch::New => {
                self.watch = PersistentWatch::PossiblyLost;
                false
            }
            PersistentWatch::PossiblyLost => true,
        }
    }

    fn put(&mut self, name: NodeName, position: u64) -> ListedEntry {
        let node = Node { name, position, stamp: self.next_stamp(), version: None, oldest_version: None };
        self.by_attempt.insert(name.attempt, node);
        node.listed()
    }

    /// Returns the nodes that have been read, each with the oldest version that a waiter may have.
    fn read_versions(&self) -> Vec<(NodeName, u64)> {
        self.by_attempt.values().filter_map(|node| Some((node.name, node.oldest_version?))).collect()
    }

    /// Gives new stamps to those of the nodes that are still listed.
    fn restamp(&mut self, names: &[NodeName]) -> Vec<EntryChange> {
        let mut changes = Vec::new();
        for name in names {
            let Some(known) = self.by_attempt.get(&name.attempt).copied() else { continue };
            let entry = self.put(known.name, known.position);
            changes.push(EntryChange::Put(entry));
        }
        changes
    }

    fn apply(&mut self, event: EventType, name: NodeName, can_change_mode: bool) -> Effect {
        let was_changed = self.last_changed.take() == Some(name);
        let known = self.by_attempt.get(&name.attempt).copied();

        match (event, known) {
            (_, Some(known)) if known.name != name => Effect::NeedsListing,
            (EventType::NodeCreated, None) if self.is_saturated || name.is_sequence_saturated() => {
                Effect::NeedsListing
            }
            (EventType::NodeCreated, None) => {
                let entry = self.put(name, name.sequence.unsigned_abs().into());
                Effect::Changed(EntryChange::Put(entry))
            }
            (EventType::NodeDataChanged, Some(known)) => {
                if can_change_mode {
                    self.last_changed = Some(name);
                }
                let entry = self.put(name, known.position);
                Effect::Changed(EntryChange::Put(entry))
            }
            (EventType::NodeDeleted, Some(_)) if was_changed => Effect::NeedsListing,
            (EventType::NodeDeleted, Some(_)) => {
                self.by_attempt.remove(&name.attempt);
                let revision = self.next_stamp();
                Effect::Changed(EntryChange::Removed { attempt: name.attempt, revision })
            }
            _ => Effect::Ignored,
        }
    }
}

enum WatchState {
    Closed,
    Open(PersistentWatcher, Reservation),
    /// See clause 6.
    Polling,
    /// See clause 7.
    OneShot,
}

/// What happened first in a queue without a persistent watch.
enum Unwatched<T> {
    ListingChanged(T),
    ValuesChanged(Vec<EntryChange>),
}

impl Observer {
    pub(super) fn new(
        connection: Arc<Connection>,
        reader: Arc<QueueReader>,
        can_change_mode: bool,
        value_poll: ValuePoll,
    ) -> Self {
        Self { connection, reader, can_change_mode, nodes: Mutex::default(), value_poll }
    }

    pub(crate) fn name_of(&self, attempt: AttemptId) -> Option<NodeName> {
        self.nodes.lock().by_attempt.get(&attempt).map(|node| node.name)
    }

    pub(crate) fn last_stamp(&self) -> u64 {
        self.nodes.lock().last_stamp
    }

    /// Records an entry from a read that was sent after the stamp `sent_after`.
    pub(crate) fn record_read(&self, entry: &Entry, sent_after: u64) {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.by_attempt.get_mut(&entry.attempt)
            && node.stamp <= sent_after
        {
            let oldest = node.oldest_version.unwrap_or(entry.version).min(entry.version);
            node.version = Some(entry.version);
            node.oldest_version = Some(oldest);
        }
    }

    /// Returns the stamp of an entry, unless the entry may no longer have `version`.
    pub(crate) fn stamp_of(&self, attempt: AttemptId, version: u64) -> Option<u64> {
        let nodes = self.nodes.lock();
        let node = nodes.by_attempt.get(&attempt)?;
        if node.version == Some(version) { Some(node.stamp) } else { None }
    }

    /// Forgets the nodes, which may have changed without an event.
    fn reset(&self, watch: PersistentWatch) {
        let mut nodes = self.nodes.lock();
        *nodes = Nodes { last_stamp: nodes.last_stamp, watch, ..Nodes::default() };
    }

    async fn open(&self) -> Result<WatchState, BackendError> {
        let path = &self.reader.directory().path;
        let mut backoff = watch_retry::new_backoff();
        loop {
            let client = self.connection.client()?;
            let Some(reservation) = self.connection.watches.reserve_persistent(&client, path) else {
                return Ok(WatchState::Polling);
            };

            match client.watch(path, AddWatchMode::PersistentRecursive).await {
                Ok(watcher) => {
                    self.reset(PersistentWatch::New);
                    return Ok(WatchState::Open(watcher, reservation));
                }
                // The server reports every exception with this code.
                Err(Error::MarshallingError) => return Ok(WatchState::OneShot),
                Err(error) => watch_retry::wait_before_retry(&self.connection, error, &mut backoff).await?,
            }
        }
    }

    /// Waits for the replica's next event. Returns `None` once the session has ended.
    async fn advance(&self, state: WatchState) -> Option<(WatchEvent<Vec<EntryChange>>, WatchState)> {
        let next = match state {
            WatchState::Open(mut watcher, reservation) => {
                return match self.next_events(&mut watcher).await {
                    Ok(event) => Some((event, WatchState::Open(watcher, reservation))),
                    // The watch has to be added again after the `takeover`.
                    Err(SessionState::AuthFailed) => Some((WatchEvent::Interrupted, WatchState::Closed)),
                    Err(_) => None,
                };
            }
            WatchState::Closed => {
                self.reset(PersistentWatch::Absent);
                self.open().await
            }
            WatchState::Polling => {
                let path = &self.reader.directory().path;
                let seen = Seen::Children(self.nodes.lock().listed_revision);
                let changed =
                    polled_nodes::wait_changed(&self.connection, path, seen, Some(Budget::Persistent));
                match self.poll_values_until(changed).await {
                    Unwatched::ListingChanged(()) => self.open().await,
                    Unwatched::ValuesChanged(changes) => return Some((WatchEvent::Changed(changes), state)),
                }
            }
            WatchState::OneShot => {
                let revision = self.nodes.lock().listed_revision;
                let changed = queue_changed(&self.connection, &self.reader, revision);
                match self.poll_values_until(changed).await {
                    Unwatched::ListingChanged(outcome) => outcome.map(|()| WatchState::OneShot),
                    Unwatched::ValuesChanged(changes) => return Some((WatchEvent::Changed(changes), state)),
                }
            }
        };

        match next {
            Ok(state) => Some((WatchEvent::Resync, state)),
            Err(error) => Some((WatchEvent::Denied(error), WatchState::Closed)),
        }
    }

    /// Polls the values until one of them differs or `listing_changed` completes. See clause 8.
    async fn poll_values_until<T>(&self, listing_changed: impl Future<Output = T>) -> Unwatched<T> {
        let mut listing_changed = pin!(listing_changed);
        loop {
            tokio::select! {
                biased;
                () = self.value_poll.wait_due() => {}
                outcome = &mut listing_changed => return Unwatched::ListingChanged(outcome),
            }

            let versions = self.nodes.lock().read_versions();
            let changed = self.value_poll.find_changed(&self.connection, &self.reader, &versions).await;
            let changes = self.nodes.lock().restamp(&changed);
            if !changes.is_empty() {
                return Unwatched::ValuesChanged(changes);
            }
        }
    }

    /// Waits for events and converts all that have arrived. Returns the client's final state once
    /// it has stopped.
    async fn next_events(
        &self,
        watcher: &mut PersistentWatcher,
    ) -> Result<WatchEvent<Vec<EntryChange>>, SessionState> {
        let mut changes = Vec::new();
        let mut needs_listing = false;
        let mut event = next_event(watcher).await?;

        loop {
            match self.convert(&event) {
                Effect::Ignored => {}
                Effect::Changed(change) => changes.push(change),
                Effect::NeedsListing => needs_listing = true,
            }

            let Some(arrived) = next_event(watcher).now_or_never() else { break };
            event = arrived?;
        }

        Ok(if needs_listing { WatchEvent::Resync } else { WatchEvent::Changed(changes) })
    }

    fn convert(&self, event: &WatchedEvent) -> Effect {
        let has_reconnected =
            event.event_type == EventType::Session && event.session_state == SessionState::SyncConnected;
        if has_reconnected {
            let mut nodes = self.nodes.lock();
            nodes.by_attempt.clear();
            nodes.watch = PersistentWatch::PossiblyLost;
            return Effect::NeedsListing;
        }

        let directory = self.reader.directory();
        let Some((parent, child)) = event.path.rsplit_once('/') else { return Effect::Ignored };
        if *parent != *directory.path {
            return Effect::Ignored;
        }

        match directory.layout.parse_name(child) {
            Child::Entry(name) => self.nodes.lock().apply(event.event_type, name, self.can_change_mode),
            Child::Ignored => Effect::Ignored,
            Child::Foreign => Effect::NeedsListing,
        }
    }
}

/// Returns the client's final state once it has stopped.
async fn next_event(watcher: &mut PersistentWatcher) -> Result<WatchedEvent, SessionState> {
    // The watcher panics if the client's task was dropped.
    let Ok(event) = AssertUnwindSafe(watcher.changed()).catch_unwind().await else {
        return Err(SessionState::Closed);
    };

    if event.session_state.is_terminated() {
        return Err(event.session_state);
    }
    Ok(event)
}

impl ReplicaSource for Observer {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        stream::unfold(WatchState::Closed, move |state| self.advance(state))
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        let client = self.connection.client()?;
        let directory = self.reader.directory();

        // The original watcher keeps receiving the events, so we can drop the new one.
        let needs_watch = self.nodes.lock().begin_listing();
        let added = if needs_watch {
            client.watch(&directory.path, AddWatchMode::PersistentRecursive).map_ok(Some).left_future()
        } else {
            future::ok(None).right_future()
        };
        let (_, listing) = try_join!(added, self.reader.list(&client))
            .map_err(|error| error::backend_error("watching the queue", Idempotency::ReadOnly, error))?;
        listing.check_no_foreign_node(directory)?;

        let mut nodes = self.nodes.lock();
        let before = std::mem::take(&mut nodes.by_attempt);
        for (name, Contender { attempt, position, .. }) in listing.names().zip(listing.contenders.iter()) {
            if let Some(node) = before.get(&attempt)
                && node.name == name
            {
                nodes.by_attempt.insert(attempt, Node { position, ..*node });
            } else {
                nodes.put(name, position);
            }
        }

        nodes.listed_revision = listing.revision();
        nodes.is_saturated = listing.names().any(|name| name.is_sequence_saturated());
        Ok(QueueSnapshot {
            revision: nodes.next_stamp(),
            entries: nodes.by_attempt.values().map(Node::listed).collect(),
        })
    }
}
