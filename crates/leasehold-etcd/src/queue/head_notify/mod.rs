//! Direct notification of the waiter that reaches the head of a long queue.
//!
//! A replica receives every change to its queue, so each handoff costs two events per waiting
//! session even though only one waiter is affected. To avoid this in a [long](super::wait_mode)
//! queue, a session drops its replica and watches only its notification key.
//!
//! **Benefit.** On a two-core machine, handoff throughput is 1.4 times that of replicas with 8
//! sessions, 3.4 times with 32, and 11 times with 128. This was measured with
//! `leasehold-bench run etcd`, using `with_replica_limit(1_000_000)` to force replicas.
//!
//! # Implementation
//!
//! **Keys.** Both keys are attached to leases.
//!
//! - `<path>!notify-<nonce>` is the *notification key* of the session with this nonce. The
//!   transaction that deletes the head writes a
//!   [`HeadNotification`](crate::queue::head_notify::notification::HeadNotification) to the key of
//!   the successor's session.
//! - `<path>!notify` is the *flag*, which exists while any waiter may expect a notification.
//!   Without the flag, a deletion sends no notification ([`crate::queue::delete_entry`]).
//!
//! **Safety.** A notification proves that the entry is the head, just as a full listing would:
//!
//! 1. The entry exists at the notification's revision, because the transaction compared its create
//!    revision.
//! 2. The sender was the head, and the same transaction deleted the sender's entry.
//! 3. A listing showed no entry between the two, and new entries are only appended.
//! 4. The entry remains the head until it is deleted, which its owner detects in the usual way.
//!
//! **Liveness.** A waiter knows of some earlier entry and is normally woken by a notification.
//!
//! 1. A contender fails to send a notification if it crashes, if another client deletes its entry,
//!    or if it withdraws just as it reaches the head.
//! 2. To cover these cases, a waiter looks up its [direct predecessor](Predecessor::Exact) after
//!    [`NOTIFICATION_TIMEOUT`] and starts watching that entry after a second timeout. Its own entry
//!    is also watched after a timeout.
//! 3. When the predecessor is deleted, the waiter lists the queue again ([`Predecessor::Unknown`]).
//! 4. A notification for a withdrawn entry is forwarded to the new head.
//! 5. When the watch on the notification key reopens, all waiters list the queue again in case they
//!    missed a notification. If no entry is waiting, the watch waits for its
//!    [turn](leasehold_core::backend::replica::WatchPacer) before reopening.
//!
//! **Races.**
//!
//! 1. A notification can arrive before the enqueue reply. For this reason, the attempt is
//!    registered before the enqueue is sent, and [`Predecessor::AtHead`] is final.
//! 2. The watch can open after the entry is created. Listing the queue once the watch is open picks
//!    up any missed changes.
//!
//! **Cancellation.** [`HeadWaiters::visit_contenders`] and [`HeadWaiters::changed`] remove their
//! registrations when dropped. The watch task exits when the session ends, or a few seconds after
//! the last entry is deleted ([`notification_key`]). The task starts and stops under the mutex that
//! guards `running`.

mod entries;
pub(crate) mod notification;
mod notification_key;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::backend::replica::{Registration, WakeList};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendError, Contender, Contenders, Mode, VisitContenders};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::sleep;

use self::entries::{Predecessor, WaiterTable, WaitingEntry};
use self::notification::EntryRef;
use crate::connection::listing;
use crate::keys::key_pool::KeySlot;
use crate::keys::{self, Layout};
use crate::queue::entry_watch;
use crate::queue::replica_source::ReplicaContext;
use crate::queue::wait_mode::QueueLoad;

const READ_QUEUE: &str = "reading a queue";

/// How long a waiter relies on notifications alone.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(500);

/// The time to wait for a notification after seeing the predecessor's deletion.
const NOTIFICATION_GRACE: Duration = Duration::from_millis(10);

/// A session's waiters in one queue that are expecting a notification.
pub(crate) struct HeadWaiters {
    replica_context: Arc<ReplicaContext>,
    layout: Layout,
    /// Kept here, because the watch task outlives the handles of a busy lock.
    pub(super) load: Arc<QueueLoad>,
    /// `true` if the queue's flag was set when last seen.
    is_flagged: AtomicBool,
    /// `true` if the last deletion with a handoff failed.
    delete_failed: AtomicBool,
    state: Mutex<WaiterTable>,
    entry_added: Notify,
    /// Held during a listing, so concurrent waiters share the result.
    listing_lock: tokio::sync::Mutex<()>,
}

/// An entry as the caller last saw it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObservedEntry {
    pub(crate) attempt: AttemptId,
    pub(crate) mode: Mode,
    pub(crate) version: Option<u64>,
}

/// The locally known position of an entry.
pub(crate) enum QueuePosition {
    /// The entry is not registered for a notification.
    Untracked,
    /// The entry is still waiting.
    Waiting,
    /// The entry is the head, with these successors.
    Head(Vec<EntryRef>),
}

/// A guard for a pending enqueue. Unregisters the attempt if dropped before `confirm`.
pub(crate) struct PendingEnqueue<'a> {
    head_waiters: &'a Arc<HeadWaiters>,
    attempt: AttemptId,
    confirmed: bool,
    /// `true` if the notification key must be created.
    pub(crate) needs_key: bool,
}

impl HeadWaiters {
    pub(crate) fn new(replica_context: Arc<ReplicaContext>, layout: Layout) -> Self {
        Self {
            replica_context,
            layout,
            load: Arc::default(),
            is_flagged: AtomicBool::new(false),
            delete_failed: AtomicBool::new(false),
            state: Mutex::default(),
            entry_added: Notify::new(),
            listing_lock: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn set_delete_failed(&self) {
        self.delete_failed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take_delete_failed(&self) -> bool {
        self.delete_failed.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_flagged(&self) -> bool {
        self.is_flagged.load(Ordering::Relaxed)
    }

    pub(crate) fn set_flagged(&self, is_flagged: bool) {
        self.is_flagged.store(is_flagged, Ordering::Relaxed);
    }

    /// Registers an attempt for a notification. Call this before sending the request.
    pub(crate) fn begin_enqueue(self: &Arc<Self>, attempt: AttemptId, slot: KeySlot) -> PendingEnqueue<'_> {
        let mut state = self.state.lock();
        state.entries.entry(attempt).or_insert(WaitingEntry {
            slot,
            order: 0,
            version: 0,
            mode: Mode::Exclusive,
            predecessor: Predecessor::Unknown,
            may_have_missed_notification: false,
        });
        self.entry_added.notify_waiters();

        if !state.running {
            state.running = true;
            state.failure = None;
            let key = self.layout.notification_key(attempt.session_nonce());
            tokio::spawn(self.clone().run(key));
        }

        PendingEnqueue { head_waiters: self, attempt, confirmed: false, needs_key: state.key_revision == 0 }
    }

    /// Unregisters an entry that was withdrawn or never created. This doesn't wake any tasks: the
    /// caller already knows, and the entry's watch notifies the others.
    pub(crate) fn forget(&self, attempt: AttemptId) {
        self.state.lock().remove(attempt);
    }

    /// Records an update made by this session.
    pub(crate) fn on_entry_updated(&self, attempt: AttemptId, version: u64, mode: Mode) {
        self.update_state(|state, wake_list| {
            if let Some(own) = state.entries.get_mut(&attempt) {
                own.version = own.version.max(version);
                own.mode = mode;
                state.waiters.mark_changed(&attempt, wake_list);
            }
        });
    }

    /// Makes all waiters list the queue again.
    pub(crate) fn forget_predecessors(&self) {
        self.update_state(|state, wake_list| state.invalidate_predecessors(wake_list));
    }

    /// Returns the slot of `attempt`, if it is the direct predecessor of a waiter.
    pub(crate) fn slot_of_predecessor(&self, attempt: AttemptId) -> Option<KeySlot> {
        self.state.lock().entries.values().find_map(|own| match own.predecessor {
            Predecessor::Exact(ahead, slot) if ahead.attempt == attempt => Some(slot),
            _ => None,
        })
    }

    pub(crate) fn position(&self, attempt: AttemptId) -> QueuePosition {
        match self.state.lock().entries.get(&attempt) {
            None => QueuePosition::Untracked,
            Some(WaitingEntry { predecessor: Predecessor::AtHead(behind), .. }) => {
                QueuePosition::Head(behind.clone())
            }
            Some(_) => QueuePosition::Waiting,
        }
    }

    /// Visits an entry of this session and its predecessor.
    pub(crate) async fn visit_contenders(
        &self,
        attempt: AttemptId,
        visit: VisitContenders<'_>,
    ) -> Result<(), BackendError> {
        tokio::task::coop::consume_budget().await;

        loop {
            if let Some(seen) = self.cached_contenders(attempt)? {
                visit(&seen);
                return Ok(());
            }

            let _listing = self.listing_lock.lock().await;
            if self.cached_contenders(attempt)?.is_none() {
                let known = self.state.lock().newest_order();
                let listing =
                    listing::list(&self.replica_context.connection, READ_QUEUE, self.layout.prefix()).await?;

                // A restored server has an older revision, but its listing is still complete.
                let revision = keys::revision(listing.revision).unwrap_or_default().max(known);
                let entries = self.layout.entries(&listing);
                self.update_state(|state, wake_list| state.apply_listing(revision, &entries, wake_list));
            }
        }
    }

    /// Returns `None` if a listing is needed.
    fn cached_contenders(&self, attempt: AttemptId) -> Result<Option<Contenders>, BackendError> {
        let state = self.state.lock();
        let mut view = Contenders::default();
        let Some(own) = state.entries.get(&attempt) else { return Ok(Some(view)) };
        if let Some(failure) = &state.failure {
            return Err(failure.duplicate());
        }

        match &own.predecessor {
            Predecessor::Unknown => return Ok(None),
            Predecessor::Approximate(ahead) | Predecessor::Exact(ahead, _) => view.insert(*ahead),
            Predecessor::AtHead(_) => {}
        }

        view.insert(Contender { attempt, position: own.order, mode: own.mode });
        view.set_revision(own.version);
        Ok(Some(view))
    }

    /// Waits until the entry `own` or its predecessor differs from `seen`.
    pub(crate) async fn changed(&self, own: AttemptId, seen: ObservedEntry) -> Result<(), BackendError> {
        let notified = async {
            loop {
                let Some((_registered, changed)) = self.register_waiter(own, seen)? else {
                    return Ok(());
                };
                changed.await;
            }
        };

        let watched = async {
            sleep(NOTIFICATION_TIMEOUT).await;
            let Some((slot, order)) = self.locate_entry(own, seen.attempt) else {
                self.mark_deleted(own, seen.attempt);
                return Ok(());
            };

            let key = self.layout.entry_key(slot);
            let is_urgent = seen.version.is_none();
            entry_watch::watch(&self.replica_context, &key, order, is_urgent, |version| {
                self.on_version_seen(seen.attempt, version);
                true
            })
            .await?;

            // The same transaction may have written a notification, and the two events can arrive
            // in either order.
            sleep(NOTIFICATION_GRACE).await;
            self.mark_deleted(own, seen.attempt);
            Ok(())
        };

        tokio::pin!(notified);
        tokio::select! {
            biased;
            notified = &mut notified => return notified,
            watched = watched => watched?,
        }
        notified.await
    }

    /// Returns the slot and order of `of`, if known. `of` is `own` or its direct predecessor.
    fn locate_entry(&self, own: AttemptId, of: AttemptId) -> Option<(KeySlot, u64)> {
        match self.state.lock().entries.get(&own)? {
            own_entry if own == of => Some((own_entry.slot, own_entry.order)),
            WaitingEntry { predecessor: Predecessor::Exact(ahead, slot), .. } => {
                Some((*slot, ahead.position))
            }
            _ => None,
        }
    }

    /// Returns `None` if the entry already differs from `seen`.
    fn register_waiter(
        &self,
        attempt: AttemptId,
        seen: ObservedEntry,
    ) -> Result<Option<(WaiterGuard<'_>, OwnedNotified)>, BackendError> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.duplicate());
        }

        let is_unchanged = match state.entries.get(&attempt) {
            Some(own) if seen.attempt == attempt => {
                own.mode == seen.mode && seen.version.is_none_or(|version| own.version == version)
            }
            Some(own) => own.predecessor.is(seen.attempt),
            None => false,
        };
        if !is_unchanged {
            return Ok(None);
        }

        let (registration, changed) = state.waiters.register(attempt);
        Ok(Some((WaiterGuard { head_waiters: self, registration }, changed)))
    }

    /// Records a version of this session's entry, if newer.
    fn on_version_seen(&self, attempt: AttemptId, version: u64) {
        self.update_state(|state, wake_list| {
            let Some(own) = state.entries.get_mut(&attempt) else { return };
            if version <= own.version {
                return;
            }

            own.version = version;
            // Force a listing to pick up the changed entry.
            if !own.predecessor.is_at_head() {
                own.predecessor = Predecessor::Unknown;
            }
            state.waiters.mark_changed(&attempt, wake_list);
        });
    }

    /// Records the deletion of `own` or of its predecessor.
    fn mark_deleted(&self, own: AttemptId, deleted: AttemptId) {
        self.update_state(|state, wake_list| {
            if own == deleted {
                state.remove(own);
            } else if let Some(waiter) = state.entries.get_mut(&own)
                && waiter.predecessor.is(deleted)
            {
                waiter.predecessor = Predecessor::Unknown;
            }

            // Wake the waiters even if this session withdrew the entry, because `forget` doesn't.
            state.waiters.mark_changed(&own, wake_list);
        });
    }

    /// Changes the state, then wakes the affected waiters.
    fn update_state(&self, change: impl FnOnce(&mut WaiterTable, &mut WakeList)) {
        let mut wake_list = WakeList::default();
        change(&mut self.state.lock(), &mut wake_list);
        wake_list.wake();
    }
}

/// A registered waiter.
struct WaiterGuard<'a> {
    head_waiters: &'a HeadWaiters,
    registration: Registration<AttemptId>,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.head_waiters.state.lock().waiters.unregister(&self.registration);
    }
}

impl PendingEnqueue<'_> {
    /// Records that the entry, the flag and the notification key exist at `revision`. `other` is
    /// another entry of the queue, if known.
    pub(crate) fn confirm(mut self, revision: i64, order: u64, is_alone: bool, other: Option<Contender>) {
        self.confirmed = true;
        let mut state = self.head_waiters.state.lock();
        if self.needs_key {
            // The key was written together with the entry, or later.
            state.key_revision = state.key_revision.max(revision);
        }

        let Some(own) = state.entries.get_mut(&self.attempt) else { return };
        let was_confirmed = own.is_confirmed();
        own.order = order;
        own.version = own.version.max(order);
        if was_confirmed || own.predecessor.is_at_head() {
            return;
        }

        own.predecessor = if is_alone {
            Predecessor::AtHead(Vec::new())
        } else if let Some(other) = other
            && !own.may_have_missed_notification
            && other.position < order
        {
            Predecessor::Approximate(other)
        } else {
            Predecessor::Unknown
        };
    }
}

impl Drop for PendingEnqueue<'_> {
    fn drop(&mut self) {
        if !self.confirmed {
            self.head_waiters.forget(self.attempt);
        }
    }
}
