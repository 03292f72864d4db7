//! The blocking twin of the cohort.

use std::time::Duration;

use leasehold_core::{Held, ReleaseError, Stats};

use super::twin;

twin::handle! {
    /// The blocking twin of [`CohortMutex`](crate::CohortMutex): the threads of a process pass a mutex on among themselves.
    CohortMutex
}

twin::guard! {
    /// A held [`CohortMutex`].
    CohortMutexGuard, Held, ReleaseError
}

impl CohortMutex {
    /// The name, as it was given.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// What became of the calls to it; see [`CohortMutex::stats`](crate::CohortMutex::stats).
    pub fn stats(&self) -> Stats {
        self.inner.stats()
    }

    twin::with! {
        /// Locks, runs `work`, and releases.
        with by lock, Held
    }

    twin::waits! {
        /// Locks, waiting as long as it takes.
        lock() -> CohortMutexGuard
    }

    twin::waits! {
        /// Locks if nobody holds or waits, in the cohort or elsewhere; `Ok(None)` if somebody does.
        try_lock() -> Option<CohortMutexGuard>
    }

    twin::waits! {
        /// Locks, waiting at most `timeout` in all; `Ok(None)` if others had the lock for that long.
        try_lock_for(timeout: Duration) -> Option<CohortMutexGuard>
    }
}
