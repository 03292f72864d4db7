//! The watches and listings that feed the replicas of queues and registers.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use etcd_client::{Event, EventType, GetOptions, KeyValue, WatchResponse};
use futures_util::{Stream, StreamExt};
use leasehold_core::backend::replica::{
    EntryChange, ListedEntry, QueueReplica, QueueSnapshot, RegisterReplica, RegisterState, ReplicaSource,
    ReplicaTask, WatchEvent, WatchPacer,
};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendError, Contender, Entry, KeyPath};
use tokio_util::sync::CancellationToken;

use crate::connection::watch_mux::{KeyRange, WatchMux};
use crate::connection::{Connection, listing};
use crate::error::{Idempotency, corrupt};
use crate::keys::{self, Layout, StoredEntry, final_slash};

const LISTING: &str = "listing a queue";

pub(crate) type QueueReplicaTask = ReplicaTask<QueueSource>;
pub(crate) type RegisterReplicaTask = ReplicaTask<RegisterSource>;

/// The session state shared by all queue and register replicas.
pub(crate) struct ReplicaContext {
    pub(crate) connection: Arc<Connection>,
    pub(crate) watch_mux: WatchMux,
    pub(crate) pacer: WatchPacer,
    /// Cancelled when the session closes.
    pub(crate) closing: CancellationToken,
}

impl ReplicaContext {
    pub(crate) fn queue(self: &Arc<Self>, layout: Layout, is_only_observed: bool) -> QueueReplicaTask {
        let entries = QueueSource {
            replica_context: self.clone(),
            layout,
            is_only_observed,
            known: Mutex::default(),
            listed_keys: Mutex::default(),
        };
        ReplicaTask::new(entries, self.closing.clone(), self.pacer.clone())
    }

    /// Creates the replica of a register or of the session key.
    pub(crate) fn register(self: &Arc<Self>, key: &str) -> RegisterReplicaTask {
        let register = RegisterSource { replica_context: self.clone(), key: key.to_owned() };
        ReplicaTask::new(register, self.closing.clone(), self.pacer.clone())
    }
}

/// The entries of one queue.
pub(crate) struct QueueSource {
    replica_context: Arc<ReplicaContext>,
    layout: Layout,
    pub(crate) is_only_observed: bool,
    /// The entries from the listings and events since the watch opened, with their keys.
    known: Mutex<HashMap<AttemptId, KnownEntry>>,
    /// The keys from the last time that a caller read all entries, which needs no watch.
    listed_keys: Mutex<HashMap<AttemptId, Vec<u8>>>,
}

struct KnownEntry {
    key: Vec<u8>,
    listed: ListedEntry,
    /// The entry with its value, if the queue is only observed.
    member: Option<Box<Entry>>,
}

impl QueueSource {
    pub(crate) fn context(&self) -> &ReplicaContext {
        &self.replica_context
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Returns an entry's last known key, so that it can be read without listing the queue.
    pub(crate) fn key_of(&self, attempt: AttemptId) -> Option<Vec<u8>> {
        self.known.lock().get(&attempt).map(|known| known.key.clone())
    }

    /// Returns the key that an entry had in the [remembered listing](Self::remember_keys).
    pub(crate) fn listed_key_of(&self, attempt: AttemptId) -> Option<Vec<u8>> {
        self.listed_keys.lock().get(&attempt).cloned()
    }

    /// Remembers the keys of a listing, in place of the previous one.
    pub(crate) fn remember_keys(&self, kvs: &[KeyValue]) {
        let keys =
            kvs.iter().filter_map(|kv| Some((self.layout.attempt_of(kv)?, kv.key().to_vec()))).collect();
        *self.listed_keys.lock() = keys;
    }

    /// Runs [`final_slash::check`] on the replica's keys.
    pub(crate) fn check_no_final_slash(&self, path: &KeyPath) -> Result<(), BackendError> {
        final_slash::check(&self.layout, path, self.known.lock().values().map(|known| &known.key[..]))
    }

    /// Returns the last known state of an entry, if the queue is only observed.
    pub(crate) fn member(&self, attempt: AttemptId) -> Option<Entry> {
        self.known.lock().get(&attempt)?.member.as_deref().cloned()
    }

    fn record(&self, kv: &KeyValue) -> Option<ListedEntry> {
        let stored = self.layout.read(kv)?;
        let listed = ListedEntry::from(stored);
        let member = if self.is_only_observed { Some(Box::new(stored.into())) } else { None };

        self.known.lock().insert(stored.attempt, KnownEntry { key: kv.key().to_vec(), listed, member });
        Some(listed)
    }

    /// Lists only the keys, and returns the cached entries if no key or revision has changed.
    ///
    /// After a restore, the same revisions can belong to different entries. This shortcut is
    /// therefore limited to queues that are only observed, where no grant depends on the replica.
    async fn load_if_unchanged(&self) -> Result<Option<QueueSnapshot>, BackendError> {
        if !self.is_only_observed || self.known.lock().is_empty() {
            return Ok(None);
        }

        let listing =
            listing::list_keys(&self.replica_context.connection, LISTING, self.layout.prefix()).await?;

        let known = self.known.lock();
        let expected: HashSet<_> =
            known.values().map(|known| (&known.key[..], Some(known.listed.version))).collect();
        let is_expected = |kv: &KeyValue| expected.contains(&(kv.key(), keys::revision(kv.mod_revision())));
        let is_unchanged = listing.kvs.len() == known.len() && listing.kvs.iter().all(is_expected);
        if !is_unchanged {
            return Ok(None);
        }

        Ok(Some(QueueSnapshot {
            revision: keys::revision(listing.revision).unwrap_or_default(),
            entries: known.values().map(|known| known.listed).collect(),
        }))
    }

    /// Converts events to entry changes. Returns `Resync` if a compaction has removed the previous
    /// value of a deleted key, because the attempt is then unknown.
    fn changes(&self, events: &[Event]) -> WatchEvent<Vec<EntryChange>> {
        let mut changes = Vec::new();
        for event in events {
            match self.change(event) {
                Ok(change) => changes.extend(change),
                Err(MissingPreviousValue) => return WatchEvent::Resync,
            }
        }
        WatchEvent::Changed(changes)
    }

    /// Returns `None` if the event does not affect an entry.
    fn change(&self, event: &Event) -> Result<Option<EntryChange>, MissingPreviousValue> {
        let Some(kv) = event.kv() else { return Ok(None) };
        if event.event_type() == EventType::Put {
            let recorded = self.record(kv);
            if let Some(listed) = recorded {
                return Ok(Some(EntryChange::Put(listed)));
            }
        }

        // The key was deleted or has an invalid value. Only the previous value identifies the
        // attempt.
        let gone = match event.prev_kv() {
            Some(before) => before,
            // A new key, not created by leasehold.
            None if kv.version() == 1 => return Ok(None),
            None => return Err(MissingPreviousValue),
        };
        let Some(attempt) = self.layout.attempt_of(gone) else { return Ok(None) };
        let Some(revision) = keys::revision(kv.mod_revision()) else { return Ok(None) };

        self.known.lock().remove(&attempt);
        Ok(Some(EntryChange::Removed { attempt, revision }))
    }
}

/// The error returned when an event lacks the key's previous value.
struct MissingPreviousValue;

impl ReplicaSource for QueueSource {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        let prefix = self.layout.prefix();
        let range =
            KeyRange { from: prefix.to_owned(), to: Some(keys::prefix_end(prefix)), with_previous: true };

        self.replica_context.watch_mux.watch(range).map(move |event| match event {
            WatchEvent::Changed(response) => self.changes(response.events()),
            WatchEvent::Resync => {
                self.known.lock().clear();
                WatchEvent::Resync
            }
            WatchEvent::Interrupted => WatchEvent::Interrupted,
            WatchEvent::Denied(error) => WatchEvent::Denied(error),
        })
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        if let Some(unchanged) = self.load_if_unchanged().await? {
            return Ok(unchanged);
        }

        let listing = listing::list(&self.replica_context.connection, LISTING, self.layout.prefix()).await?;

        self.known.lock().clear();
        let mut entries = Vec::new();
        for kv in &listing.kvs {
            let Some(listed) = self.record(kv) else { continue };
            entries.push(listed);
        }

        Ok(QueueSnapshot { revision: keys::revision(listing.revision).unwrap_or_default(), entries })
    }
}

impl From<StoredEntry<'_>> for ListedEntry {
    fn from(entry: StoredEntry<'_>) -> Self {
        let StoredEntry { attempt, mode, created, modified, .. } = entry;
        Self { contender: Contender { attempt, position: created, mode }, version: modified }
    }
}

impl From<StoredEntry<'_>> for Entry {
    fn from(entry: StoredEntry<'_>) -> Self {
        let StoredEntry { attempt, mode, created, modified, value, .. } = entry;
        Self { attempt, order: created, mode, value: Bytes::copy_from_slice(value), version: modified }
    }
}

/// The version of one key.
pub(crate) struct RegisterSource {
    replica_context: Arc<ReplicaContext>,
    key: String,
}

impl ReplicaSource for RegisterSource {
    type Replica = RegisterReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        let changes =
            |response: WatchResponse| response.events().iter().filter_map(register_change).collect();
        let range = KeyRange { from: self.key.clone(), to: None, with_previous: false };
        self.replica_context.watch_mux.watch(range).map(move |event| event.map(changes))
    }

    async fn load(&self) -> Result<RegisterState, BackendError> {
        const WHAT: &str = "reading a register";
        let response = self
            .replica_context
            .connection
            .call(WHAT, Idempotency::ReadOnly, |server| {
                let mut kv = server.kv.clone();
                let key = self.key.as_str();
                async move { kv.get(key, Some(GetOptions::new().with_keys_only())).await }
            })
            .await?;

        let header = response.header().ok_or_else(|| corrupt(WHAT))?;
        let revision = keys::revision(header.revision()).ok_or_else(|| corrupt(WHAT))?;
        let version = response.kvs().first().and_then(|kv| keys::revision(kv.mod_revision())).unwrap_or(0);
        Ok(RegisterState { version, revision })
    }
}

fn register_change(event: &Event) -> Option<RegisterState> {
    let kv = event.kv()?;
    let revision = keys::revision(kv.mod_revision())?;
    // A deletion event has only the key.
    let version = if kv.version() > 0 { revision } else { 0 };
    Some(RegisterState { version, revision })
}
