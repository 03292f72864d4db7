//! The replica of a queue.
//!
//! # Implementation
//!
//! 1. A [`QueueReplica`] is *opening* until the first load, and then *synced* or *failed*. While
//!    the watch is broken, the replica stays synced at its revision. The next load catches up and
//!    wakes the affected waiters.
//! 2. `revision` is the revision the replica has reached. `min_revision` is the newest revision the
//!    session knows from its own writes and reads. Reads wait for `min_revision`, so they never go
//!    back in time. Both refer to changes of this queue, so a working watch always gets there.
//! 3. A server may lose data in a restore or failover, which shows up as a snapshot older than the
//!    `min_revision` known before the request. In that case `min_revision` drops to the snapshot's
//!    revision, even for reads that are already waiting. A late reply from the old server can raise
//!    it again until the next [reload](super::ReplicaTask::reload).
//! 4. The revision in [`Contenders`] is local. It follows the service's revision where that is
//!    known, and increases with every change of membership or mode, even across a failure or reset,
//!    so no two states share a revision.
//! 5. A watch can skip events without a `Resync`, as etcd's gRPC proxy does after a restore. Since
//!    a missed entry would let a later one be granted too early, the reply to an enqueue and the
//!    event for the same entry must agree on the queue's length. If they don't, or if the replica
//!    shows an entry that the service doesn't have, the replica is *incomplete*, and reads wait
//!    while the task reloads it. A backend can also declare an old replica incomplete.
//! 6. A single lock protects the state. Except for a load, it is held for O(log n) steps, and never
//!    across an await. Waiters register under the lock and are woken after unlocking ([`Waiters`]).
//!    A dropped future unregisters itself.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Instant;

use super::{Registration, Replica, ReplicaSource, ReplicaTask, Waiters, WakeList};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode};
use crate::contract::queue::{VisitContenders, WatchTarget};
use crate::util::sync::Mutex;

/// A placeholder revision for a change that the service has not numbered.
const UNKNOWN_REVISION: u64 = 0;

/// A local copy of a queue's contenders, with change notifications.
///
/// It implements [`Queue::view`](crate::backend::Queue::view) and
/// [`Queue::wait`](crate::backend::Queue::wait). For these methods to meet their contract, the
/// backend must inform the replica whenever the session learns something from one of its own
/// requests rather than from the watch:
///
/// - Call [`QueueReplica::require_revision`] with the revision of each change that the session
///   makes, and with the version of each entry that it reads.
/// - Call [`QueueReplica::remove_entry`] when an entry turns out to be missing.
/// - Call [`ReplicaTask::require_len`] after an enqueue.
#[derive(Debug, Default)]
pub struct QueueReplica {
    state: Mutex<QueueReplicaState>,
    became_incomplete: Notify,
}

/// An entry in a snapshot or an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedEntry {
    /// The entry.
    pub contender: Contender,
    /// The revision at which the mode or value last changed, as in
    /// [`Entry::version`](crate::backend::Entry::version).
    pub version: u64,
}

/// A listing of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSnapshot {
    /// The revision of the listing.
    pub revision: u64,
    /// The entries, in any order.
    pub entries: Vec<ListedEntry>,
}

/// A change to an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryChange {
    /// The entry was created or updated. Its version is the revision of this change.
    Put(ListedEntry),
    /// The entry was removed.
    Removed {
        /// The attempt that owned the entry.
        attempt: AttemptId,
        /// The revision of the removal.
        revision: u64,
    },
    /// Tells a [partial replica](crate::backend::QueueScope::Own) which entry is directly ahead of
    /// a given entry. The replica removes any entries that it has between the two. If there is no
    /// predecessor, it removes all entries ahead of the given one.
    Predecessor {
        /// The entry's attempt. The change is ignored if the replica lacks this entry.
        of: AttemptId,
        /// The predecessor.
        ahead: Option<ListedEntry>,
        /// The revision at which `ahead` was the entry's predecessor.
        revision: u64,
    },
}

impl EntryChange {
    fn revision(&self) -> u64 {
        match self {
            Self::Put(listed) => listed.version,
            Self::Removed { revision, .. } | Self::Predecessor { revision, .. } => *revision,
        }
    }
}

#[derive(Debug, Default)]
enum SyncPhase {
    #[default]
    Opening,
    Synced,
    Failed(BackendError),
}

/// The event a waiter waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    /// The replica reaches this revision.
    Revision(u64),
    /// Membership or modes change.
    Queue,
    /// The entry of this attempt changes.
    Entry(AttemptId),
}

#[derive(Debug, Default)]
struct QueueReplicaState {
    phase: SyncPhase,
    contenders: Contenders,
    /// The version of each entry.
    versions: HashMap<AttemptId, u64>,
    /// The revision of the last snapshot. Events up to this revision are skipped.
    loaded_revision: u64,
    /// The time of the last snapshot.
    loaded_at: Option<Instant>,
    revision: u64,
    min_revision: u64,
    /// The queue's length when the entry at each position was created, according to the event or
    /// the reply, whichever came first.
    lens_at_creation: HashMap<u64, usize>,
    is_incomplete: bool,
    waiters: Waiters<Topic>,
}

enum CheckOutcome {
    Done,
    Wait(Topic),
}

impl QueueReplica {
    /// Makes later reads wait until the replica has reached `revision`, which must be the revision
    /// of a change to this queue.
    pub fn require_revision(&self, revision: u64) {
        let mut state = self.state.lock();
        state.min_revision = state.min_revision.max(revision);
    }

    /// Removes an entry that the service reported as missing. If the entry was still present
    /// locally, the replica is reloaded in case it has missed other changes too.
    pub fn remove_entry(&self, attempt: AttemptId) {
        self.update_and_wake(|state, wake_list| {
            state.is_incomplete |= state.contenders.get(attempt).is_some();
            state.remove(attempt, UNKNOWN_REVISION, wake_list);
        });
    }

    fn require_len(&self, position: u64, len: usize) {
        self.update_and_wake(|state, _| {
            // If the last snapshot already included the entry, nothing ahead of it was missed.
            if position > state.loaded_revision {
                state.compare_len(position, len);
            }
        });
    }

    /// Makes reads wait for a new snapshot if the last one is older than `max_age`.
    pub(in crate::backend) fn limit_age(&self, max_age: Duration) {
        self.update_and_wake(|state, _| {
            state.is_incomplete |= state.loaded_at.is_some_and(|at| at.elapsed() > max_age);
        });
    }

    /// Passes the contenders to `visit`, once the replica has reached the required revision.
    ///
    /// # Errors
    /// Fails if the session has ended or the service rejected the watch.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect. `visit` was called if and only if the result is `Ok`.
    pub async fn visit_contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        let min_revision = self.state.lock().min_revision;
        self.wait_until(min_revision, |state| {
            visit(&state.contenders);
            CheckOutcome::Done
        })
        .await
    }

    /// Returns the version of an entry in the replica. The result may be out of date.
    pub fn version_of(&self, attempt: AttemptId) -> Option<u64> {
        self.state.lock().versions.get(&attempt).copied()
    }

    /// Waits until the queue or entry differs from the state in `target`.
    ///
    /// # Errors
    /// Returns the same errors as [`QueueReplica::visit_contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind.
    pub async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        let min_revision = self.state.lock().min_revision;
        self.wait_until(min_revision, |state| state.check_changed(&target)).await
    }

    /// Waits for `min_revision`, then calls `check` after each relevant change until it returns
    /// `Done`. A server restore lowers `min_revision`.
    async fn wait_until(
        &self,
        mut min_revision: u64,
        mut check: impl FnMut(&QueueReplicaState) -> CheckOutcome,
    ) -> Result<(), BackendError> {
        // Otherwise a caller that reads in a loop would starve the watch task.
        tokio::task::coop::consume_budget().await;

        loop {
            let (_registered, changed) = {
                let mut state = self.state.lock();
                min_revision = min_revision.min(state.min_revision);

                let is_current = state.revision >= min_revision && !state.is_incomplete;
                let outcome = match &state.phase {
                    SyncPhase::Failed(failure) => return Err(failure.duplicate()),
                    SyncPhase::Synced if is_current => check(&state),
                    SyncPhase::Synced | SyncPhase::Opening => {
                        CheckOutcome::Wait(Topic::Revision(min_revision))
                    }
                };

                match outcome {
                    CheckOutcome::Done => return Ok(()),
                    CheckOutcome::Wait(topic) => self.register(&mut state, topic),
                }
            };

            changed.await;
        }
    }

    fn register(
        &self,
        state: &mut QueueReplicaState,
        topic: Topic,
    ) -> (RegistrationGuard<'_>, OwnedNotified) {
        let (registration, changed) = state.waiters.register(topic);
        (RegistrationGuard { replica: self, registration }, changed)
    }

    /// Changes the state, then wakes the affected waiters outside the lock.
    fn update_and_wake(&self, change: impl FnOnce(&mut QueueReplicaState, &mut WakeList)) {
        let mut wake_list = WakeList::default();
        let is_incomplete = {
            let mut state = self.state.lock();
            change(&mut state, &mut wake_list);
            state.is_incomplete
        };

        if is_incomplete {
            self.became_incomplete.notify_one();
        }
        wake_list.wake();
    }
}

impl<S: ReplicaSource<Replica = QueueReplica>> ReplicaTask<S> {
    /// Like [`QueueReplica::changed`], but keeps the replica up to date while waiting.
    ///
    /// If `target` includes an entry's version, the [pacer](super::WatchPacer) may delay opening
    /// the watch. Such a call isn't urgent, because only holders and observers wait for a version
    /// to change.
    ///
    /// # Errors
    /// Returns the same errors as [`QueueReplica::changed`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind.
    pub async fn changed(self: &Arc<Self>, target: WatchTarget) -> Result<(), BackendError> {
        let is_urgent = !matches!(target, WatchTarget::Entry { version: Some(_), .. });
        self.handle_with_urgency(is_urgent).changed(target).await
    }

    /// Reports that an enqueue created the entry at `position`, bringing the queue to `len`
    /// entries.
    ///
    /// If `len` doesn't match the length that the replica saw, an event was missed and the replica
    /// is reloaded. Call this method before `enqueue` returns, and only for a replica of the whole
    /// queue. `len` may safely include keys that aren't leasehold entries, at the cost of an extra
    /// reload.
    pub fn require_len(&self, position: u64, len: usize) {
        if self.is_running() {
            self.replica().require_len(position, len);
        }
    }
}

/// A registered waiter.
struct RegistrationGuard<'a> {
    replica: &'a QueueReplica,
    registration: Registration<Topic>,
}

impl Drop for RegistrationGuard<'_> {
    fn drop(&mut self) {
        self.replica.state.lock().waiters.unregister(&self.registration);
    }
}

impl QueueReplicaState {
    /// Returns `Done` if the queue or entry differs from the state in `target`.
    fn check_changed(&self, target: &WatchTarget) -> CheckOutcome {
        match *target {
            WatchTarget::Entry { attempt, mode, version } => {
                let Some(entry) = self.contenders.get(attempt) else {
                    return CheckOutcome::Done;
                };

                let is_unchanged = entry.mode == mode
                    && version.is_none_or(|seen| self.versions.get(&attempt) == Some(&seen));
                if is_unchanged { CheckOutcome::Wait(Topic::Entry(attempt)) } else { CheckOutcome::Done }
            }
            WatchTarget::Queue { revision } if self.contenders.revision() == revision => {
                CheckOutcome::Wait(Topic::Queue)
            }
            WatchTarget::Queue { .. } => CheckOutcome::Done,
        }
    }

    fn apply(&mut self, change: EntryChange, wake_list: &mut WakeList) {
        let revision = change.revision();
        if revision <= self.loaded_revision {
            return;
        }

        self.revision = self.revision.max(revision);
        match change {
            EntryChange::Put(listed) => {
                let is_new = self.contenders.get(listed.contender.attempt).is_none();
                self.put(listed, wake_list);
                if is_new {
                    self.compare_len(listed.contender.position, self.contenders.len());
                }
            }
            EntryChange::Removed { attempt, revision } => self.remove(attempt, revision, wake_list),
            EntryChange::Predecessor { of, ahead, revision } => {
                self.set_predecessor(of, ahead, revision, wake_list);
            }
        }
    }

    /// Applies [`EntryChange::Predecessor`].
    fn set_predecessor(
        &mut self,
        of: AttemptId,
        ahead: Option<ListedEntry>,
        revision: u64,
        wake_list: &mut WakeList,
    ) {
        let from = ahead.map_or(0, |listed| listed.contender.position);
        let between = self.contenders.ahead_of(of).take_while(|shown| shown.position > from);
        let gone: Vec<AttemptId> = between.map(|shown| shown.attempt).collect();
        for attempt in gone {
            self.remove(attempt, revision, wake_list);
        }

        let Some(predecessor) = ahead else { return };

        // The replica is only cleared when our entry reaches the head of the queue. A non-exclusive
        // entry may leave before then, so we don't store its predecessor.
        let is_exclusive = self.contenders.get(of).is_some_and(|own| own.mode == Mode::Exclusive);
        if !is_exclusive {
            return;
        }

        let known_version = self.versions.get(&predecessor.contender.attempt);
        if known_version.is_none_or(|known| *known < predecessor.version) {
            self.put(predecessor, wake_list);
        }
    }

    /// Records the first report of a length, and compares the second with it.
    fn compare_len(&mut self, position: u64, len: usize) {
        let first_reported = *self.lens_at_creation.entry(position).or_insert(len);
        self.is_incomplete |= first_reported != len;
    }

    fn put(&mut self, listed: ListedEntry, wake_list: &mut WakeList) {
        let ListedEntry { contender, version } = listed;
        self.versions.insert(contender.attempt, version);

        if self.contenders.get(contender.attempt) != Some(contender) {
            self.contenders.insert(contender);
            self.advance_revision(version, wake_list);
        }

        self.waiters.mark_changed(&Topic::Entry(contender.attempt), wake_list);
    }

    fn remove(&mut self, attempt: AttemptId, revision: u64, wake_list: &mut WakeList) {
        self.versions.remove(&attempt);
        if let Some(removed) = self.contenders.get(attempt) {
            self.contenders.remove(attempt);
            self.lens_at_creation.remove(&removed.position);
            self.advance_revision(revision, wake_list);
            self.waiters.mark_changed(&Topic::Entry(attempt), wake_list);
        }
    }

    /// Records a change of membership or modes at `revision`, which may be [`UNKNOWN_REVISION`].
    /// The local revision always increases.
    fn advance_revision(&mut self, revision: u64, wake_list: &mut WakeList) {
        let next = self.contenders.revision() + 1;
        // A manually edited revision must leave room for later changes.
        self.contenders.set_revision(revision.min(u64::MAX / 2).max(next));
        self.waiters.mark_changed(&Topic::Queue, wake_list);
    }

    /// Wakes the reads that are waiting for the current revision or an earlier one.
    fn wake_revision_waiters(&mut self, wake_list: &mut WakeList) {
        self.waiters.mark_range_changed(Topic::Revision(0)..=Topic::Revision(self.revision), wake_list);
    }

    /// Applies a snapshot requested when `min_revision` was `known`, and wakes affected waiters.
    fn load(&mut self, known: u64, snapshot: QueueSnapshot, wake_list: &mut WakeList) {
        let QueueSnapshot { revision, entries } = snapshot;

        let has_lost_data = revision < known;
        if has_lost_data && self.min_revision == known {
            self.min_revision = revision;
            self.waiters.mark_range_changed(Topic::Revision(0)..=Topic::Revision(known), wake_list);
        }

        let before = std::mem::take(&mut self.contenders);
        let versions = std::mem::take(&mut self.versions);
        self.contenders = entries.iter().map(|listed| listed.contender).collect();
        self.versions = entries.iter().map(|listed| (listed.contender.attempt, listed.version)).collect();

        for (attempt, version) in versions {
            if self.versions.get(&attempt) != Some(&version) {
                self.waiters.mark_changed(&Topic::Entry(attempt), wake_list);
            }
        }

        self.contenders.set_revision(before.revision());
        let is_first = !matches!(self.phase, SyncPhase::Synced);
        // An entry that came and went since the last load counts as a change, as with events.
        let has_missed_changes = self.revision < known && known <= revision;
        if is_first || has_missed_changes || !before.iter().eq(self.contenders.iter()) {
            self.advance_revision(revision, wake_list);
        }

        self.phase = SyncPhase::Synced;
        self.is_incomplete = false;
        // Keep only the replies that are still waiting for their events.
        self.lens_at_creation.retain(|position, _| *position > revision.max(self.revision));
        self.loaded_revision = revision;
        self.loaded_at = Some(Instant::now());
        self.revision = revision;

        self.wake_revision_waiters(wake_list);
    }
}

impl Replica for QueueReplica {
    type Snapshot = QueueSnapshot;
    type Change = Vec<EntryChange>;

    fn reset(&self) {
        let mut state = self.state.lock();
        state.phase = SyncPhase::Opening;

        let revision = state.contenders.revision();
        state.contenders = Contenders::default();
        state.contenders.set_revision(revision);

        state.versions = HashMap::new();
        state.lens_at_creation = HashMap::new();
        state.loaded_at = None;
        state.is_incomplete = false;
    }

    fn known_revision(&self) -> u64 {
        self.state.lock().min_revision
    }

    fn load(&self, known: u64, snapshot: QueueSnapshot) {
        self.update_and_wake(|state, wake_list| state.load(known, snapshot, wake_list));
    }

    fn apply(&self, change: Vec<EntryChange>) {
        self.update_and_wake(|state, wake_list| {
            change.into_iter().for_each(|change| state.apply(change, wake_list));
            state.wake_revision_waiters(wake_list);
        });
    }

    async fn wait_incomplete(&self) {
        while !self.state.lock().is_incomplete {
            self.became_incomplete.notified().await;
        }
    }

    fn fail(&self, error: &BackendError) {
        self.update_and_wake(|state, wake_list| {
            state.phase = SyncPhase::Failed(error.duplicate());
            state.waiters.mark_range_changed(.., wake_list);
        });
    }
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
