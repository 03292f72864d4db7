//! The recent history of the queues, for [stale](crate::Fault::Stale) reads.
//!
//! # Implementation
//!
//! An old state is computed by undoing recent changes. The log exists only while a fault hook is
//! set.
//!
//! `min_revisions` has the newest revision of each queue that a session has read, written or been
//! notified of. A read never returns an older state.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use leasehold_core::backend::{AttemptId, Contender, Contenders, KeyPath};

use crate::service::events::{EntryEvent, EntryEventKind};
use crate::service::state::ServiceState;

const MAX_UNDO_RECORDS: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct UndoLog {
    changes: VecDeque<UndoRecord>,
    /// The number of reads that returned an outdated state.
    pub(crate) stale_reads: u64,
    min_revisions: HashMap<(u64, Arc<KeyPath>), u64>,
}

impl UndoLog {
    /// Forgets the history, but keeps the count of stale reads.
    pub(crate) fn clear(&mut self) {
        *self = Self { stale_reads: self.stale_reads, ..Self::default() };
    }
}

#[derive(Debug)]
struct UndoRecord {
    path: Arc<KeyPath>,
    /// The queue's revisions before and after the change.
    before: u64,
    after: u64,
    attempt: AttemptId,
    /// The attempt's contender before the change.
    previous: Option<Contender>,
}

impl ServiceState {
    /// Records a change to a queue. `before` is the previous revision.
    pub(crate) fn record_change(
        &mut self,
        path: &Arc<KeyPath>,
        before: u64,
        attempt: AttemptId,
        kind: EntryEventKind,
        previous: Option<Contender>,
    ) {
        if let Some(changes) = &mut self.changes {
            changes.push(EntryEvent { path: KeyPath::clone(path), attempt, kind });
        }

        if self.undo_log.is_none() {
            return;
        }

        let after = self.contenders(path, Contenders::revision);
        if let Some(undo_log) = &mut self.undo_log {
            let record = UndoRecord { path: Arc::clone(path), before, after, attempt, previous };
            undo_log.changes.push_back(record);
            if undo_log.changes.len() > MAX_UNDO_RECORDS {
                undo_log.changes.pop_front();
            }
        }
    }

    /// Records that a session has seen the queue's current state.
    pub(crate) fn mark_seen(&mut self, session: u64, path: &Arc<KeyPath>) {
        if self.undo_log.is_some() {
            let seen = self.contenders(path, Contenders::revision);
            self.mark_seen_at(session, path, seen);
        }
    }

    fn mark_seen_at(&mut self, session: u64, path: &Arc<KeyPath>, revision: u64) {
        if let Some(undo_log) = &mut self.undo_log {
            let min_revision = undo_log.min_revisions.entry((session, Arc::clone(path))).or_default();
            *min_revision = revision.max(*min_revision);
        }
    }

    /// Returns the oldest logged state of a queue that the session may see.
    pub(crate) fn oldest_visible_contenders(&mut self, session: u64, path: &Arc<KeyPath>) -> Contenders {
        let mut queue = self.contenders(path, Contenders::clone);

        let mut is_old = false;
        if let Some(undo_log) = &self.undo_log {
            let min_revision = undo_log.min_revisions.get(&(session, Arc::clone(path))).copied().unwrap_or(0);
            let changes = undo_log.changes.iter().rev().filter(|change| change.path == *path);
            for change in changes.take_while(|change| change.after > min_revision) {
                match change.previous {
                    Some(previous) => queue.insert(previous),
                    None => {
                        queue.remove(change.attempt);
                    }
                }
                queue.set_revision(change.before);
                is_old = true;
            }
        }

        if is_old && let Some(undo_log) = &mut self.undo_log {
            undo_log.stale_reads += 1;
        }

        self.mark_seen_at(session, path, queue.revision());
        queue
    }
}
