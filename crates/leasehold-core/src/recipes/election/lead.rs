//! The loop that campaigns and then runs the leader's task. See [`crate::client::work_loop`] for
//! why it is correct.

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
    /// Runs `work` whenever this process is the leader, until `shutdown` resolves or the
    /// coordinator shuts down.
    ///
    /// Each time this process campaigns for leadership, it publishes the handle's
    /// [value](Election::value).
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
    /// **Whenever `work` exits, this method gives up the leadership and campaigns again.** To lead
    /// for a single term, use [`Election::campaign`] instead.
    ///
    /// | If `work` | leasehold reports |
    /// |---|---|
    /// | returns an error or panics | a [failure](crate::observability::WorkFailure) |
    /// | returns `Ok` | a warning, because it was meant to run until asked to stop |
    /// | returns anything after a stop request | no warning |
    /// | is dropped at its current await point because leadership was lost | the loss |
    ///
    /// Before campaigning again, this method waits outside the queue to give another candidate a
    /// chance to lead. The delay starts at 200 ms and doubles each time, to a maximum of 30 s. Each
    /// wait is randomly shortened by up to half. The longer `work` ran, the shorter the wait: the
    /// delay is halved for every 2 s of running time, not counting the first second. Once `work`
    /// has run for 30 s, the delay is reset. If leadership is lost, the first restart happens
    /// without a delay.
    ///
    /// Each term runs a fresh clone of `work`, so **changes to variables moved into the closure do
    /// not survive a restart**. Keep long-lived state in a `tokio::sync::Mutex` or an atomic, and
    /// share it with the closure by reference or through an `Arc`. Don't use your own flag to track
    /// whether you are the leader: if you lose the leadership, `work` is dropped at an await point
    /// and never gets to clear the flag. Call [`Election::is_leader`] instead.
    ///
    /// The loop keeps going if the session is lost, the service is unreachable or someone removes
    /// this candidate's queue entry by hand. Once the coordinator has opened its first session, the
    /// loop also retries if authentication fails, permissions are missing, the service or session
    /// has no room for another entry, or a reply is invalid. It waits up to 5 s between these
    /// attempts, and the coordinator's [status](crate::observability::Status::stalled_loops) is
    /// unhealthy in the meantime.
    ///
    /// # Stopping
    ///
    /// On shutdown or after a [release request](Held::asked_to_release), this method uses the
    /// [cancellation token](Held::cancellation_token) to ask `work` to stop. This process remains
    /// the leader until `work` returns or the [grace period](Election::grace) runs out. In the
    /// latter case, `work` is dropped and the leadership is [lost](crate::LossReason::GracePassed).
    /// The next candidate then has to wait one TTL before taking over, because threads and tasks
    /// spawned by `work` may still be running.
    ///
    /// After a shutdown, this method returns `Ok` regardless of how `work` exited. After a release
    /// request, it campaigns again.
    ///
    /// # Errors
    /// This method fails only if something is misconfigured:
    ///
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid, or
    ///   [`TooLarge`](crate::ErrorKind::TooLarge) if the value is too large.
    /// - [`ReadOnly`](crate::ErrorKind::ReadOnly) if the coordinator is read-only.
    /// - The underlying error if the service refuses to open the coordinator's first session.
    /// - [`DriverGone`](crate::ErrorKind::DriverGone) if you gave the coordinator your own runtime
    ///   and that runtime has shut down.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`. The coordinator then withdraws your candidacy or gives up
    /// leadership in the background.
    #[doc(alias("takeLeadership", "autoRequeue"))]
    pub async fn lead<F, W>(&self, shutdown: impl Future, work: F) -> Result<(), Error>
    where
        // With `AsyncFnMut`, the compiler cannot prove `Send` for a closure that borrows.
        F: FnOnce(Held) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        let (stop, leading) = self.lead_with_token(work);
        stop_on(shutdown, &stop, pin!(leading)).await
    }

    /// Sets how long the closure passed to [`Election::lead`] may keep running after it is asked to
    /// stop.
    ///
    /// The default is [`DEFAULT_GRACE`](crate::config::DEFAULT_GRACE), and [`Duration::MAX`] means
    /// no limit. If you pass a shorter grace period to
    /// [`Coordinator::shutdown`](crate::Coordinator::shutdown), the closure is cancelled sooner.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Returns a future that runs the [`Election::lead`] loop, along with a token that stops the
    /// loop. This exists for the blocking API, which polls its shutdown future on another thread.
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
