//! A session's local deadline, and the tasks that are tied to its lifetime.
//!
//! # Implementation
//!
//! 1. Each session has a [`LivenessCell`], updated by the backend's renewals. Its states are
//!    `Live{until}` ⇄ `Suspect{until}` → `Lost`. `Lost` is final.
//! 2. `until` is the local deadline: the time just *before* the last acknowledged renewal was sent,
//!    plus the TTL, minus a margin for clock drift. The service doesn't start counting the TTL
//!    until the renewal *arrives*, so the local deadline passes before the session expires.
//! 3. Every transition runs under a `watch` channel's lock and checks the clock first, so a reply
//!    that arrives after the deadline cannot revive the session. Readers, timers and renewals all
//!    agree on the state, whatever order they run in.
//! 4. [`LivenessCell::lost`] and [`LivenessCell::enforce_deadline`] each enforce the deadline with
//!    their own timer. The former is used by a few tasks on the driver, namely the session manager
//!    and the backend's tasks. The latter runs on the timer thread so that the deadline does not
//!    depend on the driver. By comparing how late the two timers fire, we can tell a paused process
//!    from a blocked driver.
//! 5. There can be many waiters and holders, so they use [`LivenessCell::wait_loss_noticed`]
//!    instead. That method has no timer. It only returns once the loss has been noticed, either by
//!    one of the tasks above or by code that reads the state.
//! 6. [`LivenessCell::expiring`] sleeps until shortly before the expected deadline, waking at least
//!    once per second to recheck the state. Renewals don't need to wake the sleeping task, because
//!    they can only extend the deadline.
//! 7. When the engine abandons a live session, it always does so by ignoring the session's
//!    renewals. That way, holders still get their early warning and keep their locks until the
//!    deadline.
//! 8. The transition to `Lost` stores the explanation first, so all observers get the same
//!    [`Loss`]. We never lock `state` while holding the lock on `record`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::contract::backend_error::BackendError;
use crate::contract::loss::{Loss, LossReason};
use crate::contract::renewal_record::{MAX_SLEEP, RenewalRecord, Thread};
use crate::util::environment::{Clock, Timestamp};
use crate::util::sync::Mutex;

/// The state of a session, as known to this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// The service is responding. The session's locks are held at least until the deadline.
    Live {
        /// The local deadline.
        until: Timestamp,
    },
    /// The service is not responding, but the session's locks are still held until the deadline.
    Suspect {
        /// The local deadline.
        until: Timestamp,
    },
    /// The session has ended permanently.
    Lost(LossReason),
}

/// The shared [`Liveness`] of a session, updated by the backend.
#[derive(Debug)]
pub struct LivenessCell {
    clock: Clock,
    state: watch::Sender<Liveness>,
    /// Cancelled after the state changes to `Lost`.
    ended: CancellationToken,
    reconnected: Notify,
    reconnections: AtomicU64,
    /// The upper limit on the margin for [`LivenessCell::expiring`].
    max_margin: Mutex<Duration>,
    /// Renewals are ignored as long as a clone of this `Arc` exists.
    ignoring: Arc<()>,
    record: Mutex<RenewalRecord>,
    /// Details of the loss, if the session was lost because its renewals failed.
    explained: OnceLock<Loss>,
}

/// While this guard exists, renewals don't extend the session's deadline.
pub(crate) struct IgnoredRenewals {
    _count: Arc<()>,
}

impl LivenessCell {
    /// Creates a cell for a live session.
    ///
    /// `sent_at` is when you sent the request that opened or last renewed the session. `ttl` is the
    /// TTL that the service granted in its reply.
    pub fn new(clock: Clock, sent_at: Timestamp, ttl: Duration) -> Self {
        let until = local_deadline(sent_at, ttl);
        let state = watch::Sender::new(Liveness::Live { until });
        let ended = CancellationToken::new();

        Self {
            record: Mutex::new(RenewalRecord::new(clock.now(), ttl)),
            explained: OnceLock::new(),
            clock,
            state,
            ended,
            reconnected: Notify::new(),
            reconnections: AtomicU64::new(0),
            max_margin: Mutex::new(ttl / 4),
            ignoring: Arc::default(),
        }
    }

    /// Specifies how close a healthy session can get to its deadline.
    ///
    /// This caps the `margin` of [`LivenessCell::expiring`] at half of `remaining`. You only need
    /// to call this method if your backend lets the remaining time drop below half the TTL between
    /// renewals. Calling it again can lower the cap, but never raises it.
    pub fn set_min_remaining(&self, remaining: Duration) {
        let mut max_margin = self.max_margin.lock();
        *max_margin = (*max_margin).min(remaining / 2);
    }

    /// Sets the server address to include in the description of a [`Loss`]. If the cell belongs to
    /// a session, the engine calls this method for you.
    pub fn set_endpoint(&self, endpoint: String) {
        self.record.lock().endpoint = endpoint;
    }

    /// Returns the clock that the deadline is measured against.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Records a successful renewal. `sent_at` is when the request was sent, and `ttl` is the TTL
    /// that the service granted.
    ///
    /// Returns `true` if the session is alive. A reply that arrives after the deadline does not
    /// revive the session.
    pub fn record_renewal(&self, sent_at: Timestamp, ttl: Duration) -> bool {
        self.transition(|state| {
            let is_ignored = Arc::strong_count(&self.ignoring) > 1;
            if is_ignored {
                return;
            }

            if let Liveness::Live { until } | Liveness::Suspect { until } = *state {
                let until = until.max(local_deadline(sent_at, ttl));
                *state = Liveness::Live { until };
                self.record.lock().record_answer(self.clock.now(), until);
            }
        });

        !matches!(*self.state.borrow(), Liveness::Lost(_))
    }

    /// Records that the renewal sent at `sent_at` might only keep the session alive for `ttl`.
    ///
    /// This moves the deadline earlier if necessary. When the deadline moves, a pending call to
    /// [`LivenessCell::expiring`] can return up to a second late.
    pub fn shorten(&self, sent_at: Timestamp, ttl: Duration) {
        self.transition(|state| {
            if let Liveness::Live { until } | Liveness::Suspect { until } = *state {
                *state = Liveness::Suspect { until: until.min(local_deadline(sent_at, ttl)) };
            }
        });
    }

    /// Ignores renewals until the returned guard is dropped. The deadline will pass unless you drop
    /// the guard in time for another renewal.
    pub(crate) fn ignore_renewals(&self) -> IgnoredRenewals {
        IgnoredRenewals { _count: self.ignoring.clone() }
    }

    /// Records that the service stopped responding or that a renewal failed with `error`.
    ///
    /// Call this for every error. If the session is later lost, the recorded errors are used to
    /// explain why.
    pub fn mark_suspect(&self, error: Option<&BackendError>) {
        let mut is_new_cause = false;
        self.transition(|state| {
            if let Liveness::Live { until } | Liveness::Suspect { until } = *state {
                *state = Liveness::Suspect { until };
                if let Some(error) = error {
                    is_new_cause = self.record.lock().record_failure(self.clock.now(), error);
                }
            }
        });

        if is_new_cause {
            self.state.send_modify(|_| {});
        }
    }

    /// Records that the session has reconnected.
    ///
    /// The engine responds by immediately checking its own state against the service, because the
    /// session may now be connected to a different server or to one that has lost data.
    pub fn mark_reconnected(&self) {
        self.reconnections.fetch_add(1, Ordering::Relaxed);
        self.reconnected.notify_one();
    }

    pub(crate) fn reconnections(&self) -> u64 {
        self.reconnections.load(Ordering::Relaxed)
    }

    /// Waits for the session to reconnect. Returns immediately if it has reconnected since the
    /// previous call returned. Only one task may call this method.
    pub(crate) async fn wait_reconnected(&self) {
        self.reconnected.notified().await;
    }

    /// Marks the session as lost. If it is already lost, the original reason is kept.
    pub fn end(&self, reason: LossReason) {
        self.transition(|state| {
            if !matches!(state, Liveness::Lost(_)) {
                *state = Liveness::Lost(reason);
            }
        });
    }

    /// Marks the session as ended because the client gave up after `error`.
    pub fn end_after(&self, error: &BackendError) {
        self.mark_suspect(Some(error));
        self.transition(|state| self.lose(state, LossReason::SessionEnded));
    }

    /// Converts `reason` into a [`Loss`]. If the session was lost after failed renewals and
    /// `reason` matches that loss, the result also explains why the renewals failed.
    pub fn explain(&self, reason: LossReason) -> Loss {
        match self.explained.get() {
            Some(loss) if *loss == reason => loss.clone(),
            _ => reason.into(),
        }
    }

    /// Returns the [`Loss`] that will occur unless a renewal succeeds, or `None` if the session is
    /// healthy. If the session is already lost, the result describes what actually happened.
    pub fn impending_loss(&self) -> Option<Loss> {
        let max_margin = *self.max_margin.lock();
        let until = match self.current() {
            Liveness::Lost(reason) => return Some(self.explain(reason)),
            Liveness::Live { until } if self.clock.now() + max_margin < until => return None,
            Liveness::Live { until } | Liveness::Suspect { until } => until,
        };

        Some(self.record.lock().explain(LossReason::DeadlinePassed, self.clock.now(), until))
    }

    /// Returns the current state, first marking the session as lost if the deadline has passed.
    pub fn current(&self) -> Liveness {
        let seen = *self.state.borrow();
        match seen {
            Liveness::Live { until } | Liveness::Suspect { until } if self.clock.now() >= until => {
                self.transition(|_| {});
                *self.state.borrow()
            }
            _ => seen,
        }
    }

    /// Returns `true` unless the session is lost.
    pub fn is_alive(&self) -> bool {
        !matches!(self.current(), Liveness::Lost(_))
    }

    /// Checks that the session is alive before an operation.
    ///
    /// # Errors
    /// Returns [`SessionLost`](crate::backend::BackendErrorKind::SessionLost) if the session is no
    /// longer alive.
    pub fn check_alive(&self, operation: &str) -> Result<(), BackendError> {
        if self.is_alive() { Ok(()) } else { Err(BackendError::session_ended(operation)) }
    }

    /// Like [`LivenessCell::is_alive`], but doesn't change the state or wake any tasks.
    pub(crate) fn is_alive_unchecked(&self) -> bool {
        match *self.state.borrow() {
            Liveness::Live { until } | Liveness::Suspect { until } => self.clock.now() < until,
            Liveness::Lost(_) => false,
        }
    }

    /// Subscribes to state changes.
    pub fn subscribe(&self) -> watch::Receiver<Liveness> {
        self.state.subscribe()
    }

    /// Waits until the session is lost.
    ///
    /// The future also marks the session as lost when the deadline passes. It normally does so
    /// within milliseconds, but can take up to a second after the machine resumes from suspend.
    /// Await it on the runtime that sends the renewals, because the future's timer is also used to
    /// detect whether that runtime is blocked.
    ///
    /// # Panics
    /// Panics unless polled in a Tokio runtime with timers enabled.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn lost(&self) -> LossReason {
        self.wait_lost_on(Thread::Driver).await
    }

    /// Like [`LivenessCell::lost`], but for a task on the [timer
    /// thread](crate::backend::timer_runtime). The engine spawns one such task per session.
    ///
    /// # Panics
    /// Panics unless polled in a Tokio runtime with timers enabled.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn enforce_deadline(&self) -> LossReason {
        self.wait_lost_on(Thread::Timer).await
    }

    async fn wait_lost_on(&self, thread: Thread) -> LossReason {
        let mut states = self.state.subscribe();
        loop {
            let until = match self.current() {
                Liveness::Lost(reason) => return reason,
                Liveness::Live { until } | Liveness::Suspect { until } => until,
            };

            let now = self.clock.now();
            let interval = self.record.lock().record_heartbeat(thread, now, until);
            let remaining = until.saturating_since(now).min(interval);

            let ends_earlier = states.wait_for(|state| match *state {
                Liveness::Live { until: new } | Liveness::Suspect { until: new } => new < until,
                Liveness::Lost(_) => true,
            });
            let _ = tokio::time::timeout(remaining, ends_earlier).await;
        }
    }

    /// Waits until the deadline is less than `margin` away or the session is lost.
    ///
    /// The margin is capped at a quarter of the TTL so that this future never completes while the
    /// session is healthy.
    ///
    /// # Panics
    /// Panics unless polled in a Tokio runtime with timers enabled.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn expiring(&self, margin: Duration) {
        while let Liveness::Live { until } | Liveness::Suspect { until } = self.current() {
            let to_deadline = until.saturating_since(self.clock.now());
            let left = to_deadline.saturating_sub(self.limit_margin(margin));
            if left.is_zero() {
                return;
            }

            let _ = tokio::time::timeout(left.min(MAX_SLEEP), self.ended.cancelled()).await;
        }
    }

    /// Returns the margin that [`LivenessCell::expiring`] applies.
    pub(crate) fn limit_margin(&self, margin: Duration) -> Duration {
        margin.min(*self.max_margin.lock())
    }

    /// Returns a new token that is cancelled once the session is found to be lost.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.ended.child_token()
    }

    /// Waits until the session is found to be lost.
    ///
    /// This future doesn't need a runtime. It has no timer of its own, so another task must await
    /// [`LivenessCell::enforce_deadline`] or [`LivenessCell::lost`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait_loss_noticed(&self) -> LossReason {
        loop {
            if let Liveness::Lost(reason) = self.current() {
                return reason;
            }
            self.ended.cancelled().await;
        }
    }

    /// Marks the session as lost after failed renewals. Called inside a transition.
    fn lose(&self, state: &mut Liveness, reason: LossReason) {
        if let Liveness::Live { until } | Liveness::Suspect { until } = *state {
            self.explained.get_or_init(|| self.record.lock().explain(reason, self.clock.now(), until));
            *state = Liveness::Lost(reason);
        }
    }

    /// Enforces the deadline and then applies `transition`, in one atomic step.
    fn transition(&self, transition: impl FnOnce(&mut Liveness)) {
        self.state.send_if_modified(|state| {
            let before = *state;
            if let Liveness::Live { until } | Liveness::Suspect { until } = *state
                && self.clock.now() >= until
            {
                self.lose(state, LossReason::DeadlinePassed);
            }

            transition(state);
            *state != before
        });

        if matches!(*self.state.borrow(), Liveness::Lost(_)) {
            self.ended.cancel();
        }
    }
}

/// Computes the local deadline from a renewal's send time and the granted TTL.
///
/// A margin (1% of the TTL plus 10 ms) is subtracted to allow for clock drift and timer resolution.
#[doc(hidden)]
pub fn local_deadline(sent_at: Timestamp, ttl: Duration) -> Timestamp {
    let margin = ttl / 100 + Duration::from_millis(10);
    sent_at + ttl.saturating_sub(margin)
}

/// A session's background tasks.
///
/// They all stop when the session is closed, dropped or lost, or when any one of them exits.
#[derive(Debug)]
pub struct SessionTasks {
    closing: CancellationToken,
}

impl SessionTasks {
    /// Creates the task set for an open session and spawns a task that enforces the deadline.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub fn new(liveness: &Arc<LivenessCell>) -> Self {
        let tasks = Self { closing: CancellationToken::new() };
        let liveness = Arc::clone(liveness);
        tasks.spawn(async move {
            liveness.lost().await;
        });
        tasks
    }

    /// Spawns a task.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closing = self.closing.clone();
        tokio::spawn(async move {
            closing.run_until_cancelled(task).await;
            closing.cancel();
        });
    }

    /// Returns the token that is cancelled when the tasks stop.
    pub fn closing(&self) -> &CancellationToken {
        &self.closing
    }
}

impl Drop for SessionTasks {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::{Context, Wake, Waker};

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    #[test]
    fn late_renewal_does_not_revive_an_expired_session() {
        let (clock, manual) = Clock::manual();
        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);

        manual.advance(Duration::from_secs(9));
        let sent_at = clock.now();
        manual.advance(Duration::from_secs(1));

        assert!(!cell.record_renewal(sent_at, TTL), "the answer came after the deadline");
        assert_eq!(cell.current(), Liveness::Lost(LossReason::DeadlinePassed));
        assert!(!cell.record_renewal(clock.now(), TTL), "lost is final");
    }

    #[test]
    fn renewals_count_from_send_time_and_never_shorten_the_deadline() {
        let (clock, manual) = Clock::manual();
        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);
        let early = clock.now();
        manual.advance(Duration::from_secs(3));
        let late = clock.now();

        assert!(cell.record_renewal(late, TTL) && cell.record_renewal(early, TTL));
        assert_eq!(cell.current(), Liveness::Live { until: local_deadline(late, TTL) });

        cell.mark_suspect(None);
        assert_eq!(cell.current(), Liveness::Suspect { until: local_deadline(late, TTL) });

        manual.advance(TTL - Duration::from_millis(111));
        assert!(cell.is_alive());
        manual.advance(Duration::from_millis(1));
        assert!(!cell.is_alive(), "1 % and 10 ms before the service's own expiry");
    }

    #[test]
    fn the_first_deadline_is_measured_from_the_opening_request() {
        let (clock, manual) = Clock::manual();
        let sent_at = clock.now();
        manual.advance(TTL / 2);

        let cell = LivenessCell::new(clock, sent_at, TTL);

        assert_eq!(cell.current(), Liveness::Live { until: local_deadline(sent_at, TTL) });
    }

    #[test]
    fn every_liveness_check_notices_a_missed_deadline_without_a_timer() {
        for is_alive in [LivenessCell::is_alive, LivenessCell::is_alive_unchecked] {
            let (clock, manual) = Clock::manual();
            let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);
            assert!(is_alive(&cell));

            manual.advance(TTL);
            assert!(!is_alive(&cell));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shortening_the_deadline_reschedules_a_running_timer() {
        let clock = Clock::tokio();
        let opened_at = clock.now();
        let cell = LivenessCell::new(clock.clone(), opened_at, TTL);
        let mut lost = pin!(cell.lost());
        assert!(lost.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());

        let short_ttl = Duration::from_millis(50);
        cell.shorten(opened_at, short_ttl);
        cell.shorten(opened_at, TTL);

        assert_eq!(lost.await, LossReason::DeadlinePassed);
        assert!(clock.now() < opened_at + short_ttl, "the loss was signalled after the session expired");
    }

    #[test]
    fn first_loss_reason_is_not_overwritten() {
        let (clock, manual) = Clock::manual();
        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);

        cell.end(LossReason::SessionEnded);
        manual.advance(TTL * 2);
        cell.end(LossReason::ShutDown);
        assert_eq!(cell.current(), Liveness::Lost(LossReason::SessionEnded));
    }

    #[tokio::test(start_paused = true)]
    async fn the_loss_is_signalled_at_the_deadline_and_not_before() {
        let clock = Clock::tokio();
        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);
        let until = local_deadline(clock.now(), TTL);
        assert_eq!(cell.lost().await, LossReason::DeadlinePassed);
        let late = clock.now().saturating_since(until);
        assert!(clock.now() >= until && late <= Duration::from_millis(2), "{late:?}");
    }

    #[derive(Default)]
    struct WakeCounter(AtomicU64);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_loss_noticed_wakes_when_a_liveness_check_detects_expiry() {
        let (clock, manual) = Clock::manual();
        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);
        let wakes = Arc::new(WakeCounter::default());
        let waker = Waker::from(wakes.clone());
        let mut noticed = pin!(cell.wait_loss_noticed());
        assert!(noticed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

        assert!(cell.record_renewal(clock.now(), TTL));
        cell.mark_suspect(None);
        assert_eq!(wakes.0.load(Ordering::SeqCst), 0, "the session is still alive");

        manual.advance(TTL);
        assert!(!cell.is_alive());
        assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
        assert_eq!(noticed.await, LossReason::DeadlinePassed);
        assert_eq!(
            cell.wait_loss_noticed().await,
            LossReason::DeadlinePassed,
            "a later wait also sees the loss"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn expiry_during_suspend_is_detected_within_a_second_of_resuming() {
        let (clock, manual) = Clock::manual();
        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);
        let awake = tokio::time::Instant::now();

        manual.advance(TTL);
        assert_eq!(cell.lost().await, LossReason::DeadlinePassed);

        let cell = LivenessCell::new(clock.clone(), clock.now(), TTL);
        let (reason, ()) = tokio::join!(cell.lost(), async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            manual.advance(TTL);
        });
        assert_eq!(reason, LossReason::DeadlinePassed);
        assert!(awake.elapsed() <= MAX_SLEEP + Duration::from_millis(20));
    }
}
