//! The blocking election.

use std::cell::RefCell;
use std::future::ready;
use std::time::Duration;

use leasehold_core::election::Candidate;
use leasehold_core::{BoxError, Error, Held, IntoValue};

use super::twin;
use super::work_loop::wait_for_loop;

twin::handle! {
    /// The blocking version of [`Election`](crate::Election).
    ///
    /// ```
    /// use leasehold::blocking;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let election = blocking::connect("memory://")?.election("scheduler").value("10.0.0.7:4000");
    /// let leadership = election.campaign()?;
    /// let leader = election.leader()?.expect("there is a leader");
    /// assert_eq!(leader.value(), "10.0.0.7:4000");
    /// leadership.release()?;
    /// # Ok(()) }
    /// ```
    Election
}

twin::guard! {
    /// The leadership of an [`Election`].
    Leadership, Held
}

twin::stream! {
    /// An iterator over leader changes; see [`Election::watch`].
    LeaderStream in election of Option<Candidate>
}

impl Election {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Sets the value that each campaign of this handle publishes. The default is empty.
    #[must_use]
    pub fn value(self, value: impl IntoValue) -> Self {
        self.inner.value(value).into()
    }

    /// Returns `true` if this coordinator leads; see
    /// [`Election::is_leader`](crate::Election::is_leader). Never blocks.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.inner.is_leader()
    }

    /// Returns the hold of this coordinator's leadership, if any. Never blocks.
    pub fn held(&self) -> Option<Held> {
        self.inner.held()
    }

    twin::waits! {
        /// Waits until this coordinator leads, and returns the hold. Another thread must campaign.
        wait_until_leader() => Held
    }

    twin::waits! {
        /// Campaigns, and waits until elected.
        campaign() -> Leadership
    }

    twin::waits! {
        /// Becomes the leader if there is no candidate. Otherwise fails with `Busy`.
        try_campaign() -> Leadership
    }

    twin::waits! {
        /// Campaigns. Fails with `Busy` if another candidate still leads after
        /// `timeout`.
        try_campaign_for(timeout: Duration) -> Leadership
    }

    twin::waits! {
        /// Reads the current leader. Returns `None` if there is no candidate.
        leader() => Option<Candidate>
    }

    twin::waits! {
        /// Returns all candidates in order, the leader first.
        candidates() => Vec<Candidate>
    }

    /// Returns an iterator over the current leader and all later changes; see
    /// [`Election::watch`](crate::Election::watch). Only the iterator blocks.
    ///
    /// # Errors
    /// Same as the async method.
    pub fn watch(&self) -> Result<LeaderStream, Error> {
        self.inner.watch().map(From::from)
    }

    /// Campaigns, and runs `work` while leading, until `shutdown` resolves or the coordinator shuts
    /// down. See [`Election::lead`](crate::Election::lead).
    ///
    /// The work starts again whenever it returns or panics, as in the async method. But `work` is
    /// never interrupted, and has no grace period of its own. After a stop request, the leadership
    /// lasts until `work` returns. After a loss, the next campaign waits for `work` too. So call
    /// [`Held::check_stop`] between the steps.
    ///
    /// A further thread polls `shutdown`, which must need no runtime.
    ///
    /// ```
    /// use leasehold::{CancellationToken, blocking};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let coordinator = blocking::connect("memory://")?;
    /// let shutdown = CancellationToken::new(); // or pass `leasehold::shutdown_signal()`
    /// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
    /// election.lead(shutdown.cancelled(), |held| loop {
    ///     held.check_stop()?;
    ///     // Schedule, under held.fencing_token().
    /// #   shutdown.cancel();
    /// })?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics). Also panics if the thread
    /// cannot be started, or if `shutdown` panics.
    #[track_caller]
    pub fn lead(
        &self,
        shutdown: impl Future + Send,
        work: impl FnMut(Held) -> Result<(), BoxError>,
    ) -> Result<(), Error> {
        let election = self.inner.clone().grace(Duration::MAX);
        let work = RefCell::new(work);
        let (stop, leading) = election.lead_with_token(|held| ready(work.borrow_mut()(held)));
        wait_for_loop(shutdown, &stop, leading)
    }
}

impl Leadership {
    twin::waits! {
        /// Publishes a new value. The leadership and its token do not change.
        set_value(value: impl IntoValue) => ()
    }
}
