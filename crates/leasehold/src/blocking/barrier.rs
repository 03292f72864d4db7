//! The blocking barrier.

use std::time::Duration;

use super::twin;

twin::handle! {
    /// The blocking version of [`Barrier`](crate::barrier::Barrier).
    #[doc(alias = "DistributedBarrier")]
    Barrier of leasehold_core::barrier::Barrier
}

impl Barrier {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    twin::waits! {
        /// Sets the barrier, so that subsequent calls to `wait` block.
        set() => ()
    }

    twin::waits! {
        /// Lifts the barrier and wakes all waiters.
        lift() => ()
    }

    twin::waits! {
        /// Returns `true` if the barrier is set.
        is_set() => bool
    }

    twin::waits! {
        /// Waits until the barrier is lifted.
        wait() => ()
    }

    twin::waits! {
        /// Waits until the barrier is lifted. Fails with `TimedOut` if `timeout` expires first.
        wait_for(timeout: Duration) => ()
    }

    twin::waits! {
        /// Deletes a lifted barrier; see [`Barrier::delete`](crate::barrier::Barrier::delete).
        delete() => bool
    }
}
