//! A hold, as its holder sees it. [`state`] has the correctness argument.

mod condition;
mod local_turn;
mod state;

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, select_all};
use tokio_util::sync::CancellationToken;

use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::loss::Loss;
use crate::contract::session_deadline::LivenessCell;
use crate::engine::hold::{Hold, work_ignoring_stop, work_unless_stopped};
use crate::error::Error;

pub(crate) use state::{HoldLimits, HoldState};

/// A handle for observing a hold. It is `'static` and cheap to clone, so it can be passed to tasks
/// that work under the lock.
///
/// Only the guard keeps the lock. When the guard is released or dropped, every clone of its `Held`
/// reports the end. An ended hold never resumes.
#[derive(Clone)]
pub struct Held {
    state: Arc<HoldState>,
}

impl Held {
    pub(crate) fn new(state: Arc<HoldState>) -> Self {
        Self { state }
    }

    pub(crate) fn state(&self) -> &HoldState {
        &self.state
    }

    /// Returns `true` if both are the same hold. Tokens cannot tell: they repeat after a restore.
    pub(crate) fn is_same_hold(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }

    /// Returns the lock name.
    pub fn name(&self) -> &str {
        self.state.reporter.name()
    }

    /// Returns the token to pass to the resource with every read and write. See [`FencingToken`].
    pub fn fencing_token(&self) -> FencingToken {
        self.state.token
    }

    /// Returns the attempt of the hold's entry. For the simulation, in which tokens can repeat.
    #[doc(hidden)]
    pub fn attempt(&self) -> AttemptId {
        self.state.attempt
    }

    /// Returns the coordinator's lock file, for a [`JobRecord`](crate::backend::JobRecord).
    #[doc(hidden)]
    pub fn recovery_file(&self) -> Option<std::path::PathBuf> {
        self.state.engine.upgrade()?.recovery.as_ref()?.own_file()
    }

    /// Returns the state of the hold's session. For the watchdog of the `leasehold` command.
    #[doc(hidden)]
    pub fn liveness(&self) -> &LivenessCell {
        &self.state.liveness
    }

    /// Returns `true` if the lock is still held, according to the local deadline.
    ///
    /// The result becomes `false` before the service can reassign the lock, on two conditions. This
    /// host's clock must run at the speed of the service's clock (within 1 %). The service must not
    /// end sessions early ([`safe_deadline`](crate::backend::Capabilities::safe_deadline)).
    ///
    /// This method reads the clock itself, so it is right even directly after a pause.
    ///
    /// The process may be paused between this check and its next action, and lose the lock. Only a
    /// fencing token checked by the resource closes this gap.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.state.end_reason().is_none()
    }

    /// Waits until the hold ends, and returns the loss with its cause. The reason is
    /// [`LossReason::Released`](crate::LossReason::Released) if the guard was released or dropped.
    ///
    /// The library's timer thread detects a passed deadline, even if the driver is blocked. The
    /// same applies to [`Held::expiring`], [`Held::cancellation_token`] and
    /// [`Held::unless_stopped`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.explain(state.wait_ended().await) }
    }

    /// Returns the loss that follows unless a renewal succeeds, for example to explain the [early
    /// warning](Held::expiring). Returns `None` while the renewals work, and the actual loss after
    /// the end of the hold.
    pub fn impending_loss(&self) -> Option<Loss> {
        match self.state.end_reason() {
            Some(reason) => Some(self.state.explain(reason)),
            None => self.state.liveness.impending_loss(),
        }
    }

    /// Waits until renewals have failed for so long that the hold will end within `margin`. Also
    /// completes when the hold ends.
    ///
    /// Pass the time that the work needs to stop. Work that stops only at the [loss](Held::lost)
    /// overlaps the next holder for this time. The hold continues if a renewal still succeeds.
    ///
    /// The margin is limited to a quarter of the TTL, so a healthy session never comes that near.
    /// On ZooKeeper the limit can be lower if the TTL is below three ticks. A hold that ends for
    /// another reason, such as a revoked session or a paused process, gets no warning in advance.
    ///
    /// The warning also precedes the end of a [maximum hold](crate::Mutex::max_hold), by at most
    /// half of that time.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn serve() {}
    /// # async fn flush() {}
    /// # async fn example(held: leasehold_core::Held) {
    /// tokio::select! {
    ///     () = serve() => {}
    ///     () = held.expiring(Duration::from_secs(2)) => {}
    /// }
    /// flush().await; // takes up to two seconds
    /// # }
    /// ```
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.wait_expiring(margin).await }
    }

    /// Returns `true` if a release request has arrived. See [`Held::asked_to_release`].
    pub fn is_asked_to_release(&self) -> bool {
        self.state.is_release_requested()
    }

    /// Waits for a release request, and returns the name that the requester gave.
    ///
    /// The request does not end the hold. It arrives within about a round trip, but no earlier than
    /// about 50 ms after the grant. Without a request, the future never completes.
    ///
    /// Under [`lead`](crate::Election::lead), in a [partition](crate::group::Partition::run) and in
    /// a [schedule](crate::Schedule::run), the request also cancels the
    /// [token](Held::cancellation_token). Any other holder may ignore the request.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn asked_to_release(&self) -> impl Future<Output = String> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.wait_release_requested().await.to_owned() }
    }

    /// Returns a token that is cancelled when the work should stop.
    ///
    /// This happens when the hold ends, and at a *stop request*. After a stop request,
    /// [`Held::is_held`] stays `true` for a grace period, so the work can finish cleanly.
    ///
    /// | Hold | Stop requests |
    /// |---|---|
    /// | any | the coordinator's [shutdown](crate::Coordinator::shutdown) |
    /// | of [`lead`](crate::Election::lead) | also its shutdown future, and a release request |
    /// | of an [item](crate::group::Partition::run) | the same, and a move or removal of the item |
    /// | of a [schedule](crate::Schedule::run) | as for `lead`, and the timeout |
    ///
    /// Each call returns a new token. Cancelling this token affects only its clones and children.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.state.stop_token().child_token()
    }

    /// Checks that the work should go on: the lock is held, and the
    /// [token](Held::cancellation_token) is not cancelled. Sends no request.
    ///
    /// Call this method between the steps of the work, with `?`. Work that is cut short then
    /// returns an error, and never counts as done. The error also converts into
    /// [`std::io::Error`].
    ///
    /// ```
    /// # async fn import(_batch: u32) -> std::io::Result<()> { Ok(()) }
    /// async fn import_all(held: &leasehold_core::Held) -> std::io::Result<()> {
    ///     for batch in 0..10 {
    ///         held.check_stop()?;
    ///         import(batch).await?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// A hold knows no other hold. So work under nested locks checks each of them.
    ///
    /// # Errors
    /// [`ErrorKind::Stopped`](crate::ErrorKind::Stopped) otherwise. The error has the
    /// [loss](Error::loss) if the hold has ended.
    pub fn check_stop(&self) -> Result<(), Error> {
        // Read the token first, because the end of the hold cancels it too.
        let is_cancelled = self.state.stop_token().is_cancelled();
        self.check_ignoring_stop().map_err(Error::into_stopped)?;

        if is_cancelled {
            return Err(self.state.add_context(Error::stop_requested()));
        }
        Ok(())
    }

    /// Waits for `future`, unless the work should stop first.
    ///
    /// Calls [`Held::check_stop`] before each poll, so a future that is always ready hides no stop.
    /// Use this method for a wait that may be given up, such as a timer or the next message.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(held: leasehold_core::Held) -> Result<(), leasehold_core::Error> {
    /// held.unless_stopped(tokio::time::sleep(Duration::from_secs(60))).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Held::check_stop`]. `future` is then dropped at its current await point.
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    pub fn unless_stopped<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_unless_stopped(self, future)
    }

    /// Runs `work` while the hold lasts, **even after a stop request**.
    ///
    /// Use this method for a step that must finish in a shutdown, such as the wait for a child
    /// process. Any other wait needs [`Held::unless_stopped`]. A leader that misses its stop delays
    /// the handover by the grace period and a TTL.
    ///
    /// Checks the clock before each poll of `work`. If the process is paused past the deadline,
    /// `work` runs at most until its next pending await and is then dropped.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold ends first. `work` is dropped at its
    /// current await. Requests already sent can still take effect, so use the fencing token.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub fn run_ignoring_stop<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_ignoring_stop(self, |_| work)
    }
}

impl Hold for Held {
    fn is_held(&self) -> bool {
        self.is_held()
    }

    fn check_ignoring_stop(&self) -> Result<(), Error> {
        match self.state.end_reason() {
            Some(reason) => Err(self.state.error("hold", reason)),
            None => Ok(()),
        }
    }

    fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<> {
        self.lost()
    }

    fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.expiring(margin)
    }

    fn cancellation_token(&self) -> CancellationToken {
        self.cancellation_token()
    }

    fn check_stop(&self) -> Result<(), Error> {
        self.check_stop()
    }
}

/// Waits until any of the holds ends. Never completes if `holds` is empty.
pub(crate) async fn any_lost(holds: impl Iterator<Item = &Held>) {
    let ends: Vec<_> = holds.map(|held| held.lost().boxed()).collect();
    if ends.is_empty() {
        return pending().await;
    }
    select_all(ends).await;
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held")
            .field("name", &self.name())
            .field("token", &self.state.token)
            .field("ended", &self.state.end_reason())
            .finish()
    }
}
