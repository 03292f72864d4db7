//! The blocking mutex.

use std::time::Duration;

use leasehold_core::Held;
use leasehold_core::cohort::CohortConfig;

use super::{CohortMutex, macros};

macros::handle! {
    /// The blocking version of [`Mutex`](crate::Mutex): a FIFO lock for threads and processes.
    #[doc(alias = "InterProcessMutex")]
    Mutex
}

macros::guard! {
    /// A guard that holds a [`Mutex`].
    MutexGuard, Held
}

impl Mutex {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Sets the minimum hold time; see [`Mutex::min_hold`](crate::Mutex::min_hold).
    #[must_use]
    pub fn min_hold(self, time: Duration) -> Self {
        self.inner.min_hold(time).into()
    }

    /// Sets the maximum hold time; see [`Mutex::max_hold`](crate::Mutex::max_hold).
    #[must_use]
    pub fn max_hold(self, time: Duration) -> Self {
        self.inner.max_hold(time).into()
    }

    /// Creates a cohort for this process's threads; see [`Mutex::cohort`](crate::Mutex::cohort).
    pub fn cohort(&self, cohort: CohortConfig) -> CohortMutex {
        self.inner.cohort(cohort).into()
    }

    macros::with! {
        /// Acquires the lock, runs `work`, and releases the lock.
        with by lock, Held
    }

    macros::method! {
        /// Acquires the lock, waiting as long as necessary.
        lock() -> MutexGuard
    }

    macros::method! {
        /// Acquires the lock. Fails with `Busy` if there is a holder or waiter.
        try_lock() -> MutexGuard
    }

    macros::method! {
        /// Acquires the lock. Fails with `Busy` if the lock is still busy after `timeout`.
        try_lock_for(timeout: Duration) -> MutexGuard
    }
}
