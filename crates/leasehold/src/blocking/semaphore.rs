//! The blocking semaphore.

use std::time::Duration;

use leasehold_core::Held;

use super::macros;

macros::handle! {
    /// The blocking version of [`Semaphore`](crate::Semaphore).
    #[doc(alias = "InterProcessSemaphoreV2")]
    Semaphore
}

macros::guard! {
    /// A guard that holds one or more permits from a [`Semaphore`].
    SemaphorePermit, Held
}

impl SemaphorePermit {
    /// Returns the number of permits held.
    pub fn count(&self) -> u32 {
        self.inner.count()
    }
}

impl Semaphore {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Returns the total number of permits.
    pub fn limit(&self) -> u32 {
        self.inner.limit()
    }

    macros::with! {
        /// Runs `work` while holding a permit, then releases the permit.
        with by acquire, Held
    }

    macros::method! {
        /// Acquires a permit, waiting as long as necessary.
        acquire() -> SemaphorePermit
    }

    macros::method! {
        /// Acquires `count` permits, waiting as long as necessary.
        acquire_many(count: u32) -> SemaphorePermit
    }

    macros::method! {
        /// Acquires a permit. Fails with `Busy` if none is free or there is a waiter.
        try_acquire() -> SemaphorePermit
    }

    macros::method! {
        /// Acquires `count` permits. Fails with `Busy` if too few are free or there is a waiter.
        try_acquire_many(count: u32) -> SemaphorePermit
    }

    macros::method! {
        /// Acquires a permit. Fails with `Busy` if none is available within `timeout`.
        try_acquire_for(timeout: Duration) -> SemaphorePermit
    }

    macros::method! {
        /// Acquires `count` permits. Fails with `Busy` if they are not available within `timeout`.
        try_acquire_many_for(count: u32, timeout: Duration) -> SemaphorePermit
    }
}
