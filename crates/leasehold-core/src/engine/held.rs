//! The state of a hold, as its holder sees it.
//!
//! # Implementation
//!
//! `HoldState` is shared by the guard, the clones of [`Held`] and the acquisition's task. It ends once: whoever calls
//! [`HoldState::end`] first gives the reason, and everybody sees the same. [`Held::is_held`] does not wait to be told: it looks
//! at the session's local deadline itself, so a holder whose driver is starved does not believe longer than it may.
//!
//! *The token for the work* (`stop_token`) is made when somebody asks for it, since few do. Whoever ends the hold writes the reason and then looks
//! whether there is a token; whoever makes the token puts it there and then looks for a reason. Both have a fence between their two
//! steps, so one of them cancels it.
//!
//! A hold can be one of several turns on one entry ([`local_turn`]). It ends with the entry's hold, if not before.

mod local_turn;

use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{FutureExt, select_all};
use tokio::sync::SetOnce;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::{Liveness, LivenessCell, LossReason};
use crate::engine::queue_entry::QueueEntry;
use crate::engine::{Engine, LiveSession};
use crate::error::{Error, ErrorKind};
use crate::observability::Reporter;
use local_turn::ParentHold;

pub(crate) struct HoldState {
    reporter: Reporter,
    /// The entry that is held, for writes on condition of it.
    path: KeyPath,
    attempt: AttemptId,
    engine: Weak<Engine>,
    token: FencingToken,
    liveness: Arc<LivenessCell>,
    /// Decides why the hold is over.
    reason: OnceLock<LossReason>,
    /// Tells it.
    ended: SetOnce<LossReason>,
    /// Cancelled before `end_reason` tells, and when the coordinator drains.
    stop: OnceLock<CancellationToken>,
    /// The words of the caller that asks the holder to release, if there is one.
    release_requested_by: SetOnce<Arc<str>>,
    /// Whether the application has got it.
    delivered: AtomicBool,
    since: Instant,
    /// What it shares its entry with, if it does.
    parent: Option<ParentHold>,
}

impl HoldState {
    pub(crate) fn new(
        engine: &Arc<Engine>,
        reporter: Reporter,
        path: KeyPath,
        own: &QueueEntry,
        token: FencingToken,
    ) -> Self {
        reporter.hold_began();
        Self {
            reporter,
            path,
            attempt: own.attempt,
            engine: Arc::downgrade(engine),
            token,
            liveness: own.live.liveness().clone(),
            reason: OnceLock::new(),
            ended: SetOnce::new(),
            stop: OnceLock::new(),
            release_requested_by: SetOnce::new(),
            delivered: AtomicBool::new(false),
            since: Instant::now(),
            parent: None,
        }
    }

    /// Notes that the application has it.
    pub(crate) fn mark_delivered(&self) {
        // Whoever gives it up closes a channel or sends through it afterwards, which orders this before what is done about it.
        self.delivered.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_delivered(&self) -> bool {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Notes that somebody asks the holder to give up; the first one stays.
    pub(crate) fn request_release(&self, requester: &str) {
        let _ = self.release_requested_by.set(requester.into());
    }

    /// What is held.
    pub(crate) fn reporter(&self) -> &Reporter {
        &self.reporter
    }

    pub(crate) fn token(&self) -> FencingToken {
        self.token
    }

    /// Where the entry is that is held.
    pub(crate) fn entry(&self) -> (&KeyPath, AttemptId) {
        (&self.path, self.attempt)
    }

    /// Whether it is held over this coordinator.
    pub(crate) fn belongs_to(&self, engine: &Arc<Engine>) -> bool {
        std::ptr::eq(self.engine.as_ptr(), Arc::as_ptr(engine))
    }

    /// Ends the hold; the reason that stays is the first one.
    pub(crate) fn end(&self, reason: LossReason) -> LossReason {
        let mut held = None;
        let reason = *self.reason.get_or_init(|| {
            held = Some(self.since.elapsed());
            reason
        });
        // Not within: whoever records it may ask this hold something.
        if let Some(held) = held {
            self.reporter.hold_ended(self.attempt, self.token, held, reason);
        }
        // In this order: who is woken by the end sees everything ended.
        fence(Ordering::SeqCst);
        if let Some(stop) = self.stop.get() {
            stop.cancel();
        }
        let _ = self.ended.set(reason);
        reason
    }

    /// See [`Held::cancellation_token`].
    pub(crate) fn stop_token(&self) -> &CancellationToken {
        let stop = self.stop.get_or_init(|| match (&self.parent, self.engine.upgrade()) {
            (Some(parent), _) => parent.entry().stop_token().child_token(),
            (None, Some(engine)) => engine.draining.child_token(),
            // The hold went with it.
            (None, None) => CancellationToken::new(),
        });
        fence(Ordering::SeqCst);
        if self.reason.get().is_some() {
            stop.cancel();
        }
        stop
    }

    /// Why the hold is over, if it is.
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

    /// Whether the hold goes on, by the clock. Unlike [`HoldState::ended`], it wakes no task.
    pub(crate) fn is_held_unchecked(&self) -> bool {
        self.reason.get().is_none() && self.liveness.is_alive_unchecked()
    }

    /// How long it is held, if nothing is heard of the service any more.
    pub(crate) fn remaining(&self) -> Duration {
        match (self.end_reason(), self.liveness.current()) {
            (None, Liveness::Live { until } | Liveness::Suspect { until }) => {
                until.saturating_since(self.liveness.clock().now())
            }
            _ => Duration::ZERO,
        }
    }

    /// Resolves when the hold has been ended, with the reason.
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

    /// Asks the work to come to its end; the hold goes on.
    pub(crate) fn request_stop(&self) {
        self.stop_token().cancel();
    }

    /// Whether it is held in that session.
    pub(crate) fn is_in_session(&self, live: &LiveSession) -> bool {
        Arc::ptr_eq(&self.liveness, live.liveness())
    }

    /// The error of a release that nobody confirmed.
    pub(crate) fn unconfirmed_release_error(&self) -> Error {
        self.add_context(Error::new(
            ErrorKind::Unavailable,
            "release",
            "the service did not confirm it in time",
        ))
    }

    pub(crate) fn error(&self, operation: &'static str, reason: LossReason) -> Error {
        self.add_context(Error::lost(operation, reason))
    }

    pub(crate) fn add_context(&self, error: Error) -> Error {
        error.with_name(self.reporter.name().clone()).with_backend(self.reporter.backend())
    }
}

/// The fact of holding something: owned, `'static`, cheap to clone, to be handed to the tasks that work under a lock.
///
/// It does not keep the lock: the guard does, and when the guard is released or dropped every clone of its
/// `Held` says so. Once it is not held any more it never is again.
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

    /// The name of what is held.
    pub fn name(&self) -> &str {
        self.state.reporter.name()
    }

    /// The token to hand to the resource with every read and write; see [`FencingToken`].
    pub fn fencing_token(&self) -> FencingToken {
        self.state.token
    }

    /// Whether it is held, by the local deadline: `false` before the service can give the lock to somebody else,
    /// provided that this host's clock runs as fast as the service's (within 1 %) and that the service keeps its word, which not every one can
    /// promise ([`safe_deadline`](crate::Capabilities::safe_deadline)).
    ///
    /// It needs nobody to tell it: it looks at the clock itself, also where the driver does not come to run.
    ///
    /// What it cannot promise: that it is still held when the caller *acts* on the answer. The
    /// process may be paused in between; only the fencing token, checked by the resource, closes that gap.
    pub fn is_held(&self) -> bool {
        self.state.end_reason().is_none()
    }

    /// Resolves when the hold is over, with the reason; [`LossReason::Released`] if its guard gave it up.
    ///
    /// A deadline that passes is noticed by the session's driver, or by whoever asks [`Held::is_held`]. The library's own thread does so in time;
    /// on a [runtime of the application's](crate::CoordinatorBuilder::runtime) that is blocked it is told only when that runs again. The same goes
    /// for [`Held::cancellation_token`], and for [`Held::while_held`] while its work waits.
    ///
    /// # Cancel safety
    /// Dropping it changes nothing.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        let state = self.state.clone();
        async move { state.wait_ended().await }
    }

    /// Whether somebody has asked the holder to give up; see [`Held::asked_to_release`].
    pub fn is_asked_to_release(&self) -> bool {
        self.state.entry_hold().release_requested_by.initialized()
    }

    /// Resolves when somebody asks the holder to give up, with who asks in that one's own words. It is a request and no more: the
    /// hold goes on until it is released. Pending for ever if nobody asks.
    ///
    /// It is heard within about a round trip, some 50 ms after the grant at the earliest.
    ///
    /// # Cancel safety
    /// Dropping it changes nothing.
    pub fn asked_to_release(&self) -> impl Future<Output = String> + Send + 'static {
        let state = self.state.clone();
        async move { state.entry_hold().release_requested_by.wait().await.to_string() }
    }

    /// Cancelled when the work should stop: the hold is over, or the coordinator is shutting down (or
    /// [`Election::lead`](crate::Election::lead) is asked to) and waits for the work to end. In the second case
    /// [`Held::is_held`] still holds, so that work can be brought to a proper end.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.state.stop_token().clone()
    }

    /// Makes the work and runs it for as long as the hold lasts. It is not even made if the hold is over.
    pub(crate) async fn run_work<F, W>(&self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        self.while_held(async { work(self.clone()).await }).await
    }

    /// Runs `work` for as long as the hold lasts. It looks at the clock before each poll of `work`. After a pause beyond the deadline, `work` runs at
    /// most to its next await that has to wait. Then it is dropped.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold ended before `work` did; then `work` was dropped at
    /// the await it was at. What it had sent away by then still happens: fence it.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let worked = work_while_held(|| self.state.end_reason(), self.state.wait_ended(), work).await;
        worked.map_err(|reason| self.state.error("hold", reason))
    }
}

/// Returns the output of `work`, or the reason of the loss if the hold ends first. `ended` resolves at the end of the hold. `loss` looks at the clock, before
/// each poll of the work: after a pause, the runtime may poll the work before the task that reports the loss.
pub(crate) async fn work_while_held<L, F: Future>(
    loss: impl Fn() -> Option<L>,
    ended: impl Future<Output = L>,
    work: F,
) -> Result<F::Output, L> {
    let (mut ended, mut work) = (pin!(ended), pin!(work));
    poll_fn(|cx| {
        if let Some(loss) = loss() {
            return Poll::Ready(Err(loss));
        }
        if let Poll::Ready(loss) = ended.as_mut().poll(cx) {
            return Poll::Ready(Err(loss));
        }
        // The hold may have ended while the work ran.
        work.as_mut().poll(cx).map(|output| loss().map_or(Ok(output), Err))
    })
    .await
}

/// Resolves when one of these is held no longer; never, if there are none.
pub(crate) async fn any_lost(holds: impl Iterator<Item = &Held>) {
    let ends: Vec<_> = holds.map(|held| held.lost().boxed()).collect();
    if ends.is_empty() {
        return std::future::pending().await;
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
