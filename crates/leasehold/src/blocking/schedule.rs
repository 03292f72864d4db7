//! The blocking schedule.

use std::cell::RefCell;
use std::future::ready;
use std::time::Duration;

use leasehold_core::schedule::{Run, Skipped};
use leasehold_core::{BoxError, Error, Timetable};

use super::macros;
use super::work_loop::wait_for_loop;

macros::handle! {
    /// The blocking version of [`Schedule`](crate::Schedule).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use leasehold::{CancellationToken, Timetable, blocking};
    ///
    /// # fn main() -> Result<(), leasehold::Error> {
    /// let coordinator = blocking::connect("memory://")?;
    /// let shutdown = CancellationToken::new(); // cancel a clone from your signal-handling thread
    /// let cleanup = coordinator.schedule("cleanup", Timetable::every(Duration::from_millis(50))?);
    /// cleanup.run(shutdown.cancelled(), |run| {
    ///     println!("cleaning up until {:?}, with token {}", run.due(), run.fencing_token());
    /// #   shutdown.cancel();
    ///     Ok(())
    /// })?;
    /// # Ok(()) }
    /// ```
    #[must_use = "a schedule does nothing until it runs"]
    Schedule
}

impl Schedule {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Returns the timetable.
    pub fn timetable(&self) -> &Timetable {
        self.inner.timetable()
    }

    /// Sets how many times an occurrence may be attempted; see
    /// [`attempts`](crate::Schedule::attempts).
    pub fn attempts(self, attempts: u32) -> Self {
        self.inner.attempts(attempts).into()
    }

    /// Sets the delay before the first retry; see [`backoff`](crate::Schedule::backoff).
    pub fn backoff(self, pause: Duration) -> Self {
        self.inner.backoff(pause).into()
    }

    /// Sets the time limit for each attempt; see [`timeout`](crate::Schedule::timeout).
    pub fn timeout(self, timeout: Duration) -> Self {
        self.inner.timeout(timeout).into()
    }

    /// Sets how much time the job gets to finish after a stop request; see
    /// [`grace`](crate::Schedule::grace).
    pub fn grace(self, grace: Duration) -> Self {
        self.inner.grace(grace).into()
    }

    /// Sets how many overdue occurrences to run; see [`catch_up`](crate::Schedule::catch_up).
    pub fn catch_up(self, count: u32) -> Self {
        self.inner.catch_up(count).into()
    }

    /// Sets how late an attempt may start; see [`max_delay`](crate::Schedule::max_delay).
    pub fn max_delay(self, delay: Duration) -> Self {
        self.inner.max_delay(delay).into()
    }

    /// Sets a function to call when occurrences are skipped; see
    /// [`on_skip`](crate::Schedule::on_skip).
    pub fn on_skip(self, hook: impl Fn(Skipped) + Send + Sync + 'static) -> Self {
        self.inner.on_skip(hook).into()
    }

    /// Runs the schedule in coordination with the other replicas until `shutdown` resolves or the
    /// coordinator shuts down; see [`Schedule::run`](crate::Schedule::run).
    ///
    /// `work` is never interrupted, so call [`check_stop`](crate::Held::check_stop) between steps.
    /// If `work` is still running after both the timeout and the grace period have passed, this
    /// replica loses the job's lock. One TTL later, another replica takes over, and **only the
    /// fencing token protects you from the `work` that is still running here**.
    ///
    /// `shutdown` is polled on a separate thread and must not depend on a runtime.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics). Also panics
    /// if the thread that polls `shutdown` cannot be started, or if `shutdown` panics.
    #[track_caller]
    pub fn run(
        &self,
        shutdown: impl Future + Send,
        work: impl FnMut(Run) -> Result<(), BoxError>,
    ) -> Result<(), Error> {
        let work = RefCell::new(work);
        let (stop, running) = self.inner.run_with_token(|run| ready(work.borrow_mut()(run)));
        wait_for_loop(shutdown, &stop, running)
    }
}
