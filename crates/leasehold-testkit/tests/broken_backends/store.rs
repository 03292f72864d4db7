//! The bugs in a `Store`, which is the trait that most third-party backends implement.
//!
//! The store keeps its tables in memory, and only supports what the cases in the table need.

use std::collections::{BTreeMap, HashMap};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use leasehold_core::backend::replica::{EntryChange, ListedEntry, QueueSnapshot, RegisterState, WatchEvent};
use leasehold_core::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Store, UpdateReply,
};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{
    AttemptId, BackendError, Contender, Contenders, DeleteOutcome, EnqueueStatus, Entry, GrantConfirmation,
    KeyKind, KeyPage, KeyPath, Mode, NewEntry, OwnEntry, RegisterWrite, RegisterWriteOutcome, UpdateEntry,
    VersionedValue,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::{Result, StoreBug, round_trip};

const PAGE_SIZE: usize = 1_000;

/// Writes take longer than reads, as they would on a disk.
const COMMIT_LATENCY: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct Database {
    revision: watch::Sender<u64>,
    /// The expiry time of each session.
    sessions: HashMap<String, Instant>,
    entries: BTreeMap<AttemptId, Row>,
    /// The session that withdrew each attempt.
    tombstones: HashMap<AttemptId, String>,
    registers: HashMap<KeyPath, VersionedValue>,
}

#[derive(Debug)]
struct Row {
    queue: KeyPath,
    session: String,
    entry: Entry,
}

impl Database {
    /// Returns the keys of all entries, in the format of `TestService::list_keys`.
    pub(crate) fn entry_keys(&self) -> Vec<String> {
        self.entries.iter().map(|(attempt, row)| format!("{}/{attempt}", row.queue)).collect()
    }

    fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Numbers a change and notifies all watches.
    fn next_revision(&self) -> u64 {
        self.revision.send_modify(|revision| *revision += 1);
        self.revision()
    }

    fn entries_of(&self, queue: &KeyPath) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(move |row| row.queue == *queue).map(|row| &row.entry)
    }

    fn next_expiry(&self) -> Option<Duration> {
        self.sessions.values().min().map(|expiry| *expiry - Instant::now())
    }

    /// Removes the data of closed and expired sessions.
    fn sweep(&mut self) {
        let entries_before = self.entries.len();

        self.sessions.retain(|_, expiry| *expiry > Instant::now());
        self.entries.retain(|_, row| self.sessions.contains_key(&row.session));
        self.tombstones.retain(|_, session| self.sessions.contains_key(session));

        if self.entries.len() < entries_before {
            self.next_revision();
        }
    }
}

pub(crate) struct BrokenStore {
    pub(crate) database: Arc<Mutex<Database>>,
    pub(crate) session: NewSession,
    pub(crate) bug: StoreBug,
}

impl BrokenStore {
    fn truncated_ttl(&self) -> Duration {
        Duration::from_secs(self.session.ttl.as_secs())
    }

    fn rounded_ttl(&self) -> Duration {
        Duration::from_secs_f64(self.session.ttl.as_secs_f64().round())
    }

    /// Runs `body` atomically, provided that this session is still alive.
    fn transaction<T>(&self, body: impl FnOnce(&mut Database) -> T) -> Result<T> {
        let mut database = self.database.lock();
        match database.sessions.get(&self.session.id) {
            Some(expiry) if *expiry > Instant::now() => Ok(body(&mut database)),
            _ => Err(BackendError::session_ended("transaction")),
        }
    }

    fn watch<T: Send>(&self) -> impl Stream<Item = WatchEvent<T>> + Send {
        let mut revisions = self.database.lock().revision.subscribe();
        revisions.mark_changed();

        stream::unfold(revisions, |mut revisions| async {
            revisions.changed().await.ok()?;
            Some((WatchEvent::Resync, revisions))
        })
    }
}

fn contender(entry: &Entry) -> Contender {
    Contender { attempt: entry.attempt, position: entry.order, mode: entry.mode }
}

impl Store for BrokenStore {
    const NAME: &'static str = "the broken store";

    async fn open(&self) -> Result<()> {
        let ttl = match self.bug {
            StoreBug::OpeningTruncatesTheTtl => self.truncated_ttl(),
            _ => self.session.ttl,
        };

        self.database.lock().sessions.insert(self.session.id.clone(), Instant::now() + ttl);
        Ok(())
    }

    async fn renew(&self) -> Result<()> {
        self.transaction(|database| {
            let expiry = database.sessions.get_mut(&self.session.id).unwrap();
            *expiry = match self.bug {
                StoreBug::RenewalTruncatesTheTtl => Instant::now() + self.truncated_ttl(),
                StoreBug::RenewalRoundsTheTtl => Instant::now() + self.rounded_ttl(),
                StoreBug::RenewalAddsToTheExpiryTime => *expiry + self.session.ttl,
                _ => Instant::now() + self.session.ttl,
            };
        })
    }

    async fn close(&self) -> Result<()> {
        self.transaction(|database| {
            database.sessions.remove(&self.session.id);
            database.sweep();
        })
    }

    async fn sweep(&self, _is_awaited: bool) -> Result<Option<Duration>> {
        let mut database = self.database.lock();
        database.sweep();
        Ok(database.next_expiry())
    }

    async fn wait_reconnected(&self) {
        pending().await
    }

    async fn enqueue(&self, queue: &KeyPath, new: &NewEntry) -> Result<EnqueueReply> {
        let NewEntry { attempt, mode, value, only_if_free } = new.clone();
        sleep(COMMIT_LATENCY).await;

        self.transaction(|database| {
            if database.tombstones.contains_key(&attempt) {
                return EnqueueReply::Withdrawn;
            }

            if !database.entries.contains_key(&attempt) {
                if only_if_free
                    && !database.entries_of(queue).map(contender).collect::<Contenders>().admits(mode)
                {
                    return EnqueueReply::Busy;
                }

                let order = database.next_revision();
                let entry = Entry { attempt, order, mode, value, version: order };
                let row = Row { queue: queue.clone(), session: self.session.id.clone(), entry };
                database.entries.insert(attempt, row);
            }

            let Entry { order, version, .. } = database.entries[&attempt].entry;
            let len = database.entries_of(queue).count();
            EnqueueReply::Placed { order, version, len: Some(len), contenders: None }
        })
    }

    async fn withdraw(
        &self,
        _: &KeyPath,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<Option<EntryRevision>> {
        sleep(COMMIT_LATENCY).await;

        self.transaction(|database| {
            let removed = database.entries.remove(&attempt);

            let leaves_tombstone = match self.bug {
                StoreBug::TombstoneIsOnlyLeftForAMissingEntry if removed.is_some() => false,
                _ => status == EnqueueStatus::Unknown,
            };
            if leaves_tombstone {
                database.tombstones.insert(attempt, self.session.id.clone());
            }

            let is_own = removed?.session == self.session.id;
            let revision = database.next_revision();
            Some(EntryRevision { revision, is_own })
        })
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>> {
        let mut entries: Vec<_> = self.database.lock().entries_of(queue).cloned().collect();
        entries.sort_by_key(|entry| entry.order);
        Ok(entries)
    }

    async fn load_queue(&self, queue: &KeyPath, _: ReplicaScope) -> Result<LoadedQueue> {
        let mut snapshot = {
            let database = self.database.lock();
            let listed = |entry| ListedEntry { contender: contender(entry), version: entry.version };
            QueueSnapshot {
                revision: database.revision(),
                entries: database.entries_of(queue).map(listed).collect(),
            }
        };
        round_trip().await;

        let database = self.database.lock();
        match self.bug {
            StoreBug::OnlyTheFirstPageIsLoaded => snapshot.entries.truncate(PAGE_SIZE),
            StoreBug::RevisionIsReadAfterTheSnapshot => snapshot.revision = database.revision(),
            _ => {}
        }
        Ok(LoadedQueue { snapshot, next_expiry: database.next_expiry(), entries_ahead: 0 })
    }

    async fn own_entries(&self) -> Result<Vec<OwnEntry>> {
        let database = self.database.lock();
        let own = database.entries.values().filter(|row| row.session == self.session.id);
        Ok(own.map(|row| OwnEntry { queue: row.queue.clone(), attempt: row.entry.attempt }).collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>> {
        Ok(self.database.lock().registers.get(register).cloned())
    }

    /// Ignores the conditions, because the only write is the one that stores the format version.
    async fn write(&self, register: &KeyPath, write: RegisterWrite) -> Result<RegisterWriteOutcome> {
        self.transaction(|database| {
            let version = database.next_revision();
            database.registers.insert(register.clone(), VersionedValue { value: write.value, version });
            RegisterWriteOutcome::Written { version }
        })
    }

    fn watch_queue(&self, _: &KeyPath, _: ReplicaScope) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> {
        self.watch()
    }

    fn watch_register(&self, _: &KeyPath) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> {
        self.watch()
    }

    async fn reload(&self) {}

    fn pending_expiry(&self, _: &KeyPath, _: Mode) -> Option<Duration> {
        None
    }

    fn confirm_grant<'a>(&'a self, _: &'a KeyPath, _: AttemptId) -> Option<GrantConfirmation<'a>> {
        None
    }

    async fn update_entry(&self, _: &KeyPath, _: &UpdateEntry) -> Result<UpdateReply> {
        unused()
    }

    async fn entry(&self, _: &KeyPath, _: AttemptId) -> Result<Option<Entry>> {
        unused()
    }

    async fn queues(&self, _: KeyKind, _: &str) -> Result<Vec<String>> {
        unused()
    }

    async fn delete(&self, _: &KeyPath, _: u64) -> Result<DeleteOutcome> {
        unused()
    }

    async fn register_keys(&self, _: KeyKind, _: KeyPage) -> Result<Vec<Vec<u8>>> {
        unused()
    }

    async fn load_register(&self, _: &KeyPath) -> Result<RegisterState> {
        unused()
    }
}

#[track_caller]
pub(crate) fn unused() -> ! {
    unreachable!("none of the cases in the table of broken stores should need this method")
}
