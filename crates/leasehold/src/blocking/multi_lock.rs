//! The blocking multi-lock.

use std::time::Duration;

use leasehold_core::composite::CompositeHeld;

use super::{Mutex, twin};

twin::handle! {
    /// The blocking version of [`MultiLock`](crate::composite::MultiLock), which acquires all of
    /// its mutexes or none.
    #[derive(Default)]
    #[must_use = "a multi-lock does nothing until it is locked"]
    MultiLock of leasehold_core::composite::MultiLock
}

twin::guard! {
    /// A held [`MultiLock`] or [`QuorumLock`](super::QuorumLock).
    CompositeGuard of leasehold_core::composite::CompositeGuard, CompositeHeld
}

impl MultiLock {
    /// Creates a multi-lock without members.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a member. See [`MultiLock`](crate::composite::MultiLock#labels) for the meaning of the
    /// label.
    pub fn member(self, label: impl AsRef<str>, mutex: Mutex) -> Self {
        self.inner.member(label, mutex.as_async().clone()).into()
    }

    twin::with! {
        /// Acquires all members, runs `work`, and releases them.
        with by lock, CompositeHeld
    }

    twin::waits! {
        /// Acquires all members, waiting without a timeout.
        lock() -> CompositeGuard
    }

    twin::waits! {
        /// Acquires all members. Fails with `Busy` if any member has a holder or waiter.
        try_lock() -> CompositeGuard
    }

    twin::waits! {
        /// Acquires all members. Fails with `Busy` if any member is still busy after `timeout`.
        try_lock_for(timeout: Duration) -> CompositeGuard
    }
}
