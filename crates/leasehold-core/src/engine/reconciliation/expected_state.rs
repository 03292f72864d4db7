//! A session's expected state: which attempts own an entry, and what state each waiter last saw.
//!
//! # Implementation
//!
//! 1. One lock protects the table. It is never held across an await or a wake-up.
//! 2. Dropping an [`Ownership`] or a waiting future removes its record.
//! 3. Each waiter has a unique number, so a round that tries to wake one that has already finished
//!    can't wake another by mistake.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use crate::contract::contenders::{AttemptId, AttemptIds, Mode};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{EnqueueStatus, Entry};
use crate::contract::session::VersionedValue;
use crate::util::sync::Mutex;

/// What a waiter is waiting on.
#[derive(Debug, Clone)]
pub(crate) enum Awaited {
    /// An entry. A round wakes the waiter if the entry differs.
    Entry(SeenEntry),
    /// An entry whose value is observed. A round compares one of these per queue, in rotation.
    ObservedEntry(SeenEntry),
    /// The whole queue. Every round wakes the waiter.
    Queue,
    /// A register. A round wakes the waiter if the content differs or wasn't given.
    Register(Option<SeenRegister>),
}

/// A register as a waiter last saw it.
#[derive(Debug, Clone)]
pub(crate) struct SeenRegister {
    pub(crate) content: Option<VersionedValue>,
    /// The session's [reconnection count](ExpectedState::reconnection_count) before the read.
    pub(crate) reconnections: u64,
}

/// An entry as a waiter last saw it. `None` matches anything.
#[derive(Debug, Clone)]
pub(crate) struct SeenEntry {
    pub(super) attempt: AttemptId,
    pub(super) mode: Mode,
    pub(super) version: Option<u64>,
    pub(super) value: Option<Bytes>,
}

impl SeenEntry {
    pub(crate) fn of(entry: &Entry) -> Self {
        let Entry { attempt, mode, version, .. } = *entry;
        Self { attempt, mode, version: Some(version), value: Some(entry.value.clone()) }
    }

    pub(super) fn matches(&self, entry: &Entry) -> bool {
        entry.mode == self.mode
            && self.version.is_none_or(|version| version == entry.version)
            && self.value.as_ref().is_none_or(|value| *value == entry.value)
    }
}

/// A wait in progress.
#[derive(Clone)]
pub(super) struct Wait {
    number: u64,
    pub(super) path: KeyPath,
    pub(super) awaited: Awaited,
}

/// The state that a session expects to find in the service.
pub(crate) struct ExpectedState {
    attempts: AttemptIds,
    table: Mutex<Table>,
    /// The number of rounds that were the first after a reconnection.
    reconnections: watch::Sender<u64>,
}

#[derive(Default)]
struct Table {
    has_enqueued: bool,
    owned: BTreeMap<AttemptId, EnqueueStatus>,
    waits: BTreeMap<u64, (Wait, oneshot::Sender<()>)>,
    last_wait: u64,
}

/// A copy of the expected state.
pub(super) struct ExpectedSnapshot {
    /// `true` once the session has made an attempt. From then on, a failover could bring that
    /// attempt's entry back at any time.
    pub(super) has_enqueued: bool,
    pub(super) owned: BTreeMap<AttemptId, EnqueueStatus>,
    pub(super) waits: Vec<Wait>,
}

impl ExpectedState {
    pub(crate) fn new(attempts: AttemptIds) -> Self {
        Self { attempts, table: Mutex::default(), reconnections: watch::Sender::default() }
    }

    /// Subscribes to reconnections, after which the same version may refer to a different value.
    pub(crate) fn reconnections(&self) -> watch::Receiver<u64> {
        self.reconnections.subscribe()
    }

    /// Returns a number that changes soon after each reconnection.
    pub(crate) fn reconnection_count(&self) -> u64 {
        *self.reconnections.borrow()
    }

    pub(super) fn record_reconnection(&self) {
        self.reconnections.send_modify(|count| *count += 1);
    }

    /// Starts a new attempt, which owns its entry until the returned value is dropped.
    pub(crate) fn begin_attempt(self: &Arc<Self>) -> Ownership {
        let attempt = self.attempts.next();

        let mut table = self.table.lock();
        table.has_enqueued = true;
        table.owned.insert(attempt, EnqueueStatus::Confirmed);
        Ownership { expected: self.clone(), attempt }
    }

    /// Waits until a round has reloaded `path`, because the caller's view may be outdated.
    pub(crate) async fn wait_outdated(&self, path: KeyPath, awaited: Awaited) {
        let (wake, woken) = oneshot::channel();
        let _registration = {
            let mut table = self.table.lock();
            table.last_wait += 1;
            let number = table.last_wait;
            table.waits.insert(number, (Wait { number, path, awaited }, wake));
            WaitRegistration { expected: self, number }
        };

        // We are woken when the sender is dropped.
        let _ = woken.await;
    }

    pub(super) fn is_waiting(&self, wait: &Wait) -> bool {
        self.table.lock().waits.contains_key(&wait.number)
    }

    pub(super) fn wake(&self, wait: &Wait) {
        self.remove_wait(wait.number);
    }

    fn remove_wait(&self, number: u64) {
        let removed = self.table.lock().waits.remove(&number);
        // Wakes the waiting task, after the lock is released.
        drop(removed);
    }

    /// Returns `true` if the attempt was made by this session and has ended. We have to check who
    /// made it, because the service can't distinguish sessions that share one server-side session.
    pub(super) fn is_orphan(&self, attempt: AttemptId) -> bool {
        self.attempts.is_source_of(attempt) && !self.table.lock().owned.contains_key(&attempt)
    }

    pub(super) fn is_own(&self, attempt: AttemptId) -> bool {
        self.attempts.is_source_of(attempt)
    }

    pub(super) fn snapshot(&self) -> ExpectedSnapshot {
        let table = self.table.lock();
        let waits = table.waits.values().map(|(wait, _)| wait.clone()).collect();
        ExpectedSnapshot { has_enqueued: table.has_enqueued, owned: table.owned.clone(), waits }
    }
}

struct WaitRegistration<'a> {
    expected: &'a ExpectedState,
    number: u64,
}

impl Drop for WaitRegistration<'_> {
    fn drop(&mut self) {
        self.expected.remove_wait(self.number);
    }
}

/// An attempt's claim on its entry. Once this is dropped, any entry from that attempt is an orphan.
pub(crate) struct Ownership {
    expected: Arc<ExpectedState>,
    attempt: AttemptId,
}

impl Ownership {
    pub(crate) fn attempt(&self) -> AttemptId {
        self.attempt
    }

    /// Records that an enqueue got no reply, and may still create an entry.
    pub(crate) fn mark_enqueue_unknown(&self) {
        self.expected.table.lock().owned.insert(self.attempt, EnqueueStatus::Unknown);
    }
}

impl Drop for Ownership {
    fn drop(&mut self) {
        self.expected.table.lock().owned.remove(&self.attempt);
    }
}
