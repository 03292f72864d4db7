//! The choice between the ways in which an entry waits.
//!
//! | entry | way | reason |
//! |---|---|---|
//! | exclusive waiter, short queue | replica | A change costs an event per session, but no read. |
//! | exclusive waiter, long queue | [notification](super::head_notify) | A handoff is one event. |
//! | any further waiter, or a try | replica | Its rule needs more than the predecessor. |
//! | waiter in a foreign layout | replica | The other client sends no notifications. |
//! | exclusive holder | as during the wait | The next hold of a busy lock reuses the watch. |
//! | any further holder | its own key | It would receive the changes of all other holders. |
//!
//! A queue is *long* above the replica limit per handle of this session, because the handles share
//! the replica. It is short again at half of this length, so the choice does not oscillate.
//!
//! The queue of a read/write lock never counts as long. Its writers wait on the replica anyway, and
//! asking for a notification would make every reader list the queue when it releases.
//!
//! Every way is safe for a queue of any length. So the shared estimates need no synchronisation.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, Mode, NewEntry, QueueScope, WatchTarget};

/// A session's estimates of a queue, which outlast a single handle.
#[derive(Default)]
pub(crate) struct QueueLoad {
    handles: AtomicUsize,
    /// `true` if the queue was long at the last enqueue.
    is_long: AtomicBool,
    /// The last known number of keys that are not entries.
    foreign_keys: AtomicUsize,
}

/// The way of a view or a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitMode {
    Replica,
    /// The handle's only entry expects a notification.
    Notification(AttemptId),
    /// A holder watches the key of its entry.
    OwnKey,
}

/// The first request of an enqueue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EnqueuePlan {
    /// The entry will use the replica.
    Replica,
    /// No other contender is known, so try the smaller transaction for an empty queue.
    FastPath,
    /// Create the entry, and choose by the number of keys in the reply.
    Count,
    /// The queue was long, so register for a notification in the same transaction.
    Notification,
}

/// The choices for a handle of a queue. Outside of tests, a handle creates only one entry.
pub(super) struct WaitChooser {
    load: Arc<QueueLoad>,
    replica_limit: usize,
    /// `None` before the first enqueue.
    mode: Mutex<Option<WaitMode>>,
}

impl WaitChooser {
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

    /// Returns `true` if `keys` would make the queue long, unless some keys are not entries.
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

    /// Returns the way of a wait for `target`, or of a view.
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

impl Drop for WaitChooser {
    fn drop(&mut self) {
        self.load.handles.fetch_sub(1, Relaxed);
    }
}
