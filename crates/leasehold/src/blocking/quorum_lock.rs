//! The blocking quorum lock.

use std::time::Duration;

use leasehold_core::Error;
use leasehold_core::backend::Capabilities;
use leasehold_core::composite::CompositeHeld;

use super::{CompositeGuard, Coordinator, macros};

macros::handle! {
    /// The blocking version of [`QuorumLock`](crate::composite::QuorumLock): a lock on a majority
    /// of independent services.
    QuorumLock of leasehold_core::composite::QuorumLock
}

impl QuorumLock {
    /// Creates a lock called `name` from the given members and their labels; see
    /// [`QuorumLock`](crate::composite::QuorumLock#the-members).
    ///
    /// # Errors
    /// Same as [`QuorumLock::new`](crate::composite::QuorumLock::new).
    pub fn new<L: AsRef<str>>(
        members: impl IntoIterator<Item = (L, Coordinator)>,
        name: impl AsRef<str>,
    ) -> Result<Self, Error> {
        let members = members.into_iter().map(|(label, coordinator)| (label, coordinator.as_async().clone()));
        leasehold_core::composite::QuorumLock::new(members, name).map(From::from)
    }

    /// Sets how long a member may take to reply; see
    /// [`QuorumLock::member_timeout`](crate::composite::QuorumLock::member_timeout).
    #[must_use]
    pub fn member_timeout(self, time: Duration) -> Self {
        self.inner.member_timeout(time).into()
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Returns the members' labels. The lock waits for its members in this order.
    pub fn labels(&self) -> impl ExactSizeIterator<Item = &str> {
        self.inner.labels()
    }

    /// Returns the number of members needed for a majority.
    pub fn majority(&self) -> usize {
        self.inner.majority()
    }

    /// Returns the members' combined guarantees; see
    /// [`QuorumLock::capabilities`](crate::composite::QuorumLock::capabilities).
    pub fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    macros::with! {
        /// Acquires the lock, runs `work`, and releases the lock.
        with by lock, CompositeHeld
    }

    macros::method! {
        /// Acquires the lock, waiting as long as necessary.
        lock() -> CompositeGuard
    }

    macros::method! {
        /// Acquires the lock if it is free on a majority of the member services. Fails with `Busy`
        /// if it is busy on too many of them.
        try_lock() -> CompositeGuard
    }

    macros::method! {
        /// Acquires the lock. Fails with `Busy` if the lock is still busy after `timeout`.
        try_lock_for(timeout: Duration) -> CompositeGuard
    }
}
