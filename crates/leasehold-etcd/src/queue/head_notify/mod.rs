//! Waiting in a long queue for one's turn alone.
//!
//! A copy of a queue hears of everything that happens in it. Where many sessions wait, each handoff then costs the service two events a
//! session, of which one concerns somebody. So beyond [`EtcdConfig::copies_up_to`](crate::EtcdConfig) entries for each of its own a session does
//! not copy the queue, and gives up a copy that it has. It has one key there, is told by it of its turn, and watches nothing else.
//!
//! **What it gives.** Side by side on a machine with two cores, the lock changes hands 1.4 times as often among 8 sessions as with copies alone, 3.4 times
//! among 32, and 11 times among 128. Measured on 2026-12-23 by `leasehold-bench run etcd`, the copies with `copies_up_to(1_000_000)`.
//!
//! # Implementation
//!
//! **Keys.** `<path>!turn-<nonce>` is a session's, by the nonce of its attempts. Whoever leaves the queue's head puts there, in the transaction
//! that removes his entry, whose turn it is and who comes behind ([`HeadNotification`](crate::queue::head_notify::notification::HeadNotification)). `<path>!near` is the *mark*: it is there as long as somebody may wait so,
//! and whoever leaves a queue without it need tell nobody ([`crate::queue::delete_entry`]). Both are attached to leases.
//!
//! **What makes a turn true.** It says that at its revision the entry exists and nobody is ahead of it: the transaction compared its create revision,
//! whoever sent it was at the head, which he left by the same transaction, and nobody was between the two, as a listing had
//! shown, later than which nobody can come between. What was true once stays so as long as the entry does. So a turn is as good as
//! a look at the whole queue; that the entry is removed later is told to its owner as it is to any.
//!
//! **Who wakes whom.** A waiter knows of somebody who was ahead of it, and is woken by its turn. Whoever leaves the queue in another way
//! (dead, removed by others, or giving up just when his turn comes) tells nobody. So a waiter that hears nothing for [`NOTIFICATION_TIMEOUT`] looks who is
//! [next ahead](Predecessor::Exact), and if it hears nothing for as long again, watches that entry by itself; its own likewise. When the one ahead is gone, it
//! looks who is ahead now ([`Predecessor::Unknown`]). A turn that comes when its entry has
//! left is passed on. When the watch over the session's key was broken, turns may have been missed, and all look again.
//!
//! **Order.** A turn may come before the answer to the enqueue. The attempt is known here before that is sent, and [`Predecessor::AtHead`] is never taken back. The watch
//! may open later than the entry is made: all that was missed shows in the look that follows the opening.
//!
//! **At each await.** [`HeadWaiters::visit_contenders`] and [`HeadWaiters::changed`] leave nothing behind; their registrations fall with them. The task that follows the key ends
//! with the session, or some seconds after the last entry has gone ([`notification_key`]). `running` and its beginning and end change under the lock.

mod entries;
pub(crate) mod notification;
mod notification_key;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::replica::{Registration, WakeList};
use leasehold_core::sync::Mutex;
use leasehold_core::{AttemptId, BackendError, Contender, Contenders, Mode, VisitContenders};
use tokio::sync::futures::OwnedNotified;
use tokio::time::sleep;

use self::entries::{Predecessor, WaiterTable, WaitingEntry};
use self::notification::EntryRef;
use crate::connection::listing;
use crate::queue::entry_watch;
use crate::queue::key_pool::KeySlot;
use crate::queue::keys::{self, Layout};
use crate::queue::replica_source::ReplicaContext;

const READ_QUEUE: &str = "look at a queue";

/// How long a waiter relies on being told.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_millis(500);

/// How long it is believed that a waiter is still told by whoever was seen to leave.
const NOTIFICATION_GRACE: Duration = Duration::from_millis(10);

/// One queue as those of a session see it who wait for their turn alone.
pub(crate) struct HeadWaiters {
    replica_context: ReplicaContext,
    layout: Layout,
    /// One for each handle of the queue.
    handles: Arc<()>,
    /// Whether the queue was long when an entry was made.
    is_long: AtomicBool,
    /// How many keys are no entries, as far as is known.
    foreign_keys: AtomicUsize,
    /// Whether somebody may wait in it for his turn alone.
    is_flagged: AtomicBool,
    /// Whether the latest removal that told the next one has failed.
    delete_failed: AtomicBool,
    state: Mutex<WaiterTable>,
    /// Held by whoever lists, so that those who wait for the same need not.
    listing_lock: tokio::sync::Mutex<()>,
}

/// What somebody saw of an entry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObservedEntry {
    pub(crate) attempt: AttemptId,
    pub(crate) mode: Mode,
    pub(crate) version: Option<u64>,
}

/// What a queue's head knows when it leaves.
pub(crate) enum QueuePosition {
    /// The entry is not one that waited for its turn.
    Untracked,
    /// It still waits.
    Waiting,
    /// It is at the head, and these come behind.
    Head(Vec<EntryRef>),
}

/// An enqueue that is under way; dropped before it has an outcome, it is forgotten.
pub(crate) struct PendingEnqueue<'a> {
    head_waiters: &'a Arc<HeadWaiters>,
    attempt: AttemptId,
    confirmed: bool,
    /// The session's key has to be created.
    pub(crate) needs_key: bool,
}

impl HeadWaiters {
    pub(crate) fn new(replica_context: ReplicaContext, layout: Layout) -> Self {
        Self {
            replica_context,
            layout,
            handles: Arc::default(),
            is_long: AtomicBool::new(false),
            foreign_keys: AtomicUsize::new(0),
            is_flagged: AtomicBool::new(false),
            delete_failed: AtomicBool::new(false),
            state: Mutex::default(),
            listing_lock: tokio::sync::Mutex::default(),
        }
    }

    /// To be held by a handle of the queue.
    pub(crate) fn handle(&self) -> Arc<()> {
        self.handles.clone()
    }

    pub(crate) fn handle_count(&self) -> usize {
        Arc::strong_count(&self.handles) - 1
    }

    /// Whether whoever enters now waits for his turn alone.
    pub(crate) fn is_long(&self) -> bool {
        self.is_long.load(Ordering::Relaxed)
    }

    pub(crate) fn set_long(&self, is_long: bool) {
        self.is_long.store(is_long, Ordering::Relaxed);
    }

    /// Whether a queue of so many keys, a new entry's among them, is long, if so many entries may be copied.
    pub(crate) fn exceeds_replica_limit(&self, keys: usize, replica_limit: usize) -> bool {
        // Strangers may have gone since they were counted.
        let most = keys.saturating_sub(1);
        let foreign_keys = self.foreign_keys.fetch_min(most, Ordering::Relaxed).min(most);
        let limit = if self.is_long() { replica_limit / 2 } else { replica_limit };
        keys - foreign_keys > limit
    }

    /// So many of the queue's keys are no entries.
    pub(crate) fn set_foreign_keys(&self, keys: usize) {
        self.foreign_keys.store(keys, Ordering::Relaxed);
    }

    pub(crate) fn set_delete_failed(&self) {
        self.delete_failed.store(true, Ordering::Relaxed);
    }

    /// Answers it once.
    pub(crate) fn take_delete_failed(&self) -> bool {
        self.delete_failed.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_flagged(&self) -> bool {
        self.is_flagged.load(Ordering::Relaxed)
    }

    pub(crate) fn set_flagged(&self, is_flagged: bool) {
        self.is_flagged.store(is_flagged, Ordering::Relaxed);
    }

    /// An entry that will wait for its turn is about to be made.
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
        if !state.running {
            (state.running, state.failure) = (true, None);
            tokio::spawn(self.clone().run(self.layout.notification_key(attempt.session_nonce())));
        }
        PendingEnqueue { head_waiters: self, attempt, confirmed: false, needs_key: state.key_revision == 0 }
    }

    /// The entry was withdrawn, or never made. Who asked knows; anybody else who waits for its end is told by the watch over it.
    pub(crate) fn forget(&self, attempt: AttemptId) {
        self.state.lock().remove(attempt);
    }

    /// The entry has another version, by this session's own doing.
    pub(crate) fn on_entry_updated(&self, attempt: AttemptId, version: u64, mode: Mode) {
        self.update_state(|state, wake_list| {
            if let Some(own) = state.entries.get_mut(&attempt) {
                (own.version, own.mode) = (own.version.max(version), mode);
                state.waiters.mark_changed(&attempt, wake_list);
            }
        });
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

    /// Shows an entry of this session, and the one next ahead of it.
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
                // A server that was restored has an older revision, and yet shows all there is.
                let revision = keys::revision(listing.revision).unwrap_or_default().max(known);
                let entries = self.layout.entries(&listing);
                self.update_state(|state, wake_list| state.apply_listing(revision, &entries, wake_list));
            }
        }
    }

    /// `None` if it is to be looked up.
    fn cached_contenders(&self, attempt: AttemptId) -> Result<Option<Contenders>, BackendError> {
        let state = self.state.lock();
        let mut view = Contenders::default();
        if let Some(own) = state.entries.get(&attempt) {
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
        }
        Ok(Some(view))
    }

    /// Resolves once an entry of this session, or the one ahead of it, is no longer as it was seen.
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
            entry_watch::wait_deleted(&self.replica_context, &key, order, |version| {
                self.on_version_seen(seen.attempt, version)
            })
            .await?;
            // Whoever left the head has told of it in the same transaction; that this comes first means nothing.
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

    /// Where that entry is, the own one or the one next ahead of it, and its order; `None` if that is not known.
    fn locate_entry(&self, own: AttemptId, of: AttemptId) -> Option<(KeySlot, u64)> {
        match self.state.lock().entries.get(&own)? {
            own_entry if own == of => Some((own_entry.slot, own_entry.order)),
            WaitingEntry { predecessor: Predecessor::Exact(ahead, slot), .. } => {
                Some((*slot, ahead.position))
            }
            _ => None,
        }
    }

    /// `None` if it is not as that any more.
    fn register_waiter(
        &self,
        attempt: AttemptId,
        seen: ObservedEntry,
    ) -> Result<Option<(WaiterGuard<'_>, OwnedNotified)>, BackendError> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.duplicate());
        }
        let is_as_seen = state.entries.get(&attempt).is_some_and(|own| {
            if seen.attempt == attempt {
                own.mode == seen.mode && seen.version.is_none_or(|version| own.version == version)
            } else {
                own.predecessor.is(seen.attempt)
            }
        });
        Ok(is_as_seen.then(|| {
            let (registration, changed) = state.waiters.register(attempt);
            (WaiterGuard { head_waiters: self, registration }, changed)
        }))
    }

    /// An own entry has a version that may be a newer one.
    fn on_version_seen(&self, attempt: AttemptId, version: u64) {
        self.update_state(|state, wake_list| {
            let Some(own) = state.entries.get_mut(&attempt).filter(|own| own.version < version) else {
                return;
            };
            own.version = version;
            // What it has become is to be looked up.
            if !matches!(own.predecessor, Predecessor::AtHead(_)) {
                own.predecessor = Predecessor::Unknown;
            }
            state.waiters.mark_changed(&attempt, wake_list);
        });
    }

    /// An entry is gone, an own one or the one ahead of it.
    fn mark_deleted(&self, own: AttemptId, deleted: AttemptId) {
        self.update_state(|state, wake_list| {
            if own == deleted {
                state.remove(own);
            } else if let Some(waiter) = state.entries.get_mut(&own)
                && waiter.predecessor.is(deleted)
            {
                waiter.predecessor = Predecessor::Unknown;
            }
            // Also if the entry had been withdrawn here, of which nobody was told.
            state.waiters.mark_changed(&own, wake_list);
        });
    }

    /// Changes the state, then wakes those whom it concerns.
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
    /// The entry exists, at the end of a queue of which another entry may be known, and so does what is beside it, as of a revision.
    pub(crate) fn confirm(mut self, revision: i64, order: u64, is_alone: bool, other: Option<Contender>) {
        self.confirmed = true;
        let mut state = self.head_waiters.state.lock();
        if self.needs_key {
            // It was put with the entry, or after it.
            state.key_revision = state.key_revision.max(revision);
        }
        let Some(own) = state.entries.get_mut(&self.attempt) else { return };
        let is_new = own.order == 0;
        (own.order, own.version) = (order, own.version.max(order));
        own.predecessor = match (std::mem::replace(&mut own.predecessor, Predecessor::Unknown), other) {
            (known, _) if !is_new || matches!(known, Predecessor::AtHead(_)) => known,
            _ if is_alone => Predecessor::AtHead(Vec::new()),
            (_, Some(other)) if !own.may_have_missed_notification && other.position < order => {
                Predecessor::Approximate(other)
            }
            _ => Predecessor::Unknown,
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
