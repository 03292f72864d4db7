//! The blocking cohort.

use std::time::Duration;

use leasehold_core::Held;

use super::macros;

macros::handle! {
    /// The blocking version of [`CohortMutex`](crate::cohort::CohortMutex): a mutex that threads
    /// hand to each other without contacting the service.
    CohortMutex of leasehold_core::cohort::CohortMutex
}

macros::guard! {
    /// A guard that holds a [`CohortMutex`].
    CohortMutexGuard of leasehold_core::cohort::CohortMutexGuard, Held
}

impl CohortMutex {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::with! {
        /// Acquires the lock, runs `work`, and releases the lock.
        with by lock, Held
    }

    macros::method! {
        /// Acquires the lock, waiting as long as necessary.
        lock() -> CohortMutexGuard
    }

    macros::method! {
        /// Acquires the lock. Fails with `Busy` if any process is holding it or waiting for it.
        try_lock() -> CohortMutexGuard
    }

    macros::method! {
        /// Acquires the lock. Fails with `Busy` if the lock is still busy after `timeout`.
        try_lock_for(timeout: Duration) -> CohortMutexGuard
    }
}
