//! The loop of campaigning and working.

use std::future::Future;
use std::pin::pin;

use futures_util::future::{FusedFuture, FutureExt};

use super::{Election, Leadership};
use crate::contract::contenders::Mode;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::Held;
use crate::engine::held::work::{Ending, Scope};
use crate::engine::queue_entry::transient_backoff;
use crate::error::Error;
use crate::rules::FifoRule;

impl Election {
    /// Campaigns with the handle's [value](Election::value) and runs `work` while leading.
    /// Campaigns again after each loss, until `work` finishes or `shutdown` resolves.
    ///
    /// * If the leadership is **lost**, `work` is dropped at its current await point and called
    ///   again for the next leadership. Requests already sent can still take effect, so fence them.
    ///   A return at the moment of the loss also counts as a loss.
    /// * If `work` **stops on request**, the call drops the output, releases the leadership and
    ///   campaigns again. This applies to work that returns after it has seen an [early
    ///   warning](Held::expiring) or a [release request](Held::asked_to_release), unless it then
    ///   calls [`Held::mark_finished`]. An inner lock's warning of failing renewals counts too.
    /// * If `work` **finishes**, the call releases the leadership and returns the output.
    /// * If `shutdown` **resolves** during a campaign, the call withdraws the candidacy and returns
    ///   `None`.
    /// * If `shutdown` resolves while leading, [`Held::cancellation_token`] is cancelled. The
    ///   leadership is renewed until `work` returns, and then released. This wait has no timeout,
    ///   so `work` should check the token.
    ///
    /// The call survives session loss, an unreachable service and manual removal of the entry. A
    /// [coordinator shutdown](crate::Coordinator::shutdown) also cancels the token.
    ///
    /// Once the coordinator has had a session, the call also waits out a refused login, missing
    /// rights and a full service. The pauses grow up to 5 s. Meanwhile the
    /// [status](crate::observability::Status::stalled_loops) is not healthy.
    ///
    /// Each leadership calls a clone of `work`, so **changes to moved variables do not survive a
    /// loss**. Keep lasting state in a `tokio::sync::Mutex` or an atomic, which the closure borrows
    /// or captures in an `Arc`.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(
    /// #     coordinator: leasehold_core::Coordinator,
    /// #     shutdown: tokio_util::sync::CancellationToken,
    /// # ) -> Result<(), leasehold_core::Error> {
    /// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
    /// let interval = tokio::sync::Mutex::new(tokio::time::interval(Duration::from_secs(1)));
    /// election.lead(shutdown.cancelled(), async |held| {
    ///     let stop = held.cancellation_token();
    ///     let mut interval = interval.lock().await;
    ///     while stop.run_until_cancelled(interval.tick()).await.is_some() {
    ///         // Schedule, under held.fencing_token().
    ///     }
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Code after an await in `work` does not run after a loss. So do not track the leadership in a
    /// flag; call [`Election::is_leader`].
    ///
    /// # Errors
    /// Same as [`Election::campaign`], except for these refusals. [`Lost`](crate::ErrorKind::Lost)
    /// if the leadership was lost after `shutdown` resolved and before `work` returned. A release
    /// that is not confirmed in time, or finds the leadership lost, is not an error.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and withdraws the candidacy or releases in the background.
    pub async fn lead<F, W>(&self, shutdown: impl Future, work: F) -> Result<Option<W::Output>, Error>
    where
        // With `AsyncFnMut`, the compiler cannot prove `Send` for work that borrows.
        F: FnOnce(Held) -> W + Clone,
        W: Future,
    {
        let mut shutdown = pin!(shutdown.map(drop).fuse());
        let work = Box::new(work);
        let engine = self.resource.coordinator().engine();
        let mut backoff = transient_backoff(&engine.random_source);
        loop {
            let options = AcquireOptions::persistent("lead", &FifoRule, Mode::Exclusive, self.value.clone());
            let leadership = tokio::select! {
                biased;
                () = &mut shutdown => return Ok(None),
                guard = self.resource.acquire_without_timeout(options) => Leadership::new(guard?),
            };
            let ending = leadership.run_work(Scope::OwnHold, &mut shutdown, work.clone()).await;
            match ending {
                Ending::Lost(lost) if shutdown.is_terminated() => return Err(lost),
                Ending::Lost(_) => {}
                Ending::Stopped(_) if !shutdown.is_terminated() && !engine.draining.is_cancelled() => {
                    drop(leadership);
                    // The next leadership may get the same warning at once.
                    self.resource.sleep(backoff.next_delay()).await;
                }
                Ending::Stopped(output) | Ending::Finished(output) => {
                    // The work ended while leading, so a failed release does not matter.
                    let _ = leadership.release().await;
                    return Ok(Some(output));
                }
            }
        }
    }
}
