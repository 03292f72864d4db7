//! The state of a hold, as its holder sees it.
//!
//! # Implementation
//!
//! 1. The guard, the clones of [`Held`] and the acquisition task share a `HoldState`.
//! 2. A hold ends once. The first call of [`HoldState::end`] sets the reason for all observers.
//! 3. [`Held::is_held`] checks the session's local deadline itself. So it returns `false` in time
//!    even if no task has run. For tasks that wait, the timer [ends the hold](super::session_end).
//! 4. The cancellation token is created on demand, because few holders use it. `end` stores the
//!    reason and then checks for a token. `stop_token` stores the token and then checks for a
//!    reason. Both have a fence between their steps, so at least one cancels the token.
//! 5. Several holds can take turns on the same entry ([`local_turn`]). A turn ends at the latest
//!    with the entry's hold.
//! 6. A guarded write names the *confirmed* mode, which changes only after the service has applied
//!    the change. So the condition is true from the start of the write, or never.

mod condition;
mod local_turn;

use std::fmt;
use std::future::{Future, pending};
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::{FutureExt, select_all};
use tokio::sync::SetOnce;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::{Loss, LossReason};
use crate::contract::session::HeldEntry;
use crate::contract::session_deadline::{Liveness, LivenessCell};
use crate::engine::hold::{Hold, work_ignoring_stop, work_unless_stopped};
use crate::engine::open_holds::OpenHold;
use crate::engine::queue_entry::QueueEntry;
use crate::engine::{Engine, LiveSession};
use crate::error::{Error, ErrorKind};
use crate::observability::Reporter;
use crate::util::environment::{deadline_after, sleep_until_deadline};
use crate::util::sync::Mutex;
use crate::util::withdrawals::Withdrawal;
use local_turn::ParentHold;

pub(crate) struct HoldState {
    reporter: Reporter,
    /// The queue of the held entry, for guarded writes.
    path: KeyPath,
    attempt: AttemptId,
    modes: Mutex<EntryModes>,
    engine: Weak<Engine>,
    session: Weak<LiveSession>,
    token: FencingToken,
    liveness: Arc<LivenessCell>,
    /// The reason why the hold ended. The first writer wins.
    reason: OnceLock<LossReason>,
    /// A copy of `reason` that tasks can wait for.
    ended: SetOnce<LossReason>,
    /// Cancelled before `ended` is set, or at a request to stop.
    stop: OnceLock<CancellationToken>,
    /// `true` for the hold of a loop, where a release request is a request to stop.
    stops_when_asked: bool,
    /// The requester of the first release request.
    release_requested_by: SetOnce<Arc<str>>,
    /// The loss, once a forced release has been seen.
    forced: OnceLock<Loss>,
    /// `true` once the application has received the guard.
    delivered: AtomicBool,
    presence: Mutex<Presence>,
    since: Instant,
    limits: HoldLimits,
    /// The entry's hold, if this hold is a turn.
    parent: Option<ParentHold>,
}

/// The minimum and maximum hold time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HoldLimits {
    pub(crate) min: Duration,
    pub(crate) max: Option<Duration>,
}

impl HoldLimits {
    /// Returns the reason if the limits are invalid.
    pub(crate) fn invalid_reason(&self) -> Option<&'static str> {
        match self.max {
            Some(max) if max.is_zero() => Some("the maximum hold must not be zero"),
            Some(max) if max < self.min => Some("the maximum hold is shorter than the minimum"),
            _ => None,
        }
    }
}

/// The state of a hold's entry, for the coordinator's tries.
enum Presence {
    Queued,
    Leaving { _withdrawal: Withdrawal },
    Gone,
}

/// The modes of a held entry. They differ only during a change.
#[derive(Clone, Copy)]
struct EntryModes {
    confirmed: Mode,
    requested: Mode,
}

impl HoldState {
    pub(crate) fn new(
        engine: &Arc<Engine>,
        reporter: Reporter,
        own: &QueueEntry,
        token: FencingToken,
        limits: HoldLimits,
    ) -> Self {
        reporter.hold_began();
        Self {
            reporter,
            path: own.path.clone(),
            attempt: own.attempt,
            modes: Mutex::new(EntryModes { confirmed: own.mode, requested: own.mode }),
            engine: Arc::downgrade(engine),
            session: Arc::downgrade(&own.live),
            token,
            liveness: own.live.liveness().clone(),
            reason: OnceLock::new(),
            ended: SetOnce::new(),
            stop: OnceLock::new(),
            stops_when_asked: false,
            release_requested_by: SetOnce::new(),
            forced: OnceLock::new(),
            delivered: AtomicBool::new(false),
            presence: Mutex::new(Presence::Queued),
            since: Instant::now(),
            limits,
            parent: None,
        }
    }

    /// Lets `request` and a release request cancel the hold's token, instead of only the
    /// coordinator's shutdown.
    pub(crate) fn stopped_by(self, request: &CancellationToken) -> Self {
        Self { stop: request.child_token().into(), stops_when_asked: true, ..self }
    }

    pub(crate) fn mark_delivered(&self) {
        // Relaxed is enough: the task reads the flag only after the guard has sent on or closed the
        // command channel.
        self.delivered.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_delivered(&self) -> bool {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Makes the coordinator's tries wait for the withdrawal, unless the entry stays: for a
    /// minimum hold, or after a grace period.
    pub(crate) fn mark_leaving(&self) {
        let is_in_min_hold = self.is_delivered() && self.since.elapsed() < self.limits.min;
        if is_in_min_hold || self.reason.get() == Some(&LossReason::GracePassed) {
            return;
        }

        let mut presence = self.presence.lock();
        if matches!(*presence, Presence::Queued)
            && let Some(engine) = self.engine.upgrade()
        {
            *presence = Presence::Leaving { _withdrawal: engine.withdrawals.begin(self.path.as_str()) };
        }
    }

    /// Records the end of the withdrawal, and wakes the tries after unlocking.
    pub(crate) fn mark_gone(&self) {
        let _former = std::mem::replace(&mut *self.presence.lock(), Presence::Gone);
    }

    /// Records a release request. The first requester is kept.
    pub(crate) fn request_release(&self, requester: &str) {
        // The token comes first, so work that returns for the request counts as stopped.
        if self.stops_when_asked {
            self.stop_token().cancel();
        }
        let _ = self.release_requested_by.set(requester.into());
    }

    /// Records the requester of a forced release, before the end of the hold.
    pub(crate) fn record_forced_release(&self, requester: &str) {
        self.forced.get_or_init(|| Loss::forced(requester));
    }

    /// Adds the observed facts to `reason`.
    pub(crate) fn explain(&self, reason: LossReason) -> Loss {
        let forced = self.entry_hold().forced.get().filter(|loss| **loss == reason);
        forced.cloned().unwrap_or_else(|| self.liveness.explain(reason))
    }

    pub(crate) fn is_release_requested(&self) -> bool {
        self.entry_hold().release_requested_by.initialized()
    }

    /// Waits for a release request, and returns the requester.
    pub(crate) async fn wait_release_requested(&self) -> &str {
        self.entry_hold().release_requested_by.wait().await
    }

    pub(crate) fn reporter(&self) -> &Reporter {
        &self.reporter
    }

    pub(crate) fn limits(&self) -> HoldLimits {
        self.limits
    }

    pub(crate) fn token(&self) -> FencingToken {
        self.token
    }

    pub(crate) fn entry(&self) -> (&KeyPath, AttemptId) {
        (&self.path, self.attempt)
    }

    /// Returns the condition for a guarded write that begins now.
    pub(crate) fn held_entry(&self) -> HeldEntry {
        let mode = self.modes.lock().confirmed;
        HeldEntry { queue: self.path.clone(), attempt: self.attempt, order: self.token.order(), mode }
    }

    /// Records the mode of a change, before the request is sent.
    pub(crate) fn request_mode(&self, mode: Mode) {
        self.modes.lock().requested = mode;
    }

    /// Records that the service has applied a change.
    pub(crate) fn confirm_mode(&self, mode: Mode) {
        self.modes.lock().confirmed = mode;
    }

    /// Returns the reason why the service refused a guarded write that named `mode`. The service
    /// may know of a loss before the holder does.
    pub(crate) fn refusal_reason(&self, mode: Mode) -> LossReason {
        let is_given_up = !self.modes.lock().requested.requests_same_as(mode);
        self.end_reason().unwrap_or(if is_given_up { LossReason::Released } else { LossReason::EntryRemoved })
    }

    pub(crate) fn belongs_to(&self, engine: &Arc<Engine>) -> bool {
        std::ptr::eq(self.engine.as_ptr(), Arc::as_ptr(engine))
    }

    /// Ends the hold unless it has already ended. Returns the first reason.
    pub(crate) fn end(&self, reason: LossReason) -> LossReason {
        let mut held = None;
        let reason = *self.reason.get_or_init(|| {
            held = Some(self.since.elapsed());
            reason
        });
        // Report outside `get_or_init`, because a report in place may call back into this hold.
        if let Some(held) = held {
            self.reporter.hold_ended(self.attempt, self.token, held, self.explain(reason));
        }
        // Cancel the token first, so tasks woken by `ended` see it cancelled.
        fence(Ordering::SeqCst);
        if let Some(stop) = self.stop.get() {
            stop.cancel();
        }
        let _ = self.ended.set(reason);
        reason
    }

    /// See [`Held::cancellation_token`].
    pub(crate) fn stop_token(&self) -> &CancellationToken {
        let stop = self.stop.get_or_init(|| match (self.reason.get(), &self.parent, self.engine.upgrade()) {
            (None, Some(parent), _) => parent.entry().stop_token().child_token(),
            (None, None, Some(engine)) => engine.draining.child_token(),
            // The hold has ended, at the latest with the engine.
            _ => CancellationToken::new(),
        });

        fence(Ordering::SeqCst);
        if self.reason.get().is_some() {
            stop.cancel();
        }
        stop
    }

    /// Returns the reason if the hold has ended. Also checks the local deadline.
    pub(crate) fn end_reason(&self) -> Option<LossReason> {
        if let Some(reason) = self.reason.get() {
            return Some(*reason);
        }
        let over = match (&self.parent, self.liveness.current()) {
            (Some(parent), _) => parent.entry().end_reason(),
            (None, Liveness::Lost(reason)) => Some(reason),
            (None, _) => None,
        };
        over.map(|reason| self.end(reason))
    }

    /// Returns `true` if the hold and its deadline are still valid. Unlike
    /// [`HoldState::end_reason`], wakes no task.
    pub(crate) fn is_held_unchecked(&self) -> bool {
        self.reason.get().is_none() && self.liveness.is_alive_unchecked()
    }

    /// Returns the time until the local deadline, or zero if the hold has ended.
    pub(crate) fn remaining(&self) -> Duration {
        match (self.end_reason(), self.liveness.current()) {
            (None, Liveness::Live { until } | Liveness::Suspect { until }) => {
                until.saturating_since(self.liveness.clock().now())
            }
            _ => Duration::ZERO,
        }
    }

    /// Waits until the hold has ended, and returns the reason.
    pub(crate) async fn wait_ended(&self) -> LossReason {
        let ended = self.ended.wait();
        match &self.parent {
            None => *ended.await,
            Some(parent) => tokio::select! {
                biased;
                reason = ended => *reason,
                reason = parent.entry().ended.wait() => self.end(*reason),
            },
        }
    }

    /// Waits until the deadline of the session has passed, and returns the cause. Never completes
    /// if the session ends for another reason.
    pub(crate) async fn wait_deadline_passed(&self) -> BackendError {
        let reason = self.liveness.wait_loss_noticed().await;
        if reason != LossReason::DeadlinePassed {
            return pending().await;
        }
        self.liveness.explain(reason).to_backend_error()
    }

    /// Returns `true` if the hold has ended, or its deadline is nearer than `margin`.
    pub(crate) fn is_expiring(&self, margin: Duration) -> bool {
        self.remaining() <= self.liveness.limit_margin(margin) || self.is_near_max_hold(margin)
    }

    fn is_near_max_hold(&self, margin: Duration) -> bool {
        self.max_hold_warning(margin).is_some_and(|time| time <= Instant::now())
    }

    /// Returns the time of the early warning before the end of the maximum hold.
    fn max_hold_warning(&self, margin: Duration) -> Option<Instant> {
        let max = self.limits.max?;
        deadline_after(self.entry_hold().since, max - margin.min(max / 2))
    }

    /// Waits until the hold has ended, or its deadline is nearer than `margin`.
    pub(crate) async fn wait_expiring(&self, margin: Duration) {
        // The wait is a task of the timer, so the caller needs no tokio runtime.
        let timer = self.engine.upgrade().map(|engine| {
            let liveness = self.liveness.clone();
            let warning = self.max_hold_warning(margin);
            AbortOnDropHandle::new(engine.timer.spawn(async move {
                tokio::select! {
                    biased;
                    () = liveness.expiring(margin) => {}
                    () = sleep_until_deadline(warning) => {}
                }
            }))
        });
        if let Some(timer) = timer {
            tokio::select! {
                biased;
                _ = self.wait_ended() => {}
                _ = timer => {}
            }
        }
    }

    pub(crate) fn is_in_session(&self, live: &LiveSession) -> bool {
        Arc::ptr_eq(&self.liveness, live.liveness())
    }

    pub(crate) fn unconfirmed_release_error(&self, cause: Option<BackendError>) -> Error {
        const UNCONFIRMED: &str = "the service did not confirm the release in time";
        self.add_context(match cause {
            Some(cause) => {
                let message = format!("{UNCONFIRMED}: {}", cause.message());
                let kind = BackendErrorKind::Indeterminate;
                let remedy = cause.remedy().unwrap_or_default();
                let error = BackendError::new(kind, message).with_remedy(kind, remedy);
                Error::from_backend("release", Arc::new(error.with_source(cause)))
            }
            None => Error::new(ErrorKind::Indeterminate, "release", UNCONFIRMED),
        })
    }

    pub(crate) fn error(&self, operation: &'static str, reason: LossReason) -> Error {
        self.add_context(Error::lost(operation, self.explain(reason)))
    }

    pub(crate) fn add_context(&self, error: Error) -> Error {
        error.with_name(self.reporter.name().clone()).with_backend(self.reporter.backend())
    }
}

impl OpenHold for HoldState {
    fn check_session(&self) {
        if let Some(reason) = self.end_reason() {
            // An earlier caller may be blocked in its report, before it has woken any task.
            self.end(reason);
        }
    }

    fn lose(&self, reason: LossReason) {
        self.end(self.end_reason().unwrap_or(reason));
    }
}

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
        self.state.entry().1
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
    /// [`LossReason::Released`] if the guard was released or dropped.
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
        let ended = self.state.end_reason().map(|reason| self.state.explain(reason));
        ended.or_else(|| self.state.liveness.impending_loss())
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
    /// [`ErrorKind::Stopped`] otherwise. The error has the [loss](Error::loss) if the hold has
    /// ended.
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
        self.state.end_reason().map_or(Ok(()), |reason| Err(self.state.error("hold", reason)))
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
