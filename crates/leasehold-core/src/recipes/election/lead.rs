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
    /// Write `work` as `async move |held| { … }`. The closure can change the variables that it
    /// captures, and their values survive a loss. Variables declared inside the closure do not.
    /// The form `|held: Held| async move { … }` needs the type of its argument.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(
    /// #     coordinator: leasehold_core::Coordinator,
    /// #     shutdown: tokio_util::sync::CancellationToken,
    /// # ) -> Result<(), leasehold_core::Error> {
    /// let election = coordinator.election("scheduler").value("10.0.0.7:4000");
    /// let mut interval = tokio::time::interval(Duration::from_secs(1));
    /// election.lead(shutdown.cancelled(), async move |held| {
    ///     let stop = held.cancellation_token();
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
    /// # In a spawned task
    ///
    /// In a future that must be `Send`, as in `tokio::spawn`, the closure must own its state.
    /// Otherwise the compiler reports "implementation of `Send` is not general enough". Add `move`,
    /// and capture an `Arc` instead of a reference. Put an `Arc<dyn Trait>` or a `&'static str`
    /// into a struct, and move the whole struct.
    ///
    /// Work that must borrow in a spawned task can use a plain loop:
    ///
    /// ```
    /// # use leasehold_core::{Election, Error, Held};
    /// # use tokio_util::sync::CancellationToken;
    /// # async fn schedule(_: &mut Vec<u32>, _: &Held) {}
    /// # fn example(election: Election, shutdown: CancellationToken, mut jobs: Vec<u32>) {
    /// tokio::spawn(async move {
    ///     while let Some(leadership) = shutdown.run_until_cancelled(election.campaign("")).await {
    ///         let leadership = leadership?;
    ///         // Unlike in `lead`, the work must check `shutdown` itself.
    ///         if leadership.while_held(schedule(&mut jobs, &leadership)).await.is_ok() {
    ///             break;
    ///         }
    ///     }
    ///     Ok::<_, Error>(())
    /// });
    /// # }
    /// ```
    ///
    /// # Errors
    /// Same as [`Election::campaign`], for each campaign. [`Lost`](crate::ErrorKind::Lost) if the
    /// leadership was lost after `shutdown` resolved and before `work` returned. A release that
    /// is not confirmed in time, or finds the leadership lost, is not an error.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and withdraws the candidacy or releases in the background.
    pub async fn lead<T>(
        &self,
        shutdown: impl Future,
        // `FnMut(Held) -> impl Future` would allow borrows in a spawned task, but no `async move`
        // closure and no mutable state.
        mut work: impl AsyncFnMut(Held) -> T,
    ) -> Result<Option<T>, Error> {
        let mut shutdown = pin!(shutdown);
        loop {
            let leadership = tokio::select! {
                biased;
                _ = &mut shutdown => return Ok(None),
                leadership = self.campaign(self.value.clone()) => leadership?,
            };
            let held = leadership.held();
            let (outcome, is_last) = {
                let mut working = pin!(held.while_held(async { work(held.clone()).await }));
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
