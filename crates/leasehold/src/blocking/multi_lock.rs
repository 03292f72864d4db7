//! The blocking multi-lock.

use std::time::Duration;

use leasehold_core::composite::CompositeHeld;

use super::{Mutex, macros};

macros::handle! {
    /// The blocking version of [`MultiLock`](crate::composite::MultiLock), which acquires all of
    /// its mutexes or none.
    #[derive(Default)]
    #[must_use = "a multi-lock does nothing until it is locked"]
    #[doc(alias = "InterProcessMultiLock")]
    MultiLock of leasehold_core::composite::MultiLock
}

macros::guard! {
    /// A guard that holds a [`MultiLock`] or [`QuorumLock`](super::QuorumLock).
    CompositeGuard of leasehold_core::composite::CompositeGuard, CompositeHeld
}

impl MultiLock {
    /// Creates an empty multi-lock.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds `mutex` as a member of this lock. See [`MultiLock`](crate::composite::MultiLock#labels)
    /// for the meaning of the label.
    pub fn member(self, label: impl AsRef<str>, mutex: Mutex) -> Self {
        self.inner.member(label, mutex.as_async().clone()).into()
    }

    macros::with! {
        /// Acquires all of the mutexes, runs `work`, and then releases the mutexes.
        with by lock, CompositeHeld
    }

    macros::method! {
        /// Acquires all of the mutexes, waiting as long as necessary.
        lock() -> CompositeGuard
    }

    macros::method! {
        /// Acquires all of the mutexes. Fails with `Busy` if any of them has a holder or waiter.
        try_lock() -> CompositeGuard
    }

    macros::method! {
        /// Acquires all of the mutexes. Fails with `Busy` if any of them is still busy after
        /// `timeout`.
        try_lock_for(timeout: Duration) -> CompositeGuard
    }
}
