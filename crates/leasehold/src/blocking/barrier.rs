//! The blocking barrier.

use std::time::Duration;

use super::macros;

macros::handle! {
    /// The blocking version of [`Barrier`](crate::barrier::Barrier).
    #[doc(alias = "DistributedBarrier")]
    Barrier of leasehold_core::barrier::Barrier
}

impl Barrier {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::method! {
        /// Sets the barrier, so that subsequent calls to `wait` block.
        set() => ()
    }

    macros::method! {
        /// Lifts the barrier and wakes all waiters.
        lift() => ()
    }

    macros::method! {
        /// Returns `true` if the barrier is set.
        is_set() => bool
    }

    macros::method! {
        /// Waits until the barrier is lifted.
        wait() => ()
    }

    macros::method! {
        /// Waits until the barrier is lifted. Fails with `TimedOut` if `timeout` expires first.
        wait_for(timeout: Duration) => ()
    }

    macros::method! {
        /// Deletes a lifted barrier; see [`Barrier::delete`](crate::barrier::Barrier::delete).
        delete() => bool
    }
}
