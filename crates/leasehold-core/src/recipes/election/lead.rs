//! The loop of campaigning and working.

use std::future::Future;
use std::pin::pin;

use super::Election;
use crate::engine::held::Held;
use crate::error::Error;

impl Election {
    /// Campaigns with the handle's [value](Election::value) and runs `work` while leading.
    /// Campaigns again after each loss, until `work` returns or `shutdown` resolves.
    ///
    /// * If the leadership is **lost**, `work` is dropped at its current await point and called
    ///   again for the next leadership. Requests already sent can still take effect, so fence them.
    ///   A return at the moment of the loss also counts as a loss.
    /// * If `work` **returns**, the call releases the leadership and returns the output.
    /// * If `shutdown` **resolves** during a campaign, the call withdraws the candidacy and returns
    ///   `None`.
    /// * If `shutdown` resolves while leading, [`Held::cancellation_token`] is cancelled. The
    ///   leadership is renewed until `work` returns, and then released. This wait has no timeout,
    ///   so `work` should check the token.
    ///
    /// The call survives session loss, an unreachable service and manual removal of the entry. A
    /// [coordinator shutdown](crate::Coordinator::shutdown) also cancels the token.
    ///
    /// An `async |held| { … }` closure can borrow local variables, but only immutably and without
    /// `move`, because `work` is called repeatedly. Keep changing state in an atomic or a mutex.
    ///
    /// ```
    /// # async fn example(
    /// #     coordinator: leasehold_core::Coordinator,
    /// #     shutdown: tokio_util::sync::CancellationToken,
    /// # ) -> Result<(), leasehold_core::Error> {
    /// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
    /// election.lead(shutdown.cancelled(), async |held| {
    ///     let stop = held.cancellation_token();
    ///     while !stop.is_cancelled() {
    ///         // Schedule, under held.fencing_token().
    ///         # break
    ///     }
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Election::campaign`], for each campaign. [`Lost`](crate::ErrorKind::Lost) if the
    /// leadership was lost after `shutdown` resolved and before `work` returned. A release that
    /// is not confirmed in time, or finds the leadership lost, is not an error.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and withdraws the candidacy or releases in the background.
    pub async fn lead<F, W>(&self, shutdown: impl Future, mut work: F) -> Result<Option<W::Output>, Error>
    where
        // With `AsyncFnMut`, rustc 1.95 rejects every borrowing closure inside `tokio::spawn`.
        F: FnMut(Held) -> W,
        W: Future,
    {
        let mut shutdown = pin!(shutdown);
        loop {
            let leadership = tokio::select! {
                biased;
                _ = &mut shutdown => return Ok(None),
                leadership = self.campaign(self.value.clone()) => leadership?,
            };
            let held = leadership.held();
            let (outcome, is_last) = {
                let mut working = pin!(held.run_work(&mut work));
                tokio::select! {
                    biased;
                    outcome = &mut working => (outcome, false),
                    _ = &mut shutdown => {
                        held.state().request_stop();
                        (working.await, true)
                    }
                }
            };
            match outcome {
                Ok(output) => {
                    // The work finished while leading, so a failed release does not matter.
                    let _ = leadership.release().await;
                    return Ok(Some(output));
                }
                Err(lost) if is_last => return Err(lost),
                Err(_) => {}
            }
        }
    }
}
