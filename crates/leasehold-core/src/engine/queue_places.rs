//! The bound on a coordinator's ungranted entries in the queue of a lock.
//!
//! An application may start a task per item. Thousands of entries would fill a ZooKeeper session,
//! and lengthen each listing of the queue. So an acquisition needs one of [`PLACES_PER_QUEUE`]
//! *places*, and further acquisitions wait in the process. Readers can also take
//! [extra places](super::entry_budget), which are accounted for separately.
//!
//! # Implementation
//!
//! 1. **The acquisition's task owns its place.** It takes the place before its first entry, and
//!    keeps it across attempts. It drops the place at the grant, or after its last withdrawal.
//! 2. **A place grants nothing.** Only the rule grants, so a fault here cannot give two holders.
//! 3. **A dropped place goes to the oldest local waiter**, through the channel of its [`Ticket`].
//!    All waits run on the driver, so the waiter is polled. A dropped ticket leaves the waiters,
//!    and drops a place in its channel. Nothing is sent or woken under the lock.
//! 4. **The bound adds no deadlock.** A holder has no place. And each rule grants in queue order,
//!    so an entry behind the waiting entries would wait for them too.
//! 5. **A try needs no place**, because its entry never waits. Nor does an entry of a group or a
//!    double barrier.
//! 6. **A place is *blocked*** from the first wait of its entry for contenders, until the end of
//!    this attempt. A blocked place tells the local waiters that the lock is busy, which decides
//!    the result of their timeouts.
//! 7. **The first blocked place wakes the local waiters**, each at most once. A waiter subscribes
//!    before it reads the count, so it misses no such place.
//! 8. **Strict order would starve callers with timeouts.** In a lasting backlog, the oldest waiter
//!    has the least time left. So each entry would be withdrawn before it reaches the head of the
//!    queue, and the process would get no grant at all. A place is *wasted* if the oldest waiter
//!    gets it, and then ends without a grant. Once a backlog has wasted [`PLACES_PER_QUEUE`]
//!    places, each further wasted place goes to the *newest* waiter.
//! 9. **The oldest waiter does not starve either**, because the newest waiter always passes its
//!    place on in order. The count starts afresh when the backlog ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{Notify, oneshot};

use crate::util::sync::Mutex;

/// The guide's page "Guarantees" states this number.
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

/// The right to have an ungranted entry in a queue, until dropped.
pub(crate) struct QueuePlace {
    places: Arc<QueuePlaces>,
    is_blocked: bool,
    is_wasted_if_dropped: bool,
}

/// A local waiter, until dropped.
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

    /// Waits until the entry of any place waits for contenders.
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

        // If the waiter has just left, the place is dropped, and so passed on again.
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
