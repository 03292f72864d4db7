//! The blocking read/write lock.

use std::time::Duration;

use leasehold_core::{Error, Held};

use super::macros;
use super::wait::wait;

macros::handle! {
    /// The blocking version of [`RwLock`](crate::RwLock).
    #[doc(alias = "InterProcessReadWriteLock")]
    RwLock
}

macros::guard! {
    /// A guard that holds an [`RwLock`] for reading.
    RwLockReadGuard, Held
}

macros::guard! {
    /// A guard that holds an [`RwLock`] for writing.
    RwLockWriteGuard, Held
}

impl RwLock {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    macros::with! {
        /// Acquires a read lock, runs `work` and releases the lock.
        with_read by read, Held
    }

    macros::with! {
        /// Acquires the write lock, runs `work` and releases the lock.
        with_write by write, Held
    }

    macros::method! {
        /// Locks for reading, waiting as long as necessary.
        read() -> RwLockReadGuard
    }

    macros::method! {
        /// Locks for reading. Fails with `Busy` instead of waiting.
        try_read() -> RwLockReadGuard
    }

    macros::method! {
        /// Locks for reading. Fails with `Busy` if a writer is still ahead in the queue after
        /// `timeout`.
        try_read_for(timeout: Duration) -> RwLockReadGuard
    }

    macros::method! {
        /// Locks for writing, waiting as long as necessary.
        write() -> RwLockWriteGuard
    }

    macros::method! {
        /// Locks for writing. Fails with `Busy` instead of waiting.
        try_write() -> RwLockWriteGuard
    }

    macros::method! {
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
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). The panic
    /// causes the lock to be released.
    #[track_caller]
    pub fn downgrade(self) -> Result<RwLockReadGuard, Error> {
        wait(self.inner.downgrade()).map(From::from)
    }
}
