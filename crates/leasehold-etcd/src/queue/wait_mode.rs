//! Chooses how an entry waits.
//!
//! | entry | mode | reason |
//! |---|---|---|
//! | exclusive waiter, short queue | replica | A change costs an event per session, but no read. |
//! | exclusive waiter, long queue | [notification](super::head_notify) | A handoff is one event. |
//! | other waiter, non-blocking attempt | replica | Its rule needs more than the predecessor. |
//! | waiter in a foreign layout | replica | The other client sends no notifications. |
//! | exclusive holder | same as while waiting | Reacquiring a busy lock reuses the watch. |
//! | other holder | its own key | It would receive the changes of all other holders. |
//!
//! A queue becomes *long* when it exceeds the replica limit multiplied by the number of handles in
//! this session, since the handles share one replica. To keep the choice from oscillating, it only
//! becomes short again at half that length.
//!
//! The queue of a read/write lock never counts as long. Its writers wait on the replica anyway, and
//! asking for a notification would make every reader list the queue when it releases.
//!
//! Every mode is safe for a queue of any length, so the shared estimates don't need to be
//! synchronised.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, Mode, NewEntry, QueueScope, WatchTarget};

/// A session's estimates of a queue's load, which outlive any single handle.
#[derive(Default)]
pub(crate) struct QueueLoad {
    handles: AtomicUsize,
    /// `true` if the queue was long at the last enqueue.
    is_long: AtomicBool,
    /// The last known number of keys that are not entries.
    foreign_keys: AtomicUsize,
}

/// How to read or wait on a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitMode {
    Replica,
    /// The handle's only entry expects a notification.
    Notification(AttemptId),
    /// A holder watches the key of its entry.
    OwnKey,
}

/// Which request an enqueue sends first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EnqueuePlan {
    /// The entry will use the replica.
    Replica,
    /// No other contender is known, so try the smaller transaction for an empty queue.
    FastPath,
    /// Create the entry, then choose the mode based on the number of keys in the reply.
    Count,
    /// The queue was long, so register for a notification in the same transaction.
    Notification,
}

/// Chooses the wait mode for a queue handle. Outside of tests, a handle creates only one entry.
pub(super) struct WaitModeSelector {
    load: Arc<QueueLoad>,
    replica_limit: usize,
    /// `None` before the first enqueue.
    mode: Mutex<Option<WaitMode>>,
}

impl WaitModeSelector {
    pub(super) fn new(load: Arc<QueueLoad>, replica_limit: usize, is_foreign: bool) -> Self {
        load.handles.fetch_add(1, Relaxed);
        let mode = if is_foreign { Some(WaitMode::Replica) } else { None };
        Self { load, replica_limit, mode: Mutex::new(mode) }
    }

    /// Plans an enqueue. `is_watched` is `true` while the session has a replica of the queue.
    pub(super) fn plan(&self, entry: &NewEntry, is_watched: bool) -> EnqueuePlan {
        let mut mode = self.mode.lock();
        let notification = WaitMode::Notification(entry.attempt);
        let is_exclusive_waiter = !entry.only_if_free && entry.mode == Mode::Exclusive;
        let has_other_choice = mode.is_some_and(|chosen| chosen != notification);
        if !is_exclusive_waiter || has_other_choice {
            *mode = Some(WaitMode::Replica);
            return EnqueuePlan::Replica;
        }

        *mode = Some(notification);
        if self.is_long() {
            EnqueuePlan::Notification
        } else if is_watched || self.load.handles.load(Relaxed) > 1 {
            EnqueuePlan::Count
        } else {
            EnqueuePlan::FastPath
        }
    }

    /// Returns `true` if this many keys would make the queue long, assuming that they are all
    /// entries.
    pub(super) fn needs_foreign_count(&self, keys: usize) -> bool {
        self.exceeds_limit(keys) && !self.is_long()
    }

    pub(super) fn set_foreign_keys(&self, keys: usize) {
        self.load.foreign_keys.store(keys, Relaxed);
    }

    /// Records the number of keys, including the new entry. Returns `true` if the queue is long.
    pub(super) fn record_keys(&self, keys: usize) -> bool {
        let is_long = self.exceeds_limit(keys);
        self.load.is_long.store(is_long, Relaxed);
        is_long
    }

    /// Records that the entry is not registered for a notification.
    pub(super) fn use_replica(&self) {
        *self.mode.lock() = Some(WaitMode::Replica);
    }

    /// Returns the mode for waiting on `target`, or for reading the queue if there is no target.
    pub(super) fn choose(&self, scope: QueueScope, target: Option<WatchTarget>) -> WaitMode {
        let QueueScope::Own(own) = scope else { return WaitMode::Replica };
        let chosen = self.mode.lock();

        let awaits_whole_queue = matches!(target, Some(WatchTarget::Queue { .. }));
        if let Some(notification @ WaitMode::Notification(_)) = *chosen
            && !awaits_whole_queue
        {
            return notification;
        }

        match target {
            Some(WatchTarget::Entry { attempt, mode, .. }) if attempt == own && mode != Mode::Exclusive => {
                WaitMode::OwnKey
            }
            _ => WaitMode::Replica,
        }
    }

    fn is_long(&self) -> bool {
        self.load.is_long.load(Relaxed)
    }

    fn exceeds_limit(&self, keys: usize) -> bool {
        // Foreign keys may have been deleted since they were counted.
        let most = keys.saturating_sub(1);
        let foreign_keys = self.load.foreign_keys.fetch_min(most, Relaxed).min(most);
        let entries = keys - foreign_keys;

        let limit = self.replica_limit.saturating_mul(self.load.handles.load(Relaxed));
        let threshold = if self.is_long() { limit / 2 } else { limit };
        entries > threshold
    }
}

impl Drop for WaitModeSelector {
    fn drop(&mut self) {
        self.load.handles.fetch_sub(1, Relaxed);
    }
}
