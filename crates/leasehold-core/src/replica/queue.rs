//! The copy of one queue.
//!
//! # Implementation
//!
//! A [`QueueReplica`] is *opening* until it was loaded, then *synced*, or it has *failed*. While the watch is broken it
//! stays synced, at the revision it has; the next load shows what was missed, and wakes those whose entry it concerns.
//!
//! `revision` is how far the copy goes. `min_revision` is the revision of the newest change of this session's own, or of
//! the newest entry that it was shown by other means: a look at the copy waits until it goes that far, so that nobody
//! sees a state older than what he knows. Both only concern entries of this queue, so a watch that is in order reaches
//! that minimum without further ado.
//!
//! A server that was restored, or took over from another one, may know less than we do. Then a load shows a revision
//! behind that minimum that was known before it was asked, and that minimum goes back to it, also for those that wait already: what is there
//! now is all there is.
//!
//! The contenders' revision is the copy's own. It follows the service's where that is known, and rises with every change
//! of membership or mode in any case, also from before a failure or a pause to the load after it; so no two states
//! have the same.
//!
//! All of it lives under one lock, which is held for O(log n) steps by anybody but the load, and never across an await.
//! Waiters register under the lock and are woken after it was released ([`Waiters`]); a future that is dropped takes its
//! registration back.

use std::collections::HashMap;

use tokio::sync::futures::OwnedNotified;

use super::{Registration, Replica, Waiters, WakeList};
use crate::contract::backend::{VisitContenders, WatchTarget};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contender, Contenders};
use crate::util::sync::Mutex;

/// How many entries of a queue are asked for at most because they are waited for, and because they come first.
const MAX_AWAITED_ENTRIES: usize = 1_000;
const MAX_HEAD_ENTRIES: usize = 64;

/// The contenders of a queue, and how to wait for a change of them.
///
/// It answers [`Queue::contenders`](crate::Queue::contenders) and [`Queue::changed`](crate::Queue::changed). For what they promise it must be
/// told of whatever the session learns by other means: of its own changes ([`QueueReplica::require_revision`]), of entries that it reads (the same,
/// with their version) and of those that turn out not to exist ([`QueueReplica::remove_entry`]).
#[derive(Debug, Default)]
pub struct QueueReplica(Mutex<QueueReplicaState>);

/// One entry as a listing or an event shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedEntry {
    /// The entry.
    pub contender: Contender,
    /// The revision of its last change, of mode or value: [`Entry::version`](crate::Entry::version).
    pub version: u64,
}

/// A listing of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSnapshot {
    /// The revision that it shows.
    pub revision: u64,
    /// The entries, in any order.
    pub entries: Vec<ListedEntry>,
}

/// A change of one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryChange {
    /// It was created, or has another mode or value. Its version is the revision of that.
    Put(ListedEntry),
    /// It was removed.
    Removed {
        /// Whose entry.
        attempt: AttemptId,
        /// The revision of the removal.
        revision: u64,
    },
    /// Which entry is next ahead of another one, for a copy that [does not show all](crate::Queue::predecessor). Whatever the copy shows
    /// between the two, or ahead of the other one if there is none, is there no longer.
    Predecessor {
        /// Of whose entry; nothing is concluded if the copy does not show that.
        of: AttemptId,
        /// The one next ahead of it.
        ahead: Option<ListedEntry>,
        /// The revision as of which it is so.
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

/// What is waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    /// The copy goes as far as this revision.
    Revision(u64),
    /// Membership or modes of the queue.
    Queue,
    /// The entry of an attempt.
    Entry(AttemptId),
}

#[derive(Debug, Default)]
struct QueueReplicaState {
    phase: SyncPhase,
    contenders: Contenders,
    /// The modification of each entry that is known.
    versions: HashMap<AttemptId, u64>,
    /// Events up to here are part of what was loaded.
    loaded_revision: u64,
    revision: u64,
    min_revision: u64,
    waiters: Waiters<Topic>,
}

/// What a look at the state decides.
enum CheckOutcome {
    Done,
    Wait(Topic),
}

impl QueueReplica {
    /// From now on nobody is shown a state older than `revision`, at which an entry of this queue changed.
    pub fn require_revision(&self, revision: u64) {
        let mut state = self.0.lock();
        state.min_revision = state.min_revision.max(revision);
    }

    /// The service says that this attempt has no entry. If the copy still shows one, the copy is older than that, and
    /// later than the removal it cannot show it: the attempt has one entry at most.
    pub fn remove_entry(&self, attempt: AttemptId) {
        self.update_and_wake(|state, wake_list| state.remove(attempt, 0, wake_list));
    }

    /// Takes over what was listed apart from the watch, where the service does not tell of every removal; not if the copy goes further by
    /// now. Unlike [`QueueReplica::remove_entry`] it also serves a copy that [does not show all](crate::Queue::predecessor), which cannot know
    /// by itself who is ahead when an entry is gone.
    pub fn refresh(&self, snapshot: QueueSnapshot) {
        self.update_and_wake(|state, wake_list| {
            if matches!(state.phase, SyncPhase::Synced) && snapshot.revision >= state.revision {
                state.load(0, snapshot, wake_list);
            }
        });
    }

    /// Returns the entries to ask for, where the service does not tell of every removal: those that are waited for, and the first ones of the
    /// queue.
    pub fn watched(&self) -> Vec<AttemptId> {
        self.watched_up_to(MAX_AWAITED_ENTRIES, MAX_HEAD_ENTRIES)
    }

    pub(super) fn watched_up_to(&self, waited_for: usize, first: usize) -> Vec<AttemptId> {
        let state = self.0.lock();
        let topics = state.waiters.topics().filter_map(|topic| match topic {
            Topic::Entry(attempt) => Some(*attempt),
            Topic::Queue | Topic::Revision(_) => None,
        });
        let mut watched: Vec<AttemptId> = topics.take(waited_for).collect();
        watched.extend(state.contenders.iter().take(first).map(|contender| contender.attempt));
        watched.retain(|attempt| state.contenders.get(*attempt).is_some());
        watched.sort_unstable();
        watched.dedup();
        watched
    }

    /// Shows the contenders once they are as new as everything this session knows.
    ///
    /// # Errors
    /// Waiting for it is in vain: the session is over, or the service refused the watch.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind. `visit` was called if and only if it answered `Ok`.
    pub async fn visit_contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        let min_revision = self.0.lock().min_revision;
        self.wait_until(min_revision, |state| {
            visit(&state.contenders);
            CheckOutcome::Done
        })
        .await
    }

    /// Resolves once what the caller is interested in is no longer as it saw it.
    ///
    /// # Errors
    /// As [`QueueReplica::visit_contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind.
    pub async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        let min_revision = self.0.lock().min_revision;
        self.wait_until(min_revision, |state| match target {
            WatchTarget::Entry { attempt, mode, version } => match state.contenders.get(attempt) {
                Some(entry)
                    if entry.mode == mode
                        && version.is_none_or(|seen| state.versions.get(&attempt) == Some(&seen)) =>
                {
                    CheckOutcome::Wait(Topic::Entry(attempt))
                }
                _ => CheckOutcome::Done,
            },
            WatchTarget::Queue { revision } if state.contenders.revision() == revision => {
                CheckOutcome::Wait(Topic::Queue)
            }
            WatchTarget::Queue { .. } => CheckOutcome::Done,
        })
        .await
    }

    /// Looks at every state from `min_revision` on that is worth a look, until `check` is done. If that minimum goes back meanwhile, so does this one.
    async fn wait_until(
        &self,
        mut min_revision: u64,
        mut check: impl FnMut(&QueueReplicaState) -> CheckOutcome,
    ) -> Result<(), BackendError> {
        // Without it, whoever looks in a loop at what is there already would keep the watch stream from being read.
        tokio::task::coop::consume_budget().await;
        loop {
            let (_registered, changed) = {
                let mut state = self.0.lock();
                min_revision = min_revision.min(state.min_revision);
                let step = match &state.phase {
                    SyncPhase::Failed(failure) => return Err(failure.duplicate()),
                    SyncPhase::Synced if state.revision >= min_revision => check(&state),
                    SyncPhase::Synced | SyncPhase::Opening => {
                        CheckOutcome::Wait(Topic::Revision(min_revision))
                    }
                };
                match step {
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

    /// Changes the state, then wakes those whom it concerns.
    fn update_and_wake(&self, change: impl FnOnce(&mut QueueReplicaState, &mut WakeList)) {
        let mut wake_list = WakeList::default();
        change(&mut self.0.lock(), &mut wake_list);
        wake_list.wake();
    }
}

/// A registered waiter.
struct RegistrationGuard<'a> {
    replica: &'a QueueReplica,
    registration: Registration<Topic>,
}

impl Drop for RegistrationGuard<'_> {
    fn drop(&mut self) {
        self.replica.0.lock().waiters.unregister(&self.registration);
    }
}

impl QueueReplicaState {
    fn apply(&mut self, change: EntryChange, wake_list: &mut WakeList) {
        let revision = change.revision();
        if revision <= self.loaded_revision {
            return;
        }
        self.revision = self.revision.max(revision);
        match change {
            EntryChange::Put(listed) => self.put(listed, wake_list),
            EntryChange::Removed { attempt, revision } => self.remove(attempt, revision, wake_list),
            EntryChange::Predecessor { of, ahead, revision } => {
                let from = ahead.map_or(0, |listed| listed.contender.position);
                let between = self.contenders.ahead_of(of).take_while(|shown| shown.position > from);
                let gone: Vec<AttemptId> = between.map(|shown| shown.attempt).collect();
                gone.into_iter().for_each(|attempt| self.remove(attempt, revision, wake_list));
                if let Some(listed) = ahead
                    && self.contenders.get(of).is_some()
                    && self
                        .versions
                        .get(&listed.contender.attempt)
                        .is_none_or(|known| *known < listed.version)
                {
                    self.put(listed, wake_list);
                }
            }
        }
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
        if self.contenders.remove(attempt) {
            self.advance_revision(revision, wake_list);
            self.waiters.mark_changed(&Topic::Entry(attempt), wake_list);
        }
    }

    /// Membership or modes changed at `revision`, or at an unknown one. No two states have the same number.
    fn advance_revision(&mut self, revision: u64, wake_list: &mut WakeList) {
        let next = self.contenders.revision() + 1;
        self.contenders.set_revision(revision.max(next));
        self.waiters.mark_changed(&Topic::Queue, wake_list);
    }

    /// How far the copy goes now; whoever waits for less is woken.
    fn wake_revision_waiters(&mut self, wake_list: &mut WakeList) {
        self.waiters.mark_range_changed(Topic::Revision(0)..=Topic::Revision(self.revision), wake_list);
    }

    /// Takes over what was listed after `known` had been that minimum, and wakes those for whom it differs from what was known.
    fn load(&mut self, known: u64, snapshot: QueueSnapshot, wake_list: &mut WakeList) {
        let QueueSnapshot { revision, entries } = snapshot;
        if revision < known && self.min_revision == known {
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
        if is_first || !before.iter().eq(self.contenders.iter()) {
            self.advance_revision(revision, wake_list);
        }
        self.phase = SyncPhase::Synced;
        self.loaded_revision = revision;
        self.revision = revision;
        self.wake_revision_waiters(wake_list);
    }
}

impl Replica for QueueReplica {
    type Snapshot = QueueSnapshot;
    type Change = Vec<EntryChange>;

    fn reset(&self) {
        let mut state = self.0.lock();
        state.phase = SyncPhase::Opening;
        let revision = state.contenders.revision();
        state.contenders = Contenders::default();
        state.contenders.set_revision(revision);
        state.versions = HashMap::new();
    }

    fn known_revision(&self) -> u64 {
        self.0.lock().min_revision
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
