//! Backups of the service's data.
//!
//! # Implementation
//!
//! 1. A restore replaces the data in a single transaction, bypassing the functions that wake
//!    waiters. The waiters stay registered, so the next change to their topic wakes them.
//! 2. The event hook gets the difference between the two states, with removals first.
//! 3. The undo log is cleared, because its changes no longer lead to the current state.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::backend::{AttemptId, Entry, KeyPath, Timestamp, VersionedValue};

use crate::service::MemoryService;
use crate::service::events::{EntryEvent, EntryEventKind, RemovalReason};
use crate::service::queue_table::QueueRecord;
use crate::service::shared::SharedService;
use crate::service::state::{ServiceState, SessionRecord};

type Queues = BTreeMap<Arc<KeyPath>, QueueRecord>;

/// A snapshot of a [`MemoryService`]'s data, which you can pass to [`MemoryService::restore`].
#[derive(Clone)]
pub struct Backup {
    service: Weak<SharedService>,
    counter: u64,
    emptied_at: u64,
    sessions: BTreeMap<u64, SessionRecord>,
    queues: Queues,
    tombstones: HashMap<(Arc<KeyPath>, AttemptId), u64>,
    registers: BTreeMap<Arc<KeyPath>, VersionedValue>,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup").field("revision", &self.counter).finish_non_exhaustive()
    }
}

impl MemoryService {
    /// Takes a snapshot of all sessions, entries, tombstones and registers, so that you can
    /// [`restore`](Self::restore) it later.
    pub fn backup(&self) -> Backup {
        self.shared.transact(|state, _| Backup {
            service: Arc::downgrade(&self.shared),
            counter: state.counter,
            emptied_at: state.emptied_at,
            sessions: state.sessions.clone(),
            queues: state.queues.clone(),
            tombstones: state.tombstones.clone(),
            registers: state.registers.clone(),
        })
    }

    /// Discards all writes made since `backup`, simulating a failover to a lagging replica server.
    ///
    /// - Queue entries created since the backup disappear, entries removed since then come back,
    ///   and registers revert to their old values.
    /// - Every session in the backup stays alive for at least a full TTL from now. This includes
    ///   sessions that have ended since the backup, although their owners won't resume them.
    ///   Sessions opened after the backup are lost.
    /// - Each connection is interrupted once, just as with [`restart`](Self::restart).
    /// - Waiters are not woken, because a real server can't send events for writes that it has
    ///   forgotten.
    /// - **Entry sequence numbers and data versions go backwards**, as they would on a
    ///   real server. The same fencing token can therefore be issued twice, and one version can
    ///   refer to two different values. Session IDs are never reused.
    ///
    /// # Panics
    /// Panics if `backup` belongs to another service.
    ///
    /// ```
    /// # mod leasehold { pub use leasehold_core::*; pub use leasehold_memory as memory; }
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let (service, coordinator) = leasehold::memory::MemoryService::for_test().await;
    /// let backup = service.backup();
    /// let _guard = coordinator.mutex("report").lock().await?;
    ///
    /// service.restore(&backup);
    /// assert!(service.keys("").is_empty(), "the holder's entry is gone");
    /// assert_eq!(service.sessions().len(), 1, "the holder's session lives");
    /// # Ok(()) }
    /// ```
    pub fn restore(&self, backup: &Backup) {
        assert!(
            backup.service.as_ptr() == Arc::as_ptr(&self.shared),
            "the backup belongs to another service"
        );

        self.shared.transact(|state, now| state.restore(now, backup.clone()));
        self.shared.next_expiry_changed.notify_waiters();
        self.shared.interrupt_networks();
    }
}

impl ServiceState {
    fn restore(&mut self, now: Timestamp, backup: Backup) {
        if let Some(changes) = &mut self.changes {
            record_differences(&self.queues, &backup.queues, changes);
        }
        if let Some(undo_log) = &mut self.undo_log {
            undo_log.clear();
        }

        let former_sessions = std::mem::replace(&mut self.sessions, backup.sessions);
        for (id, former) in former_sessions {
            if !self.sessions.contains_key(&id) {
                self.notify_owner(former);
            }
        }
        self.extend_sessions(now, Duration::ZERO);

        self.counter = backup.counter;
        self.emptied_at = backup.emptied_at;
        self.queues = backup.queues;
        self.tombstones = backup.tombstones;
        self.registers = backup.registers;
        self.register_log.reset();
    }
}

/// Appends the events that turn `before` into `after`.
fn record_differences(before: &Queues, after: &Queues, changes: &mut Vec<EntryEvent>) {
    // If the order differs, the attempt was enqueued again and this is a different entry.
    let mode_in = |queues: &Queues, path: &KeyPath, attempt, order| {
        let contender = queues.get(path)?.contenders.get(attempt)?;
        if contender.position == order { Some(contender.mode) } else { None }
    };
    let mut record = |path: &KeyPath, attempt, kind| {
        changes.push(EntryEvent { path: path.clone(), attempt, kind });
    };

    for (path, queue) in before {
        for entry in queue.entries() {
            if mode_in(after, path, entry.attempt, entry.order).is_none() {
                record(path, entry.attempt, EntryEventKind::Removed(RemovalReason::Forced));
            }
        }
    }

    for (path, queue) in after {
        for Entry { attempt, order, mode, .. } in queue.entries() {
            match mode_in(before, path, attempt, order) {
                Some(former) if former == mode => {}
                Some(_) => record(path, attempt, EntryEventKind::ModeChanged(mode)),
                None => {
                    let Some(session) = queue.session(attempt) else { continue };
                    record(path, attempt, EntryEventKind::Created { order, mode, session });
                }
            }
        }
    }
}
