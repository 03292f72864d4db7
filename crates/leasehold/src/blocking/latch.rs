//! The blocking count-down latch.

use std::time::Duration;

use super::twin;

twin::handle! {
    /// The blocking version of [`CountDownLatch`](crate::barrier::CountDownLatch).
    CountDownLatch of leasehold_core::barrier::CountDownLatch
}

impl CountDownLatch {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    twin::waits! {
        /// Returns the remaining count.
        count() => u32
    }

    twin::waits! {
        /// Decrements the count and returns the remaining count.
        count_down() => u32
    }

    twin::waits! {
        /// Waits until the count reaches zero.
        wait() => ()
    }

    twin::waits! {
        /// Waits until the count reaches zero. Fails with `TimedOut` if `timeout` expires first.
        wait_for(timeout: Duration) => ()
    }

    twin::waits! {
        /// Begins a new round; see
        /// [`CountDownLatch::reset`](crate::barrier::CountDownLatch::reset).
        reset() => bool
    }

    twin::waits! {
        /// Deletes a latch that has reached zero; see
        /// [`CountDownLatch::delete`](crate::barrier::CountDownLatch::delete).
        delete() => bool
    }
}
