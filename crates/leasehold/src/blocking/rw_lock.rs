//! The blocking read/write lock.

use std::time::Duration;

use leasehold_core::{Error, Held};

use super::twin;
use super::wait::wait;

twin::handle! {
    /// The blocking version of [`RwLock`](crate::RwLock).
    RwLock
}

twin::guard! {
    /// A [`RwLock`] held for reading.
    RwLockReadGuard, Held
}

twin::guard! {
    /// A [`RwLock`] held for writing.
    RwLockWriteGuard, Held
}

impl RwLock {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    twin::with! {
        /// Locks for reading, runs `work`, and releases.
        with_read by read, Held
    }

    twin::with! {
        /// Locks for writing, runs `work`, and releases.
        with_write by write, Held
    }

    twin::waits! {
        /// Locks for reading, waiting without a timeout.
        read() -> RwLockReadGuard
    }

    twin::waits! {
        /// Locks for reading. Fails with `Busy` instead of waiting.
        try_read() -> RwLockReadGuard
    }

    twin::waits! {
        /// Locks for reading. Fails with `Busy` if a writer is still ahead after `timeout`.
        try_read_for(timeout: Duration) -> RwLockReadGuard
    }

    twin::waits! {
        /// Locks for writing, waiting without a timeout.
        write() -> RwLockWriteGuard
    }

    twin::waits! {
        /// Locks for writing. Fails with `Busy` instead of waiting.
        try_write() -> RwLockWriteGuard
    }

    twin::waits! {
        /// Locks for writing. Fails with `Busy` if the lock is still busy after `timeout`.
        try_write_for(timeout: Duration) -> RwLockWriteGuard
    }
}

impl RwLockWriteGuard {
    /// Converts the write lock to a read lock; see
    /// [`RwLockWriteGuard::downgrade`](crate::RwLockWriteGuard::downgrade).
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics). The lock is then released.
    #[track_caller]
    pub fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        wait(self.inner.downgrade()).map(From::from)
    }
}
