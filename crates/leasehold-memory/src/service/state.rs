//! All that the service knows, and its sessions.
//!
//! # Implementation
//!
//! One [`ServiceState`] a service, behind one lock ([`SharedService::transact`](crate::service::shared::SharedService::transact)). Every
//! transaction first ends the sessions whose TTL has passed, so nobody ever sees the entry of an expired session.
//! Orders, versions and revisions come from one counter that only grows: they survive queues that empty or are deleted.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::replica::{Waiters, WakeList};
use leasehold_core::{AttemptId, BackendError, KeyPath, Timestamp, VersionedValue};
use tokio_util::sync::CancellationToken;

use crate::error::session_lost;
use crate::service::events::{EntryEvent, RemovalReason};
use crate::service::queue_table::QueueRecord;
use crate::service::undo_log::UndoLog;

pub(crate) struct SessionRecord {
    pub(crate) ttl: Duration,
    deadline: Timestamp,
    /// Cancelled when the session has ended, which tells its client.
    ended: CancellationToken,
    pub(crate) entries: BTreeSet<(Arc<KeyPath>, AttemptId)>,
    pub(crate) tombstones: BTreeSet<(Arc<KeyPath>, AttemptId)>,
}

/// What can change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    /// One entry of a queue: its existence, mode or value.
    Entry(Arc<KeyPath>, AttemptId),
    /// Membership or modes of a queue.
    Queue(Arc<KeyPath>),
    /// A register.
    Register(Arc<KeyPath>),
}

/// Who is to be told of what a transaction did, once the lock is released.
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
    counter: u64,
    /// The revision at which a queue became empty last; an empty queue keeps no revision of its own.
    pub(crate) emptied_at: u64,
    last_session: u64,
    pub(crate) sessions: BTreeMap<u64, SessionRecord>,
    expiries: BTreeSet<(Timestamp, u64)>,
    pub(crate) queues: BTreeMap<Arc<KeyPath>, QueueRecord>,
    /// Attempts that may not enter a queue any more, and the sessions that they are kept for.
    pub(crate) tombstones: HashMap<(Arc<KeyPath>, AttemptId), u64>,
    pub(crate) registers: BTreeMap<Arc<KeyPath>, VersionedValue>,
    /// What has become of entries in this transaction, while somebody wants to know.
    pub(crate) changes: Option<Vec<EntryEvent>>,
    /// What queues looked like before, while that can be asked for.
    pub(crate) undo_log: Option<UndoLog>,
    /// Whether renewals are acknowledged and not carried out.
    pub(crate) ignores_renewals: bool,
}

impl ServiceState {
    /// A number that was never given before.
    pub(crate) fn next_revision(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Wakes who waits for `topic`.
    pub(crate) fn notify_waiters(&mut self, topic: &Topic) {
        self.waiters.mark_changed(topic, &mut self.wakeups.waiters);
    }

    /// Opens a session; the token is cancelled when it has ended.
    pub(crate) fn open_session(&mut self, now: Timestamp, ttl: Duration) -> (u64, CancellationToken) {
        self.last_session += 1;
        let id = self.last_session;
        let (deadline, ended) = (now + ttl, CancellationToken::new());
        let (entries, tombstones) = (BTreeSet::new(), BTreeSet::new());
        self.sessions.insert(id, SessionRecord { ttl, deadline, ended: ended.clone(), entries, tombstones });
        self.expiries.insert((deadline, id));
        (id, ended)
    }

    /// Returns the session, if it lives.
    pub(crate) fn session(&mut self, id: u64) -> Result<&mut SessionRecord, BackendError> {
        self.sessions.get_mut(&id).ok_or_else(session_lost)
    }

    pub(crate) fn renew(&mut self, now: Timestamp, session: u64) -> Result<(), BackendError> {
        let ignores_renewals = self.ignores_renewals;
        let record = self.session(session)?;
        if ignores_renewals {
            return Ok(());
        }
        // One that a new leader gave more time keeps it.
        let (before, after) = (record.deadline, record.deadline.max(now + record.ttl));
        record.deadline = after;
        self.expiries.remove(&(before, session));
        self.expiries.insert((after, session));
        Ok(())
    }

    /// Gives every session its TTL anew, and `more`.
    pub(crate) fn extend_sessions(&mut self, now: Timestamp, more: Duration) {
        self.expiries.clear();
        for (id, record) in &mut self.sessions {
            record.deadline = record.deadline.max(now + record.ttl + more);
            self.expiries.insert((record.deadline, *id));
        }
    }

    /// Forgets all sessions, queues and registers. Orders and versions go on to rise.
    pub(crate) fn lose_data(&mut self) {
        let sessions: Vec<_> = self.sessions.keys().copied().collect();
        for id in sessions {
            self.end_session(id, RemovalReason::Forced);
        }
        for register in std::mem::take(&mut self.registers).into_keys() {
            self.notify_waiters(&Topic::Register(register));
        }
    }

    /// Ends the session with all that is tied to it; whether there was one.
    pub(crate) fn end_session(&mut self, id: u64, why: RemovalReason) -> bool {
        let Some(record) = self.sessions.remove(&id) else { return false };
        self.expiries.remove(&(record.deadline, id));
        for (path, attempt) in &record.entries {
            self.remove_from_queue(path, *attempt, why);
        }
        for tombstone in &record.tombstones {
            self.tombstones.remove(tombstone);
        }
        self.wakeups.sessions.push(record.ended);
        true
    }

    /// Ends every session whose TTL has passed at `now`.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        while let Some(&(deadline, id)) = self.expiries.first() {
            if deadline > now {
                return;
            }
            self.end_session(id, RemovalReason::SessionEnded);
        }
    }

    /// When the next session expires, unless it is renewed.
    pub(crate) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiries.first().map(|(deadline, _)| *deadline)
    }
}
