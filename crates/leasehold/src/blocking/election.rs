//! The blocking election.

use std::cell::RefCell;
use std::future::{Future, ready};
use std::time::Duration;

use leasehold_core::election::Candidate;
use leasehold_core::{Error, Held, IntoValue};

use super::twin;
use super::wait::wait;

twin::handle! {
    /// The blocking version of [`Election`](crate::Election).
    ///
    /// ```
    /// use leasehold::blocking;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let election = blocking::connect("memory://")?.election("scheduler");
    /// let leadership = election.campaign("10.0.0.7:4000")?;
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

    /// Sets the value that [`Election::lead`] publishes. The default is empty.
    #[must_use]
    pub fn value(self, value: impl IntoValue) -> Self {
        self.inner.value(value).into()
    }

    /// Returns `true` if this coordinator leads; see
    /// [`Election::is_leader`](crate::Election::is_leader). Never blocks.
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
        /// Campaigns with `value` and waits until elected.
        campaign(value: impl IntoValue) -> Leadership
    }

    twin::waits! {
        /// Becomes the leader if there is no candidate. Otherwise returns `Ok(None)`.
        try_campaign(value: impl IntoValue) -> Option<Leadership>
    }

    twin::waits! {
        /// Campaigns with `value`. Returns `Ok(None)` if another candidate still leads after
        /// `timeout`.
        try_campaign_for(value: impl IntoValue, timeout: Duration) -> Option<Leadership>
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

    /// Campaigns, runs `work` as the leader, and campaigns again after each loss.
    ///
    /// Returns the output when `work` finishes while still leading. Returns `None` if `shutdown`
    /// resolves during a campaign.
    ///
    /// * `work` is never interrupted. It should return soon after [`Held::cancellation_token`]
    ///   signals a loss or the coordinator's shutdown.
    /// * After a loss or a [stop on request](crate::Election::lead), the output is dropped, and
    ///   `work` runs again in the next leadership.
    /// * `shutdown` is not polled while `work` runs, so `work` must check the stop condition
    ///   itself.
    /// * If `work` panics, the leadership is released.
    ///
    /// ```
    /// use leasehold::blocking;
    /// use std::sync::atomic::{AtomicBool, Ordering};
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # static STOP: AtomicBool = AtomicBool::new(true);
    /// let coordinator = blocking::connect("memory://")?;
    /// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
    /// // With `pending`, only the coordinator's shutdown cancels the campaign.
    /// election.lead(std::future::pending::<()>(), |held| {
    ///     let stop = held.cancellation_token();
    ///     while !stop.is_cancelled() && !STOP.load(Ordering::Relaxed) {
    ///         // Schedule, under held.fencing_token().
    ///     }
    /// })?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics in async code; see [the module](crate::blocking#panics).
    #[track_caller]
    pub fn lead<T>(&self, shutdown: impl Future, work: impl FnMut(Held) -> T) -> Result<Option<T>, Error> {
        let work = RefCell::new(work);
        wait(self.inner.lead(shutdown, |held| ready(work.borrow_mut()(held))))
    }
}

impl Leadership {
    twin::waits! {
        /// Publishes a new value. The leadership and its token do not change.
        set_value(value: impl IntoValue) => ()
    }
}
