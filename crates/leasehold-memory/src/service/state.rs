//! The service's state and sessions.
//!
//! # Implementation
//!
//! A single mutex guards the [`ServiceState`]
//! ([`SharedService::transact`](crate::service::shared::SharedService::transact)). Every
//! transaction first ends the expired sessions, so their entries are never visible. Orders,
//! versions and revisions come from a single counter, so they keep increasing after a queue is
//! emptied or removed. Only a [restore](crate::MemoryService::restore) sets the counter back.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::replica::{Waiters, WakeList};
use leasehold_core::backend::{AttemptId, BackendError, KeyPath, Timestamp, VersionedValue};
use tokio_util::sync::CancellationToken;

use crate::error::session_lost;
use crate::service::events::{EntryEvent, RemovalReason};
use crate::service::queue_table::QueueRecord;
use crate::service::register_log::RegisterLog;
use crate::service::undo_log::UndoLog;

/// The maximum size of an entry's or register's value.
pub(crate) const MAX_VALUE_BYTES: usize = 1024 * 1024;

#[derive(Clone)]
pub(crate) struct SessionRecord {
    pub(crate) ttl: Duration,
    deadline: Timestamp,
    /// Cancelled when the session ends, to notify the client.
    ended: CancellationToken,
    pub(crate) entries: BTreeSet<(Arc<KeyPath>, AttemptId)>,
    pub(crate) tombstones: BTreeSet<(Arc<KeyPath>, AttemptId)>,
}

/// What a waiter is watching.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// One entry of a queue: its existence, mode or value.
    Entry(Arc<KeyPath>, AttemptId),
    /// Membership or modes of a queue.
    Queue(Arc<KeyPath>),
    /// A register.
    Register(Arc<KeyPath>),
    /// Any register.
    Registers,
}

/// The waiters and sessions to wake after a transaction has unlocked the state.
#[derive(Default)]
pub(crate) struct PendingWakeups {
    waiters: WakeList,
    sessions: Vec<CancellationToken>,
}

impl PendingWakeups {
    pub(crate) fn wake(self) {
        self.waiters.wake();
        self.sessions.iter().for_each(CancellationToken::cancel);
    }
}

#[derive(Default)]
pub(crate) struct ServiceState {
    pub(crate) waiters: Waiters<Topic>,
    pub(crate) wakeups: PendingWakeups,
    pub(crate) counter: u64,
    /// The last revision at which any queue became empty. Serves as the revision of all empty
    /// queues.
    pub(crate) emptied_at: u64,
    last_session: u64,
    pub(crate) sessions: BTreeMap<u64, SessionRecord>,
    expiries: BTreeSet<(Timestamp, u64)>,
    pub(crate) queues: BTreeMap<Arc<KeyPath>, QueueRecord>,
    /// The withdrawn attempts, each with the session that keeps its tombstone.
    pub(crate) tombstones: HashMap<(Arc<KeyPath>, AttemptId), u64>,
    pub(crate) registers: BTreeMap<Arc<KeyPath>, VersionedValue>,
    pub(crate) register_log: RegisterLog,
    /// The events of the current transaction, if an event hook is set.
    pub(crate) changes: Option<Vec<EntryEvent>>,
    /// The history of the queues, if a fault hook is set.
    pub(crate) undo_log: Option<UndoLog>,
    /// `true` if renewals are acknowledged but not applied.
    pub(crate) ignores_renewals: bool,
}

impl ServiceState {
    pub(crate) fn next_revision(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Schedules a wakeup for the waiters of `topic`.
    pub(crate) fn notify_waiters(&mut self, topic: &Topic) {
        self.waiters.mark_changed(topic, &mut self.wakeups.waiters);
    }

    /// Schedules a wakeup for everyone who waits on `register` or follows a prefix.
    pub(crate) fn notify_register_changed(&mut self, register: &Arc<KeyPath>) {
        self.register_log.push(Arc::clone(register));
        self.notify_waiters(&Topic::Register(Arc::clone(register)));
        self.notify_waiters(&Topic::Registers);
    }

    /// Opens a session. The token is cancelled when the session ends.
    pub(crate) fn open_session(&mut self, now: Timestamp, ttl: Duration) -> (u64, CancellationToken) {
        self.last_session += 1;
        let id = self.last_session;

        let deadline = now + ttl;
        let ended = CancellationToken::new();
        let entries = BTreeSet::new();
        let tombstones = BTreeSet::new();

        self.sessions.insert(id, SessionRecord { ttl, deadline, ended: ended.clone(), entries, tombstones });
        self.expiries.insert((deadline, id));
        (id, ended)
    }

    /// Returns the session if alive.
    pub(crate) fn session(&mut self, id: u64) -> Result<&mut SessionRecord, BackendError> {
        self.sessions.get_mut(&id).ok_or_else(session_lost)
    }

    pub(crate) fn renew(&mut self, now: Timestamp, session: u64) -> Result<(), BackendError> {
        let ignores_renewals = self.ignores_renewals;
        let record = self.session(session)?;
        if ignores_renewals {
            return Ok(());
        }

        let before = record.deadline;
        // Keep any extra time from a leader change.
        let after = record.deadline.max(now + record.ttl);
        record.deadline = after;

        self.expiries.remove(&(before, session));
        self.expiries.insert((after, session));
        Ok(())
    }

    /// Extends every session to at least its TTL plus `more` from `now`.
    pub(crate) fn extend_sessions(&mut self, now: Timestamp, more: Duration) {
        self.expiries.clear();
        for (id, record) in &mut self.sessions {
            record.deadline = record.deadline.max(now + record.ttl + more);
            self.expiries.insert((record.deadline, *id));
        }
    }

    pub(crate) fn end_sessions(&mut self) {
        let sessions: Vec<_> = self.sessions.keys().copied().collect();
        for id in sessions {
            self.end_session(id, RemovalReason::Forced);
        }
    }

    /// Removes all sessions, queues and registers. Orders and versions keep increasing.
    pub(crate) fn lose_data(&mut self) {
        self.end_sessions();

        let registers = std::mem::take(&mut self.registers);
        for register in registers.into_keys() {
            self.notify_register_changed(&register);
        }
    }

    /// Ends a session and removes its entries and tombstones. Returns `true` if the session
    /// existed.
    pub(crate) fn end_session(&mut self, id: u64, reason: RemovalReason) -> bool {
        let Some(record) = self.sessions.remove(&id) else { return false };
        self.expiries.remove(&(record.deadline, id));

        for (path, attempt) in &record.entries {
            self.remove_from_queue(path, *attempt, reason);
        }
        for tombstone in &record.tombstones {
            self.tombstones.remove(tombstone);
        }

        self.notify_owner(record);
        true
    }

    /// Arranges for the owner to be notified that its session has ended.
    pub(crate) fn notify_owner(&mut self, record: SessionRecord) {
        self.wakeups.sessions.push(record.ended);
    }

    /// Ends every session that has expired at `now`.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        while let Some(&(deadline, id)) = self.expiries.first() {
            if deadline > now {
                return;
            }
            self.end_session(id, RemovalReason::SessionEnded);
        }
    }

    /// Returns the earliest session deadline.
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiries.first().map(|(deadline, _)| *deadline)
    }
}
