//! Backpressure for locks: a limit on how many ungranted entries a coordinator has in each queue.
//!
//! An application may spawn one task per item, but thousands of entries would fill up a ZooKeeper
//! session and make every listing of the queue longer. Each acquisition therefore needs one of
//! [`PLACES_PER_QUEUE`] *places*, and the rest wait inside the process. Readers can also take
//! [extra places](super::entry_budget), which are accounted for separately.
//!
//! # Implementation
//!
//! 1. **The acquisition's task owns its place.** It takes the place before creating its first
//!    entry, keeps it across attempts, and drops it when the lock is granted or after its last
//!    withdrawal.
//! 2. **A place grants nothing.** Only the rule does, so a bug here can't produce two holders.
//! 3. **A dropped place goes to the oldest local waiter**, through the channel in its [`Ticket`].
//!    All waiters run on the driver, which ensures that they are polled. Dropping a ticket removes
//!    the waiter and drops any place in its channel. Nothing is sent or woken under the lock.
//! 4. **The limit can't introduce a deadlock.** Holders don't occupy a place, and since every rule
//!    grants in queue order, a local waiter would have to wait for the queued entries anyway.
//! 5. **A non-blocking attempt doesn't need a place**, because its entry never waits. Entries in
//!    groups and double barriers don't need one either.
//! 6. **A place is *blocked*** from when its entry first waits for contenders until that attempt
//!    ends. A blocked place tells the local waiters that the lock is busy, which determines what
//!    they return if they time out.
//! 7. **The first blocked place wakes the local waiters**, each at most once. A waiter can't miss
//!    it, because it subscribes before reading the count.
//! 8. **Strict ordering would starve callers with timeouts.** In a sustained backlog, the oldest
//!    waiter has the least time left, so every entry would be withdrawn before reaching the head of
//!    the queue and the process would never get the lock. A place is *wasted* if it goes to the
//!    oldest waiter and that waiter finishes without a grant. Once a backlog has wasted
//!    [`PLACES_PER_QUEUE`] places, any more wasted places go to the *newest* waiter.
//! 9. **The oldest waiter doesn't starve either**, because the newest waiter always passes its
//!    place on in order. The count is reset when the backlog clears.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{Notify, oneshot};

use crate::util::sync::Mutex;

/// This number is documented on the guide's "Scaling" page.
const PLACES_PER_QUEUE: usize = 128;

/// A coordinator's places in a queue.
#[derive(Default)]
pub(crate) struct QueuePlaces {
    state: Mutex<State>,
    first_blocked: Notify,
}

#[derive(Default)]
struct State {
    taken: usize,
    blocked: usize,
    /// The places that the current backlog has wasted.
    wasted: usize,
    /// The local waiters by their numbers, oldest first. Empty unless all places are taken.
    waiters: BTreeMap<u64, oneshot::Sender<QueuePlace>>,
    next_number: u64,
}

/// A permit to have one ungranted entry in a queue, which is given up on drop.
pub(crate) struct QueuePlace {
    places: Arc<QueuePlaces>,
    is_blocked: bool,
    is_wasted_if_dropped: bool,
}

/// A local waiter's position in line, which is given up on drop.
pub(crate) struct Ticket {
    places: Arc<QueuePlaces>,
    number: u64,
    place: oneshot::Receiver<QueuePlace>,
}

/// The answer to a request for a place.
pub(crate) enum Admission {
    Placed(QueuePlace),
    Waiting(Ticket),
}

impl QueuePlaces {
    /// Takes a free place, or joins the local waiters.
    pub(crate) fn request(self: &Arc<Self>) -> Admission {
        let places = self.clone();
        let mut state = self.state.lock();
        if state.taken < PLACES_PER_QUEUE {
            state.taken += 1;
            return Admission::Placed(QueuePlace { places, is_blocked: false, is_wasted_if_dropped: false });
        }

        let (sender, place) = oneshot::channel();
        let number = state.next_number;
        state.next_number += 1;
        state.waiters.insert(number, sender);
        Admission::Waiting(Ticket { places, number, place })
    }

    /// Waits until any of the places is blocked by other contenders.
    pub(crate) async fn wait_blocked(&self) {
        let first_blocked = self.first_blocked.notified();
        let blocked = self.state.lock().blocked;
        if blocked == 0 {
            first_blocked.await;
        }
    }

    /// Gives a dropped place to a local waiter, or frees it.
    fn pass_on(self: &Arc<Self>, is_wasted: bool) {
        let mut state = self.state.lock();
        state.wasted = state.wasted.saturating_add(usize::from(is_wasted));

        let is_in_order = !is_wasted || state.wasted <= PLACES_PER_QUEUE;
        let next = if is_in_order { state.waiters.pop_first() } else { state.waiters.pop_last() };
        let Some((_, waiter)) = next else {
            state.taken -= 1;
            state.wasted = 0;
            return;
        };
        drop(state);

        // If the waiter has just left, the place is dropped, which passes it on again.
        let place = QueuePlace { places: self.clone(), is_blocked: false, is_wasted_if_dropped: is_in_order };
        let _ = waiter.send(place);
    }
}

impl QueuePlace {
    pub(crate) fn mark_blocked(&mut self) {
        if self.is_blocked {
            return;
        }
        self.is_blocked = true;

        let mut state = self.places.state.lock();
        state.blocked += 1;
        let is_first = state.blocked == 1;
        drop(state);

        if is_first {
            self.places.first_blocked.notify_waiters();
        }
    }

    pub(crate) fn mark_unblocked(&mut self) {
        if self.is_blocked {
            self.is_blocked = false;
            self.places.state.lock().blocked -= 1;
        }
    }

    pub(crate) fn free_after_use(mut self) {
        self.is_wasted_if_dropped = false;
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        self.mark_unblocked();
        self.places.pass_on(self.is_wasted_if_dropped);
    }
}

impl Ticket {
    /// Waits for the place. Dropping the future keeps the waiter's position.
    pub(crate) async fn wait_for_place(&mut self) -> QueuePlace {
        (&mut self.place).await.expect("a sender is used, or dropped with its ticket")
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // Dropping the sender wakes a task, so the lock is released first.
        let _sender = self.places.state.lock().waiters.remove(&self.number);
    }
}
