//! The loop of campaigning and working. [`crate::client::work_loop`] has the argument.

use std::pin::pin;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::{Election, Leadership};
use crate::client::work_loop::{run_until_stopped, stop_on};
use crate::contract::contenders::Mode;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::Held;
use crate::engine::hold_task::StopPolicy;
use crate::error::{BoxError, Error};
use crate::rules::FifoRule;

impl Election {
    /// Campaigns with the handle's [value](Election::value), and runs `work` while leading, until
    /// `shutdown` resolves or the coordinator shuts down.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn schedule(_: leasehold_core::FencingToken) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(
    /// #     coordinator: leasehold_core::Coordinator,
    /// #     shutdown: tokio_util::sync::CancellationToken,
    /// # ) -> Result<(), leasehold_core::Error> {
    /// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
    /// election.lead(shutdown.cancelled(), async |held| {
    ///     let mut interval = tokio::time::interval(Duration::from_secs(1));
    ///     loop {
    ///         held.unless_stopped(interval.tick()).await?;
    ///         schedule(held.fencing_token()).await?;
    ///     }
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Restarts
    ///
    /// **Whenever the work ends, the call releases the leadership and campaigns again.** For a
    /// single term, use [`Election::campaign`].
    ///
    /// | The work | Report |
    /// |---|---|
    /// | returns an error, or panics | a [failure](crate::observability::WorkFailure) |
    /// | returns `Ok` | a warning, because the work was meant to run until a stop |
    /// | returns anything after a stop request | no warning |
    /// | loses the leadership, and is dropped at its current await point | a loss |
    ///
    /// A pause outside the queue precedes each campaign, so another candidate can lead. The pauses
    /// double from 200 ms to 30 s, and jitter shortens each by up to a half. They start afresh
    /// after a run of 30 s. A pause halves for each 2 s that its run has lasted beyond the first
    /// second. The first restart after a loss has no pause.
    ///
    /// Each leadership calls a clone of `work`, so **changes to moved variables do not survive a
    /// restart**. Keep lasting state in a `tokio::sync::Mutex` or an atomic, which the closure
    /// borrows or captures in an `Arc`. Code after an await does not run after a loss. So do not
    /// track the leadership in a flag; call [`Election::is_leader`].
    ///
    /// The call survives session loss, an unreachable service and manual removal of the entry. Once
    /// the coordinator has had a session, the call also waits out a refused login, missing rights,
    /// a full service or session, and invalid replies, with pauses of up to 5 s. Meanwhile the
    /// [status](crate::observability::Status::stalled_loops) is not healthy.
    ///
    /// # Stopping
    ///
    /// A shutdown and a [release request](Held::asked_to_release) cancel the work's
    /// [token](Held::cancellation_token). The leadership lasts until the work returns, at most for
    /// the [grace period](Election::grace). Then the work is dropped, and the leadership is
    /// [lost](crate::LossReason::GracePassed). The next candidate leads a TTL later, because the
    /// work's threads and spawned tasks may still run.
    ///
    /// After a shutdown, the call returns `Ok`, however the work has ended. After a release
    /// request, it campaigns again.
    ///
    /// # Errors
    /// Only faults of the configuration:
    ///
    /// - [`InvalidName`](crate::ErrorKind::InvalidName), or
    ///   [`TooLarge`](crate::ErrorKind::TooLarge) for the value.
    /// - A refusal of the coordinator's first session, or
    ///   [`ReadOnly`](crate::ErrorKind::ReadOnly).
    /// - [`DriverGone`](crate::ErrorKind::DriverGone) if a custom runtime has shut down.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and withdraws the candidacy or releases in the background.
    pub async fn lead<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        // With `AsyncFnMut`, the compiler cannot prove `Send` for work that borrows.
        F: FnOnce(Held) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let (stop, leading) = self.lead_with_token(work);
        stop_on(shutdown, &stop, pin!(leading)).await
    }

    /// Sets the time that the work of [`Election::lead`] gets to return after a stop request.
    ///
    /// The default is [`DEFAULT_GRACE`](crate::config::DEFAULT_GRACE), and [`Duration::MAX`] is
    /// unlimited. A shorter grace period of [`Coordinator::shutdown`](crate::Coordinator::shutdown)
    /// ends the work earlier.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Returns the loop of [`Election::lead`], and the token that shuts the loop down. For the
    /// blocking API, which polls its shutdown future on another thread.
    #[doc(hidden)]
    pub fn lead_with_token<F, W>(
        &self,
        work: F,
    ) -> (CancellationToken, impl Future<Output = Result<(), Error>>)
    where
        F: FnOnce(Held) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let stop = self.key.coordinator().engine().draining.child_token();
        let policy = StopPolicy::new(stop.clone(), self.grace);

        let work = Box::new(work);
        let leading = async move {
            let campaign = || self.campaign_in_loop(&policy);
            run_until_stopped(&self.key, &policy.request, campaign, work, |_end| {}).await
        };
        (stop, leading)
    }

    async fn campaign_in_loop(&self, policy: &StopPolicy) -> Result<Leadership, Error> {
        let options = AcquireOptions::persistent("lead", &FifoRule, Mode::Exclusive, self.value.clone());
        let options = AcquireOptions { stop_policy: Some(policy.clone()), ..options };
        self.key.acquire(options).await.map(Leadership::new)
    }
}
