//! Blocking run-once jobs.

use std::future::ready;
use std::time::Duration;

use leasehold_core::once::{Completion, JobResult, Occurrence};
use leasehold_core::{Error, Held};

use super::macros;
use super::wait::wait;

macros::handle! {
    /// The blocking version of [`Once`](crate::Once).
    Once
}

impl Once {
    /// Returns the name.
    pub fn name(&self) -> &str {
        self.inner.name()
    }

    /// Returns a handle to an occurrence; see [`Once::occurrence`](crate::Once::occurrence).
    #[must_use]
    pub fn occurrence(&self, occurrence: impl AsRef<str>) -> Self {
        self.inner.occurrence(occurrence).into()
    }

    /// Sets how long completion records are kept; see [`Once::retention`](crate::Once::retention).
    #[must_use]
    pub fn retention(self, time: Duration) -> Self {
        self.inner.retention(time).into()
    }

    /// Runs `work` unless the job has already completed, and returns the completion record; see
    /// [`Once::run`](crate::Once::run).
    ///
    /// If the lock is lost, `work` keeps running but its completion is not recorded.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn run<R: JobResult, E>(
        &self,
        work: impl FnOnce(Held) -> Result<R, E>,
    ) -> Result<Result<Completion, E>, Error> {
        wait(self.inner.run(|held| ready(work(held))))
    }

    /// Like [`Once::run`], but fails with `Busy` instead of waiting if another caller is running
    /// the job.
    ///
    /// To turn `Busy` into `None`, use `.optional()?.transpose()?`. On its own, `.optional()?;`
    /// silently discards the job's error.
    ///
    /// # Errors
    /// Same as the async method.
    ///
    /// # Panics
    /// Panics if called from async code; see the [module docs](crate::blocking#panics).
    #[track_caller]
    pub fn try_run<R: JobResult, E>(
        &self,
        work: impl FnOnce(Held) -> Result<R, E>,
    ) -> Result<Result<Completion, E>, Error> {
        wait(self.inner.try_run(|held| ready(work(held))))
    }

    macros::method! {
        /// Returns the recorded completion, if any.
        completion() => Option<Completion>
    }

    macros::method! {
        /// Lists the occurrences that have completed, are running, or have a damaged record.
        history() => Vec<Occurrence>
    }

    macros::method! {
        /// Deletes the completion record so that the job can run again. Returns `false` if there
        /// was no record.
        delete() => bool
    }

    macros::method! {
        /// Waits until the job is complete, without running it.
        wait() => Completion
    }

    macros::method! {
        /// Waits until the job is complete. Fails with `TimedOut` if `timeout` expires first.
        wait_for(timeout: Duration) => Completion
    }
}
