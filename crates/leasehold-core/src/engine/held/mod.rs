//! The holder's view of a hold. See [`state`] for the correctness argument.

mod condition;
mod local_turn;
mod state;

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio_util::sync::CancellationToken;

use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::loss::Loss;
use crate::contract::session_deadline::LivenessCell;
use crate::engine::hold::{Hold, work_ignoring_stop, work_unless_stopped};
use crate::error::Error;

pub(crate) use state::{HoldLimits, HoldState};

/// A handle for observing a lock that you have acquired.
///
/// Use it to get the fencing token, to check that you still hold the lock, and to find out when
/// your task should stop. It is `'static` and cheap to clone, so you can pass it to any task that
/// runs under the lock.
///
/// Unlike the guard, a `Held` doesn't stop the lock from being released. Once the guard is released
/// or dropped, every clone of its `Held` reports that the lock is no longer held. This is
/// permanent: acquiring the lock again doesn't revive an old handle.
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

    /// Returns `true` if both are the same hold. We can't compare tokens, which repeat after a
    /// restore.
    pub(crate) fn is_same_hold(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }

    /// Returns the lock name.
    pub fn name(&self) -> &str {
        self.state.reporter.name()
    }

    /// Returns the token that you should send to the protected resource with every read and write.
    /// See [`FencingToken`].
    pub fn fencing_token(&self) -> FencingToken {
        self.state.token
    }

    /// Returns the entry's attempt id. This is used by the simulation, where tokens can repeat.
    #[doc(hidden)]
    pub fn attempt(&self) -> AttemptId {
        self.state.attempt
    }

    /// Returns the path of the coordinator's lock file, for use with a
    /// [`JobRecord`](crate::backend::JobRecord).
    #[doc(hidden)]
    pub fn recovery_file(&self) -> Option<std::path::PathBuf> {
        self.state.engine.upgrade()?.recovery.as_ref()?.own_file()
    }

    /// Returns the state of the hold's session, for use by the CLI's watchdog.
    #[doc(hidden)]
    pub fn liveness(&self) -> &LivenessCell {
        &self.state.liveness
    }

    /// Returns `true` if the lock is still held, according to the local deadline.
    ///
    /// The local deadline is the time at which this process considers its session expired unless a
    /// renewal succeeds first.
    ///
    /// The result becomes `false` before the service can reassign the lock, provided that two
    /// conditions are met. This host's clock must run at the same rate as the service's (within
    /// 1%), and the service must not expire sessions early (see
    /// [`safe_deadline`](crate::backend::Capabilities::safe_deadline)).
    ///
    /// Because this method reads the clock itself, it is accurate even right after the process has
    /// been paused.
    ///
    /// Your process can still be paused and lose the lock between this check and whatever it does
    /// next. The only way to close that gap is to have the resource check a fencing token.
    #[doc(alias = "isAcquiredInThisProcess")]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.state.end_reason().is_none()
    }

    /// Waits until the lock is no longer held, then returns the cause.
    ///
    /// If the guard was released or dropped, the reason is
    /// [`LossReason::Released`](crate::LossReason::Released).
    ///
    /// If your session isn't renewed by its local deadline, a separate timer thread notifies you,
    /// even if the thread or runtime that sends the renewals is blocked. [`Held::expiring`],
    /// [`Held::cancellation_token`] and [`Held::unless_stopped`] rely on the same timer thread.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.explain(state.wait_ended().await) }
    }

    /// Explains why the lock is at risk of being lost.
    ///
    /// The result describes the loss that will occur unless the session is renewed in time. It is
    /// useful after an [early warning](Held::expiring), for example. This method returns `None` as
    /// long as renewals are succeeding. Once the lock is no longer held, the result describes what
    /// actually happened.
    pub fn impending_loss(&self) -> Option<Loss> {
        match self.state.end_reason() {
            Some(reason) => Some(self.state.explain(reason)),
            None => self.state.liveness.impending_loss(),
        }
    }

    /// Waits until failed session renewals have left the lock within `margin` of expiring.
    ///
    /// Use this as an early warning, and set `margin` to how long your task takes to stop. If you
    /// only stop the task once the lock is [lost](Held::lost), the task may still be running when
    /// the next holder starts. If a renewal succeeds after the warning but before the lock expires,
    /// you keep the lock.
    ///
    /// The margin is capped at a quarter of the TTL so that a healthy session never triggers the
    /// warning. On ZooKeeper, the cap can be lower if the TTL is less than three times the server's
    /// `tickTime`. The future also completes, without advance warning, if you release the lock or
    /// lose it for another reason, such as a revoked session or a paused process.
    ///
    /// You are also warned before the [maximum hold time](crate::Mutex::max_hold) runs out. For
    /// that warning, the margin is capped at half of the maximum hold time.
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

    /// Returns `true` if you have been asked to release the lock. See [`Held::asked_to_release`].
    pub fn is_asked_to_release(&self) -> bool {
        self.state.is_release_requested()
    }

    /// Waits until someone asks you to release the lock, and returns the name that the requester
    /// gave.
    ///
    /// The request itself doesn't release the lock. It takes about one round trip to arrive, but is
    /// never delivered during the first 50 ms or so after the lock is granted. If nobody asks, the
    /// future never completes.
    ///
    /// If your task is run by [`lead`](crate::Election::lead), a
    /// [partition](crate::group::Partition::run) or a [schedule](crate::Schedule::run), a release
    /// request also triggers the [cancellation token](Held::cancellation_token). Otherwise, you are
    /// free to ignore the request.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    #[doc(alias("makeRevocable", "RevocationListener"))]
    pub fn asked_to_release(&self) -> impl Future<Output = String> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.wait_release_requested().await.to_owned() }
    }

    /// Returns a token that is cancelled when your task should stop.
    ///
    /// The token is cancelled when the lock is released or lost, or when there is a *stop request*.
    /// After a stop request, [`Held::is_held`] remains `true` for a grace period so that your task
    /// can finish cleanly.
    ///
    /// | Holder | What causes a stop request |
    /// |---|---|
    /// | any | the coordinator's [shutdown](crate::Coordinator::shutdown) |
    /// | [`lead`](crate::Election::lead) | the above, its shutdown future, or a release request |
    /// | [partition](crate::group::Partition::run) | as for `lead`, or a moved or removed item |
    /// | [schedule](crate::Schedule::run) | as for `lead`, or the run's timeout |
    ///
    /// Each call returns a new token. If you cancel one yourself, only that token, its clones and
    /// its child tokens are affected.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.state.stop_token().child_token()
    }

    /// Returns an error if your task should stop.
    ///
    /// The check passes as long as the lock is held and the [cancellation
    /// token](Held::cancellation_token) hasn't been cancelled. It doesn't contact the service. Call
    /// it with `?` between steps, so that a task that is cut short returns an error and is never
    /// mistaken for one that finished. The error also converts into [`std::io::Error`].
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
    /// Each handle only knows about its own lock. If you hold nested locks, check every one of
    /// them.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Stopped`](crate::ErrorKind::Stopped) if the task should stop. If the
    /// lock is no longer held, the error includes the [cause](Error::loss).
    pub fn check_stop(&self) -> Result<(), Error> {
        // Read the token first, because the end of the hold cancels it too.
        let is_cancelled = self.state.stop_token().is_cancelled();
        self.check_ignoring_stop().map_err(Error::into_stopped)?;

        if is_cancelled {
            return Err(self.state.add_context(Error::stop_requested()));
        }
        Ok(())
    }

    /// Waits for `future`, returning early if your task should stop.
    ///
    /// Use this to wait for anything that is safe to abandon, such as a timer or the next message.
    /// It calls [`Held::check_stop`] before each poll, so you won't miss a stop request even if
    /// `future` is always ready.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn example(held: leasehold_core::Held) -> Result<(), leasehold_core::Error> {
    /// held.unless_stopped(tokio::time::sleep(Duration::from_secs(60))).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same error as [`Held::check_stop`]. On error, `future` is dropped at its
    /// current await point.
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    pub fn unless_stopped<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_unless_stopped(self, future)
    }

    /// Runs `work` for as long as the lock is held, **even after a stop request**.
    ///
    /// This is meant for steps that must finish during a shutdown, such as waiting for a child
    /// process to exit. Use [`Held::unless_stopped`] for everything else. If a leader keeps running
    /// after it is asked to stop, the next leader has to wait for the grace period plus one TTL.
    ///
    /// The lock's deadline is checked before every poll of `work`. If the process is paused and
    /// resumes after the deadline, `work` runs at most until it next yields, and is then dropped.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the lock is lost or released before
    /// `work` finishes, in which case `work` is dropped at its current await point. Requests that
    /// it has already sent can still take effect, so protect them with the fencing token.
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
    let mut ends: FuturesUnordered<_> = holds.map(Held::lost).collect();
    if ends.is_empty() {
        return pending().await;
    }
    ends.next().await;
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
