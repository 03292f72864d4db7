//! An acquisition, from the call to the grant. [`crate::engine::hold_task`] continues from there.
//!
//! An acquisition adds an entry to the lock's queue and waits until the recipe's [`GrantRule`]
//! grants the entry. If the session or the entry is lost before the grant, a new *attempt* starts,
//! with a new entry at the end of the queue.
//!
//! ```text
//! get a session → enqueue → (read queue ⇄ wait) → hold → withdraw
//!       ↑____________|__________________|
//!       session or entry lost: new attempt
//! ```
//!
//! # Implementation
//!
//! 1. **A single task on the driver owns the entry.** It enqueues, waits, holds and withdraws.
//! 2. **Cancelling closes a channel.** The caller's future owns the receiver of the reply channel.
//!    The guard owns the sender of the command channel. When the application drops either, the task
//!    sees the closed channel and withdraws the entry. The task starts before it creates the entry,
//!    so it can clean up after a cancellation at any time. Dropping needs no runtime and never
//!    blocks.
//! 3. **A wake-up proves nothing.** The task reads the queue again and asks the rule, unless the
//!    backend [proves](WaitOutcome::First) that the entry is first. The task wakes when:
//!    - the target named by the rule changes (for a mutex, the predecessor);
//!    - its own entry changes, for example because an administrator removed it;
//!    - a recheck is due. For [`Decision::WaitOrPoll`], the expected change may never come, so the
//!      task rechecks soon after the enqueue, and then after each round of the session's
//!      [reconciliation](crate::engine::reconciliation).
//! 4. **The wait ends without a grant** if the session is lost or the caller *stops*. The caller
//!    stops when its future is dropped, its timeout expires, or the coordinator drains (begins to
//!    shut down).
//! 5. **The task watches its own entry only after a second**, which saves a watch for short waits.
//!    This relies on clause 3 of `Queue`: a state that shows a removal ahead also shows an earlier
//!    removal of the task's own entry. A backend that gives proofs states their limits.
//! 6. **A grant has three conditions**, checked in this order:
//!    - The rule grants the entry, in a state of the queue that contains the entry. If the backend
//!      [confirms grants](crate::backend::Queue::confirm_grant), the rule also grants it in the
//!      confirmed state.
//!    - The session is alive and its local deadline has not passed.
//!    - The caller is still waiting. Otherwise the [`Grant`] is dropped with the reply channel,
//!      which withdraws the entry.
//! 7. **A stopping caller never interrupts an enqueue or a withdrawal.** The caller gets its result
//!    immediately. The task awaits the enqueue, which the request timeout bounds, and then
//!    withdraws the entry. An enqueue is abandoned only if the session is lost before the caller
//!    stops.
//! 8. **An enqueue without a reply** may be applied later, even after the withdrawal. So the task
//!    permanently marks the attempt as `EnqueueStatus::Unknown`. A withdrawal with this status
//!    requires the backend to prevent the late request from creating an entry.
//! 9. **A withdrawal is retried** with backoff until the service confirms it or the session is
//!    lost. A shutdown waits for these tasks during its grace period.
//! 10. **The task is dropped only with its runtime.** Then `EndOnDrop` ends the hold, and the entry
//!     expires with the session.
//! 11. **The timeout pauses for a [pending expiry](crate::backend::Queue::pending_expiry)** that
//!     the caller would miss. The pause precedes the enqueue, and lasts at most the reported time
//!     and a request timeout.
//! 12. **A persistent acquisition [waits out refusals](crate::engine::stall).** It withdraws its
//!     entry before each pause, because it could not notice its grant.
//! 13. **A try first waits for the coordinator's [withdrawals](crate::util::withdrawals)** from the
//!     queue, within its timeout. So a dropped guard never makes the lock look busy.
//! 14. **An enqueue waits for the [window](crate::engine::window).** A caller that stops meanwhile
//!     has sent nothing. A try has no timeout of its own, so it awaits its first requests, which
//!     the window and the backend bound. After an error, the request timeout ends the try.
//! 15. **[Reports](crate::engine::long_waits) and [recovery](crate::engine::recovery)** run beside
//!     a wait. Their requests have tasks of their own, so they delay no grant.

use std::any::Any;
use std::convert::Infallible;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::contract::queue::{EnqueueOutcome, NewEntry, WaitOutcome};
use crate::engine::entry_value::{EntryValue, ValueFormat};
use crate::engine::held::{HoldLimits, HoldState};
use crate::engine::hold_task::{Grant, HoldTask, value_of_new_entry};
use crate::engine::queue_entry::{QueueEntry, transient_backoff};
use crate::engine::stall::Stall;
use crate::engine::window::Lane;
use crate::engine::{Engine, LiveSession, NoSession, long_waits};
use crate::error::{Error, ErrorKind};
use crate::observability::{AcquireOutcome, Reporter, Span, Tracked};
use crate::rules::{Decision, GrantRule};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::{Backoff, deadline_after, sleep_until_deadline};

/// The parameters of an acquisition.
pub(crate) struct AcquireRequest {
    pub(crate) operation: &'static str,
    pub(crate) name: Arc<str>,
    pub(crate) path: KeyPath,
    pub(crate) rule: &'static dyn GrantRule,
    pub(crate) mode: Mode,
    /// The application's value in the entry.
    pub(crate) payload: Bytes,
    pub(crate) timeout: AcquireTimeout,
    /// `true` to give up instead of waiting for contenders. `timeout` still limits the wait for the
    /// service.
    pub(crate) only_if_free: bool,
    pub(crate) limits: HoldLimits,
    /// An optional flag, set when the acquisition starts to wait behind contenders.
    pub(crate) waiting_flag: Option<Arc<AtomicBool>>,
    /// `true` for a step of a larger acquisition. Metrics count the hold, but not the outcome.
    pub(crate) is_step: bool,
    /// `true` to wait out refusals.
    pub(crate) is_persistent: bool,
    /// A reference that keeps the session open while the entry outlives its guard.
    pub(crate) _keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

impl AcquireRequest {
    fn reporter(&self, engine: &Engine) -> Reporter {
        Reporter::new(self.name.clone(), &self.path, engine.origin())
    }
}

pub(crate) type AcquireResult = Result<Option<Grant>, Error>;

/// Runs an acquisition in its own task. Returns `None` if the lock stayed busy until the timeout.
pub(crate) async fn acquire(engine: &Arc<Engine>, request: AcquireRequest) -> AcquireResult {
    let operation = request.operation;
    let name = request.name.clone();
    let backend = engine.backend_name;
    let (reply, answer) = oneshot::channel();
    let span = Span::acquisition(&request.reporter(engine), operation);
    engine.spawn(Acquisition { engine: engine.clone(), request, span }.run(reply));
    match answer.await {
        Ok(answer) => answer,
        Err(_) => Err(Error::new(ErrorKind::DriverGone, operation, LossReason::DriverGone.to_string())
            .with_name(name)
            .with_backend(backend)),
    }
}

/// The task's view of the caller.
struct Caller {
    reply: Option<oneshot::Sender<AcquireResult>>,
    since: Instant,
    deadline: Option<Instant>,
    /// `true` during the first requests of a try, which the deadline does not interrupt.
    ignores_deadline: bool,
    phase: AcquirePhase,
    /// Counts the caller in the gauge of waiters.
    waiter: Option<Tracked>,
    reporter: Reporter,
    attempt: Option<AttemptId>,
    /// The latest transient error of this attempt.
    last_error: Option<BackendError>,
    /// Present in a persistent acquisition, until the result.
    stall: Option<Box<Stall>>,
}

/// The reason why the caller stopped waiting.
enum AbortReason {
    Cancelled,
    TimedOut,
    Draining,
}

/// The outcome of an attempt.
enum AttemptOutcome {
    /// The caller has its result, and no further attempt follows.
    Done,
    /// The session or the entry was lost before the grant, so a new attempt follows.
    Retry,
    /// The service has refused, and a new attempt follows after this pause.
    RetryAfter(Duration),
}

/// The progress of an attempt, which determines the result of a timeout.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AcquirePhase {
    /// The service has not replied yet. A timeout is an error.
    Enqueuing,
    /// Contenders are ahead in the queue. A timeout returns `None`.
    Waiting,
    /// The rule has granted the entry, and the backend confirms the grant. A timeout is an error.
    Confirming,
}

struct Acquisition {
    engine: Arc<Engine>,
    request: AcquireRequest,
    span: Span,
}

impl Caller {
    /// Waits until the caller stops. Never completes once the caller has its result.
    async fn wait_stopped(&mut self, engine: &Engine) -> AbortReason {
        let Some(reply) = &mut self.reply else { return std::future::pending().await };
        tokio::select! {
            () = reply.closed() => AbortReason::Cancelled,
            () = engine.draining.cancelled() => AbortReason::Draining,
            () = sleep_until_deadline(self.deadline), if !self.ignores_deadline => AbortReason::TimedOut,
        }
    }

    fn respond(&mut self, answer: AcquireResult) {
        let outcome = match &answer {
            Ok(Some(_)) => AcquireOutcome::Acquired(self.since.elapsed()),
            // A try on a busy lock never waited, so it does not count as a timeout.
            Ok(None) if self.phase == AcquirePhase::Waiting => AcquireOutcome::TimedOut,
            Ok(None) => AcquireOutcome::Contended,
            Err(_) => AcquireOutcome::Failed,
        };
        self.respond_with_outcome(outcome, answer);
    }

    fn respond_with_outcome(&mut self, outcome: AcquireOutcome, answer: AcquireResult) {
        self.stall = None;
        self.waiter = None;
        if let Some(reply) = self.reply.take() {
            let token = answer.as_ref().map(|grant| grant.as_ref().map(|grant| grant.held().fencing_token()));
            // Report first, so the acquisition precedes any report of its release.
            self.reporter.acquisition_ended(self.attempt, self.since.elapsed(), outcome, token);
            // If the caller is gone, the grant is dropped here, which releases the lock.
            let _ = reply.send(answer);
        }
    }

    /// Responds with a refusal, unless the acquisition waits it out.
    fn refuse(&mut self, error: Error) -> AttemptOutcome {
        let pause = match &mut self.stall {
            Some(stall) => stall.pause_after(error),
            None => Err(error),
        };
        pause.map(AttemptOutcome::RetryAfter).unwrap_or_else(|error| {
            self.respond(Err(error));
            AttemptOutcome::Done
        })
    }

    fn is_answered(&self) -> bool {
        self.reply.is_none()
    }
}

/// The delay before a polling waiter's first recheck. By then, the replicas of all contenders
/// normally contain the waiter's entry.
const FIRST_RECHECK_DELAY: Duration = Duration::from_millis(200);

/// The interval of the checks for a pending expiry, which send no request.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Acquisition {
    async fn run(self, reply: oneshot::Sender<AcquireResult>) {
        let timeout = match self.request.timeout {
            // A try waits for no contender, but must wait for the service's reply.
            AcquireTimeout::Immediate => Some(self.engine.request_timeout),
            AcquireTimeout::After(timeout) => Some(timeout),
            AcquireTimeout::Never => None,
        };
        let since = Instant::now();
        let deadline = timeout.and_then(|timeout| deadline_after(since, timeout));
        let phase = AcquirePhase::Enqueuing;
        let reporter = self.subject().for_step(self.request.is_step);
        let stall = self.request.is_persistent.then(|| Box::new(Stall::new(&self.engine)));
        let mut caller = Caller {
            reply: Some(reply),
            since,
            deadline,
            ignores_deadline: false,
            phase,
            waiter: None,
            reporter,
            attempt: None,
            last_error: None,
            stall,
        };
        loop {
            let live = tokio::select! {
                biased;
                reason = caller.wait_stopped(&self.engine) => return self.respond_aborted(&mut caller, reason),
                live = self.engine.live_session() => live,
            };
            let outcome = match live {
                Ok(live) => self.attempt(live, &mut caller).await,
                Err(NoSession::Refused(error)) => caller.refuse(self.backend_error(error)),
                Err(NoSession::Closed) => return caller.respond(Err(self.closed_error())),
                // `acquire` reports the closed reply channel as `DriverGone`.
                Err(NoSession::DriverGone) => return,
            };
            match outcome {
                AttemptOutcome::Done => return,
                AttemptOutcome::Retry => {}
                // The next round responds to a caller that has stopped.
                AttemptOutcome::RetryAfter(pause) => {
                    drop(tokio::time::timeout(pause, caller.wait_stopped(&self.engine)).await)
                }
            }
        }
    }

    async fn attempt(&self, live: Arc<LiveSession>, caller: &mut Caller) -> AttemptOutcome {
        self.set_phase(caller, AcquirePhase::Enqueuing);
        caller.last_error = None;
        let mut own = QueueEntry::new(live, &self.request.path, self.request.mode, self.request.rule);
        let is_first_attempt = caller.attempt.replace(own.attempt).is_none();
        if self.request.only_if_free || caller.deadline.is_some() {
            let withdrawn = pin!(self.engine.withdrawals.wait(self.request.path.as_str()));
            if let Err(ended) = self.unless_stopped(&own, caller, withdrawn).await {
                return ended;
            }
        }
        if let Some(time) = caller.deadline.and_then(|_| own.queue.pending_expiry(own.mode))
            && let Err(ended) = Box::pin(self.wait_for_expiry(&own, time, caller)).await
        {
            return ended;
        }
        let value = value_of_new_entry(&self.engine, &self.request.payload, self.request.limits);
        caller.ignores_deadline = is_first_attempt && self.request.timeout == AcquireTimeout::Immediate;
        let waited = match self.enqueue(&mut own, &value, caller).await {
            Ok(contenders) => self.wait_for_grant(&own, contenders, caller).await,
            Err(ended) => Err(ended),
        };
        caller.ignores_deadline = false;
        let (announce, needs_check) = match waited {
            Ok(granted) => granted,
            Err(ended) => {
                self.withdraw_entry(&own, caller).await;
                return if caller.is_answered() { AttemptOutcome::Done } else { ended };
            }
        };
        let order = own.order;
        let is_polling = own.live.session.is_polling();
        let token = FencingToken::new(self.engine.epoch, order, 0);
        let span = Span::hold(&self.subject(), own.attempt, token);
        let reporter = self.subject().in_span(&span);
        let state = HoldState::new(&self.engine, reporter, &own, token, self.request.limits);
        // An entry's initial version is its order.
        let (grant, mut hold_task) = HoldTask::begin(self.engine.clone(), own, state, (value, order));
        caller.respond(Ok(Some(grant)));
        // Let the caller run first. If it releases immediately, the hold needs no watches.
        yield_now().await;
        let check = (needs_check && !is_polling).then(|| Box::pin(hold_task.check_grant(self.request.rule)));
        tokio::select! {
            biased;
            () = hold_task.run(announce) => AttemptOutcome::Done,
            Some(never) = OptionFuture::from(check) => match never {},
        }
    }

    /// Waits for an expiry that is due after `time`, unless the caller will be in the queue then.
    async fn wait_for_expiry(
        &self,
        own: &QueueEntry,
        time: Duration,
        caller: &mut Caller,
    ) -> Result<(), AttemptOutcome> {
        let begun = Instant::now();
        let limit = time.saturating_add(self.engine.request_timeout);
        let would_miss = |deadline: &mut Instant| self.request.only_if_free || *deadline - begun < limit;
        let Some(deadline) = caller.deadline.take_if(would_miss) else { return Ok(()) };
        let decided = pin!(async {
            while begun.elapsed() < limit && own.queue.pending_expiry(own.mode).is_some() {
                self.remove_dead(own);
                sleep(EXPIRY_CHECK_INTERVAL).await;
            }
        });
        let waited = self.unless_stopped(own, caller, decided).await;
        caller.deadline = deadline_after(deadline, begun.elapsed());
        waited
    }

    fn subject(&self) -> Reporter {
        self.request.reporter(&self.engine).in_span(&self.span)
    }

    fn set_phase(&self, caller: &mut Caller, phase: AcquirePhase) {
        caller.phase = phase;
        if phase == AcquirePhase::Waiting {
            caller.waiter.get_or_insert_with(|| caller.reporter.track_waiter());
        }
        if let (Some(stall), AcquirePhase::Waiting) = (&mut caller.stall, phase) {
            stall.end();
        }
        if let Some(waiting_flag) = &self.request.waiting_flag {
            waiting_flag.store(phase == AcquirePhase::Waiting, Ordering::Relaxed);
        }
    }

    /// Ensures that the entry neither exists nor can appear later. A caller that stops meanwhile
    /// gets its result immediately.
    async fn withdraw_entry(&self, own: &QueueEntry, caller: &mut Caller) {
        if !own.may_exist() {
            return;
        }
        // The entry of a busy try must not make the next try busy.
        let _withdrawal =
            self.request.only_if_free.then(|| self.engine.withdrawals.begin(self.request.path.as_str()));
        let withdrawn = own.withdraw(&self.engine, None);
        tokio::pin!(withdrawn);
        tokio::select! {
            biased;
            () = &mut withdrawn => {}
            reason = caller.wait_stopped(&self.engine) => {
                self.respond_aborted(caller, reason);
                withdrawn.await;
            }
        }
    }

    /// Creates the entry. Returns the contenders if the reply included them.
    async fn enqueue(
        &self,
        own: &mut QueueEntry,
        value: &EntryValue,
        caller: &mut Caller,
    ) -> Result<Option<Contenders>, AttemptOutcome> {
        let mut backoff = transient_backoff(&self.engine.random_source);
        let value = ValueFormat::of(&self.request.path).encode(value);
        loop {
            let entry = NewEntry {
                attempt: own.attempt,
                mode: self.request.mode,
                value: value.clone(),
                only_if_free: self.request.only_if_free,
            };
            let queue = own.queue.clone();
            let window = own.live.window.clone();
            let slot = match window.try_admit(Lane::New) {
                Some(slot) => Ok(slot),
                None => self.unless_stopped(own, caller, pin!(window.admit(Lane::New))).await?,
            };
            let mut enqueue = pin!(async { slot?.run(queue.enqueue(entry)).await });
            let enqueued = tokio::select! {
                biased;
                enqueued = &mut enqueue => enqueued,
                // An entry created by the abandoned request ends with the lost session.
                _ = own.live.liveness().wait_loss_noticed() => return Err(AttemptOutcome::Retry),
                reason = caller.wait_stopped(&self.engine) => {
                    self.respond_aborted(caller, reason);
                    enqueue.await
                }
            };
            match enqueued {
                Ok(EnqueueOutcome::Placed { order, contenders }) => {
                    own.order = order;
                    if caller.is_answered() {
                        return Err(AttemptOutcome::Done);
                    }
                    return Ok(contenders);
                }
                Ok(EnqueueOutcome::Busy) => return Err(self.give_up(own, caller).await),
                Err(error) => {
                    if error.kind() == BackendErrorKind::Indeterminate {
                        own.mark_enqueue_unknown();
                    }
                    if caller.is_answered() {
                        return Err(AttemptOutcome::Done);
                    }
                    self.handle_error(own, error, &mut backoff, caller).await?;
                }
            }
        }
    }

    /// Waits until the rule grants the entry. Returns the mode to announce, if any.
    /// The flag in the result is `true` if the grant rests on notifications that may be forged.
    async fn wait_for_grant(
        &self,
        own: &QueueEntry,
        mut contenders: Option<Contenders>,
        caller: &mut Caller,
    ) -> Result<(Option<Mode>, bool), AttemptOutcome> {
        let rule = self.request.rule;
        let mut backoff = transient_backoff(&self.engine.random_source);
        let mut first_recheck_at = Some(Instant::now() + FIRST_RECHECK_DELAY);
        let mut beside = pin!(self.beside_wait(own, caller.since));
        // A dead reader or member does not block this entry, but blocks or misleads other clients.
        let may_have_company = (own.mode != Mode::Exclusive || !rule.excludes())
            && contenders.as_ref().is_none_or(|contenders| contenders.len() > 1);
        // A rule that grants every entry cannot be misled.
        let may_be_misled = rule.excludes() && !self.engine.backend.capabilities().trusted_notifications;
        let mut needs_check = may_be_misled && contenders.is_none();
        loop {
            let mut decision = match contenders.take() {
                Some(contenders) => Ok(rule.decide(&contenders, own.attempt)),
                None => self.unless_stopped(own, caller, pin!(own.evaluate(rule))).await?,
            };
            if let Ok(granted @ Decision::Granted { .. }) = &decision
                && let Some(confirmation) = own.queue.confirm_grant(own.attempt)
            {
                caller.phase = AcquirePhase::Confirming;
                needs_check = false;
                let confirmed = pin!(own.evaluate_confirmed(rule, granted.clone(), confirmation));
                decision = self.unless_stopped(own, caller, confirmed).await?;
            }
            let target = match decision {
                // Check the deadline last, so an expired session never gets a grant.
                Ok(Decision::Granted { announce }) if own.live.liveness().is_alive() => {
                    if may_have_company {
                        self.remove_dead(own);
                    }
                    return Ok((announce, needs_check));
                }
                Ok(Decision::Granted { .. } | Decision::NotQueued) => return Err(AttemptOutcome::Retry),
                Ok(Decision::WaitFor(_) | Decision::WaitOrPoll(_)) if self.request.only_if_free => {
                    return Err(self.give_up(own, caller).await);
                }
                Ok(Decision::WaitFor(target)) => Ok((target, false)),
                Ok(Decision::WaitOrPoll(target)) => Ok((target, true)),
                Err(error) => Err(error),
            };
            needs_check = may_be_misled;
            let changed = match target {
                Ok((target, polls)) => {
                    caller.ignores_deadline = false;
                    self.set_phase(caller, AcquirePhase::Waiting);
                    let changed = pin!(async {
                        tokio::select! {
                            changed = own.wait_target_or_own_changed(target) => changed,
                            never = &mut beside => match never {},
                            () = self.wait_for_recheck(own, &mut first_recheck_at), if polls => Ok(WaitOutcome::ReadAgain),
                        }
                    });
                    self.unless_stopped(own, caller, changed).await?
                }
                Err(error) => Err(error),
            };
            match changed {
                Ok(WaitOutcome::First) => {
                    contenders = Some(Contenders::single(own.attempt, own.order, own.mode))
                }
                Ok(WaitOutcome::ReadAgain) => backoff = transient_backoff(&self.engine.random_source),
                Err(error) => self.handle_error(own, error, &mut backoff, caller).await?,
            }
        }
    }

    /// Waits until a recheck is due. Rechecks cover contenders that fail to announce their grant.
    async fn wait_for_recheck(&self, own: &QueueEntry, first_recheck_at: &mut Option<Instant>) {
        match *first_recheck_at {
            Some(first) => sleep_until(first).await,
            None => own.wait_reloaded().await,
        }
        *first_recheck_at = None;
    }

    /// Reports a long wait, and removes the entries of dead processes.
    async fn beside_wait(&self, own: &QueueEntry, since: Instant) -> Infallible {
        tokio::select! {
            never = long_waits::keep_reporting(&self.engine, own, since, || self.subject()) => never,
            never = self.keep_removing_dead(own) => never,
        }
    }

    async fn keep_removing_dead(&self, own: &QueueEntry) -> Infallible {
        let Some(recovery) = &self.engine.recovery else { return std::future::pending().await };
        Box::pin(recovery.keep_removing(&self.engine, own, || self.subject())).await
    }

    fn remove_dead(&self, own: &QueueEntry) -> Option<JoinHandle<bool>> {
        self.engine.recovery.as_ref()?.remove_dead(&self.engine, own, || self.subject())
    }

    /// Ends a try on a busy lock, unless entries of dead processes have just been removed.
    async fn give_up(&self, own: &QueueEntry, caller: &mut Caller) -> AttemptOutcome {
        if let Some(removal) = self.remove_dead(own) {
            caller.ignores_deadline = false;
            match self.unless_stopped(own, caller, pin!(removal)).await {
                Ok(Ok(true)) => return AttemptOutcome::Retry,
                Ok(_) => {}
                Err(ended) => return ended,
            }
        }
        caller.respond(Ok(None));
        AttemptOutcome::Done
    }

    /// Waits for `output`, unless the session is lost or the caller stops.
    ///
    /// `output` is passed pinned, because a future passed by value would take twice its size in
    /// every waiter.
    async fn unless_stopped<T>(
        &self,
        own: &QueueEntry,
        caller: &mut Caller,
        output: Pin<&mut impl Future<Output = T>>,
    ) -> Result<T, AttemptOutcome> {
        tokio::select! {
            output = output => Ok(output),
            _ = own.live.liveness().wait_loss_noticed() => Err(AttemptOutcome::Retry),
            reason = caller.wait_stopped(&self.engine) => {
                self.respond_aborted(caller, reason);
                Err(AttemptOutcome::Done)
            }
        }
    }

    /// Handles a backend error. Returns `Ok` after a delay if the request should be repeated on
    /// this session. Returns `Err` to end the attempt; with `Done`, the caller has its result.
    async fn handle_error(
        &self,
        own: &QueueEntry,
        error: BackendError,
        backoff: &mut Backoff,
        caller: &mut Caller,
    ) -> Result<(), AttemptOutcome> {
        caller.ignores_deadline = false;
        match error.kind() {
            BackendErrorKind::SessionLost => {
                own.live.liveness().end(LossReason::SessionEnded);
                Err(AttemptOutcome::Retry)
            }
            BackendErrorKind::Withdrawn | BackendErrorKind::NoEntry => Err(AttemptOutcome::Retry),
            _ if error.is_transient() => {
                if let Some(stall) = &mut caller.stall {
                    stall.record(&self.backend_error(Arc::new(error.duplicate())));
                }
                caller.last_error = Some(error);
                self.unless_stopped(own, caller, pin!(sleep(backoff.next_delay()))).await
            }
            _ => Err(caller.refuse(self.backend_error(Arc::new(error)))),
        }
    }

    /// Responds to a caller that has stopped waiting.
    fn respond_aborted(&self, caller: &mut Caller, reason: AbortReason) {
        // Never report `Indeterminate`: the caller certainly does not hold the lock.
        let last_error = caller.last_error.take().map(BackendError::into_unavailable).map(Arc::new);
        caller.respond(match reason {
            AbortReason::Cancelled => {
                return caller.respond_with_outcome(AcquireOutcome::Cancelled, Ok(None));
            }
            AbortReason::Draining => Err(self.closed_error()),
            AbortReason::TimedOut if caller.phase == AcquirePhase::Waiting => Ok(None),
            AbortReason::TimedOut => Err(match last_error.or_else(|| self.engine.connection_error()) {
                Some(error) => self.backend_error(error),
                None if caller.phase == AcquirePhase::Confirming => {
                    self.error(ErrorKind::Unavailable, "the replicas did not confirm the grant in time")
                }
                None => self.error(ErrorKind::Unavailable, "the service did not answer in time"),
            }),
        });
    }

    fn error(&self, kind: ErrorKind, detail: &str) -> Error {
        self.add_context(Error::new(kind, self.request.operation, detail))
    }

    fn backend_error(&self, error: Arc<BackendError>) -> Error {
        self.add_context(Error::from_backend(self.request.operation, error))
    }

    fn closed_error(&self) -> Error {
        self.error(ErrorKind::Closed, "the coordinator is shut down")
    }

    fn add_context(&self, error: Error) -> Error {
        error.with_name(self.request.name.clone()).with_backend(self.engine.backend_name)
    }
}
