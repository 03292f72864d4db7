//! The bound on a coordinator's ungranted entries in the queue of a lock.
//!
//! An application may start a task per item. Thousands of entries would fill a ZooKeeper session,
//! and lengthen each listing of the queue. So an acquisition needs one of [`PLACES_PER_QUEUE`]
//! *places*, and further acquisitions wait in the process.
//!
//! # Implementation
//!
//! 1. **The acquisition's task owns its place.** It takes the place before its first entry, and
//!    keeps it across attempts. It drops the place at the grant, or after its last withdrawal.
//! 2. **A place grants nothing.** Only the rule grants, so a fault here cannot give two holders.
//! 3. **Places are taken in order**, from a fair semaphore. All waits run on the driver, so a free
//!    place never goes to a future that is not polled. A dropped wait leaves nothing behind.
//! 4. **The bound adds no deadlock.** A holder has no place. And each rule grants in queue order,
//!    so an entry behind the waiting entries would wait for them too.
//! 5. **A try needs no place**, because its entry never waits. Nor does an entry of a group or a
//!    double barrier.
//! 6. **A place is *blocked*** from the first wait of its entry for contenders, until the end of
//!    this attempt. A blocked place tells the local waiters that the lock is busy, which decides
//!    the result of their timeouts.
//! 7. **The first blocked place wakes the local waiters**, each at most once. A waiter subscribes
//!    before it reads the count, so it misses no such place.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Notify, Semaphore, SemaphorePermit};

/// The guide's page "Guarantees" states this number.
const PLACES_PER_QUEUE: usize = 128;

/// A coordinator's places in a queue.
pub(crate) struct QueuePlaces {
    free: Semaphore,
    blocked: AtomicUsize,
    first_blocked: Notify,
}

/// The right to have an ungranted entry in a queue, until dropped.
pub(super) struct QueuePlace {
    places: Arc<QueuePlaces>,
    is_blocked: bool,
}

impl QueuePlaces {
    pub(super) fn new() -> Self {
        Self {
            free: Semaphore::new(PLACES_PER_QUEUE),
            blocked: AtomicUsize::new(0),
            first_blocked: Notify::new(),
        }
    }

    /// Takes a free place. No place is free while a task waits for one.
    pub(super) fn try_take(self: &Arc<Self>) -> Option<QueuePlace> {
        let permit = self.free.try_acquire().ok()?;
        Some(self.place_for(permit))
    }

    /// Waits for a place, behind all earlier callers.
    pub(super) async fn take(self: &Arc<Self>) -> QueuePlace {
        let permit = self.free.acquire().await.expect("the semaphore is never closed");
        self.place_for(permit)
    }

    /// Waits until the entry of any place waits for contenders.
    pub(super) async fn wait_blocked(&self) {
        let first_blocked = self.first_blocked.notified();
        if self.blocked.load(Ordering::SeqCst) == 0 {
            first_blocked.await;
        }
    }

    fn place_for(self: &Arc<Self>, permit: SemaphorePermit<'_>) -> QueuePlace {
        // The place returns the permit itself. An owned permit would cost a further allocation.
        permit.forget();
        QueuePlace { places: self.clone(), is_blocked: false }
    }
}

impl QueuePlace {
    pub(super) fn mark_blocked(&mut self) {
        if self.is_blocked {
            return;
        }

        self.is_blocked = true;
        let earlier = self.places.blocked.fetch_add(1, Ordering::SeqCst);
        if earlier == 0 {
            self.places.first_blocked.notify_waiters();
        }
    }

    pub(super) fn mark_unblocked(&mut self) {
        if self.is_blocked {
            self.is_blocked = false;
            self.places.blocked.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

impl Drop for QueuePlace {
    fn drop(&mut self) {
        self.mark_unblocked();
        self.places.free.add_permits(1);
    }
}
