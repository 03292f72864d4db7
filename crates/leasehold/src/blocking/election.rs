//! The blocking election.

use std::cell::RefCell;
use std::future::ready;
use std::time::Duration;

use leasehold_core::election::Candidate;
use leasehold_core::{BoxError, Error, Held, IntoValue};

use super::macros;
use super::work_loop::wait_for_loop;

macros::handle! {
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
    #[doc(alias("LeaderLatch", "LeaderSelector"))]
    Election
}

macros::guard! {
    /// A guard held by the leader of an [`Election`].
    Leadership, Held
}

macros::stream! {
    /// An iterator over leader changes; see [`Election::watch`].
    LeaderStream in election of Option<Candidate>
}

impl Election {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Sets the value that this handle publishes when it campaigns. The default is empty.
    #[must_use]
    pub fn value(self, value: impl IntoValue) -> Self {
        self.inner.value(value).into()
    }

    /// Returns `true` if this coordinator is the leader; see
    /// [`Election::is_leader`](crate::Election::is_leader).
    ///
    /// This method never blocks.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.inner.is_leader()
    }

    /// Returns a handle for observing this coordinator's leadership, or `None` if the coordinator
    /// isn't the leader.
    ///
    /// This method never blocks.
    pub fn held(&self) -> Option<Held> {
        self.inner.held()
    }

    macros::method! {
        /// Waits until this coordinator is the leader, then returns a handle for observing its
        /// leadership.
        ///
        /// This method only waits. Another thread must campaign for this coordinator to be elected.
        wait_until_leader() => Held
    }

    macros::method! {
        /// Campaigns for leadership and waits until elected.
        campaign() -> Leadership
    }

    macros::method! {
        /// Becomes the leader if there are no other candidates, and fails with `Busy` otherwise.
        try_campaign() -> Leadership
    }

    macros::method! {
        /// Campaigns for leadership. Fails with `Busy` if another candidate is still the leader
        /// after `timeout`.
        try_campaign_for(timeout: Duration) -> Leadership
    }

    macros::method! {
        /// Reads the current leader, returning `None` if there are no candidates.
        leader() => Option<Candidate>
    }

    macros::method! {
        /// Returns all candidates in order, starting with the leader.
        candidates() => Vec<Candidate>
    }

    /// Returns an iterator that yields the current leader and then each change; see
    /// [`Election::watch`](crate::Election::watch). This call doesn't block, but iterating does.
    ///
    /// # Errors
    /// Same as the async method.
    pub fn watch(&self) -> Result<LeaderStream, Error> {
        self.inner.watch().map(From::from)
    }

    /// Campaigns for leadership and runs `work` whenever this candidate is elected. Continues until
    /// `shutdown` resolves or the coordinator shuts down.
    ///
    /// As with the async [`Election::lead`](crate::Election::lead), `work` is restarted whenever it
    /// returns or panics. In the blocking version, however, `work` is never interrupted and has no
    /// grace period of its own, so you should call [`Held::check_stop`] between steps. After a stop
    /// request, this candidate remains the leader until `work` returns. Likewise, if the candidate
    /// loses the leadership, it doesn't campaign again until `work` returns.
    ///
    /// `shutdown` is polled on a separate thread and must not depend on a runtime.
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
    ///     // Do the leader's work, fenced with held.fencing_token().
    /// #   shutdown.cancel();
    /// })?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). Also panics
    /// if the thread that polls `shutdown` cannot be started, or if `shutdown` panics.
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
    macros::method! {
        /// Publishes a new value without affecting the leadership or its fencing token.
        #[doc(alias = "Proclaim")]
        set_value(value: impl IntoValue) => ()
    }
}
