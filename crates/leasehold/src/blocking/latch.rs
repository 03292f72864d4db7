//! The blocking count-down latch.

use std::time::Duration;

use super::macros;

macros::handle! {
    /// The blocking version of [`CountDownLatch`](crate::barrier::CountDownLatch).
    CountDownLatch of leasehold_core::barrier::CountDownLatch
}

impl CountDownLatch {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::method! {
        /// Returns the remaining count.
        count() => u32
    }

    macros::method! {
        /// Decrements the count and returns the remaining count.
        count_down() => u32
    }

    macros::method! {
        /// Waits until the count reaches zero.
        wait() => ()
    }

    macros::method! {
        /// Waits until the count reaches zero. Fails with `TimedOut` if `timeout` expires first.
        wait_for(timeout: Duration) => ()
    }

    macros::method! {
        /// Begins a new round; see
        /// [`CountDownLatch::reset`](crate::barrier::CountDownLatch::reset).
        reset() => bool
    }

    macros::method! {
        /// Deletes a latch that has reached zero; see
        /// [`CountDownLatch::delete`](crate::barrier::CountDownLatch::delete).
        delete() => bool
    }
}
