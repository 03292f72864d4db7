//! One acquisition, from the call to the grant: the contention engine. What follows the grant is [`crate::engine::hold_task`].
//!
//! # Implementation
//!
//! **Who owns what.** An acquisition is one task, which its caller carries out at first and the driver's runtime soon
//! ([`crate::engine::inline_task`]). It alone talks to the service about its entry: it enqueues, waits, holds and withdraws. The caller's
//! future owns nothing but the receiving end of a channel, the guard nothing but the sending end of another. So whatever the
//! application drops, at whatever await, is a closed channel here, seen by the task, which then withdraws the entry: the
//! cleanup exists before the request that creates the entry is sent, and no drop has to do anything but close. Dropping
//! needs no runtime and never blocks.
//!
//! **States.**
//!
//! ```text
//! find a session → enqueue → look ⇄ wait → hold → withdraw → end
//!        ↑___________|__________|_____|  session lost, or entry removed: again, as a new attempt, at the queue's end
//! ```
//!
//! **Who wakes whom.** While waiting, the task is woken by the change that its rule named (for a mutex: the entry next
//! ahead), by a change of its own entry (an administrator removed it), by the loss of its session, by its caller's
//! end (dropped, out of time, coordinator draining). After every waking it looks at the queue again; nothing is
//! concluded from the waking itself. Where the rule names a change that somebody may fail to make
//! ([`Decision::WaitOrPoll`]), the task also looks again by itself: once soon after the enqueue, then slowly. The watch of the own entry is
//! armed only after a second: whoever is woken looks for its own entry first, so that until then a removal is found out when it matters, and a
//! wait costs no more than its enqueue, what it waits for, and its withdrawal.
//!
//! **A grant** needs three things, in this order: the rule grants by a look at the queue that contains the entry; the session's local
//! deadline has not passed; the caller still listens (the guard travels in the channel, and is
//! dropped with it, that is withdrawn, if nobody receives it). A session that is lost while waiting is never a grant.
//!
//! **At each await.** The task is dropped only with its runtime. Then the guard is told by `EndOnDrop`, and the service
//! removes the entry with the session. An enqueue is never dropped in flight: if the caller ends meanwhile, the caller is
//! answered at once, the enqueue is awaited (the backend bounds it by the request time-out), and the entry withdrawn. The same goes for a
//! withdrawal that is under way when the caller ends.
//! An enqueue that went unanswered even once marks the attempt as ambiguous for its whole life: it might be applied after the
//! withdrawal, and the backend must prevent that (`EnqueueStatus::Unknown`).
//!
//! **Withdrawing** goes on, with a backoff, until the service confirms it or the session is lost. These tasks are what a
//! shutdown waits for.

use std::any::Any;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::contract::backend::{EnqueueOutcome, EnqueueStatus, NewEntry};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::fencing_token::FencingToken;
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::LossReason;
use crate::engine::held::HoldState;
use crate::engine::hold_task::{Grant, HoldLimits, HoldTask, value_of_new_entry};
use crate::engine::inline_task::{is_polled_inline, poll_until_done};
use crate::engine::queue_entry::{EntryValue, QueueEntry, ValueFormat, transient_backoff};
use crate::engine::{Engine, LiveSession, NoSession};
use crate::error::{Error, ErrorKind};
use crate::observability::stats::{AcquireOutcome, StatsRecorder};
use crate::observability::{Reporter, Span};
use crate::rules::{Decision, GrantRule};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::{Backoff, RandomSource, sleep_until_deadline};

/// What to acquire, and how.
pub(crate) struct AcquireRequest {
    pub(crate) operation: &'static str,
    pub(crate) name: Arc<str>,
    pub(crate) path: KeyPath,
    pub(crate) rule: &'static dyn GrantRule,
    pub(crate) mode: Mode,
    /// What the entry says for the application.
    pub(crate) payload: Bytes,
    pub(crate) timeout: AcquireTimeout,
    /// Without waiting for anybody, however long the service may take to answer.
    pub(crate) only_if_free: bool,
    pub(crate) limits: HoldLimits,
    /// Where it shows whether others are ahead, if somebody wants to know that.
    pub(crate) waiting_flag: Option<Arc<AtomicBool>>,
    /// Where its outcome is counted.
    pub(crate) outcome_stats: Arc<StatsRecorder>,
    /// Where its hold is counted.
    pub(crate) stats: Arc<StatsRecorder>,
    /// What the entry needs as long as it is there, beyond what its guard keeps: a session that nobody closes.
    pub(crate) _keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

pub(crate) type AcquireResult = Result<Option<Grant>, Error>;

/// Acquires by a task on the driver; `None` when somebody else was there, until the request's timeout.
pub(crate) async fn acquire(engine: &Arc<Engine>, request: AcquireRequest) -> AcquireResult {
    let (operation, name, backend) = (request.operation, request.name.clone(), engine.backend_name);
    let (reply, answer) = oneshot::channel();
    let acquisition = Acquisition { engine: engine.clone(), request };
    let span = Span::acquisition(&acquisition.subject(), operation);
    let task = engine.start_inline(span.around(acquisition.run(reply)));
    match poll_until_done(&task, answer).await {
        Some(answer) => answer.map(|grant| grant.map(|grant| grant.with_task(task))),
        None => Err(Error::new(ErrorKind::DriverGone, operation, LossReason::DriverGone.to_string())
            .with_name(name)
            .with_backend(backend)),
    }
}

/// The caller's side of an acquisition as the task sees it.
struct Caller {
    reply: Option<oneshot::Sender<AcquireResult>>,
    since: Instant,
    deadline: Option<Instant>,
    phase: AcquirePhase,
    reporter: Reporter,
    attempt: Option<AttemptId>,
    /// Why the latest request of this attempt has failed, if that may pass.
    last_error: Option<BackendError>,
}

/// Why the caller does not wait any longer.
enum AbortReason {
    Cancelled,
    TimedOut,
    Draining,
}

/// How an attempt ended.
enum AttemptOutcome {
    /// The caller has its answer and nothing is left to do.
    Done,
    /// Without a grant, through no doing of the caller's: again.
    Retry,
}

/// Where an acquisition stands, which decides what running out of time means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AcquirePhase {
    /// The service has not answered yet.
    Enqueuing,
    /// It has, and others are ahead.
    Waiting,
}

struct Acquisition {
    engine: Arc<Engine>,
    request: AcquireRequest,
}

impl Caller {
    /// Resolves when the caller stops waiting; never again once it was answered.
    async fn wait_stopped(&mut self, engine: &Engine) -> AbortReason {
        let Some(reply) = &mut self.reply else { return std::future::pending().await };
        tokio::select! {
            () = reply.closed() => AbortReason::Cancelled,
            () = engine.draining.cancelled() => AbortReason::Draining,
            () = sleep_until_deadline(self.deadline) => AbortReason::TimedOut,
        }
    }

    fn respond(&mut self, answer: AcquireResult) {
        let outcome = match &answer {
            Ok(Some(_)) => AcquireOutcome::Acquired(self.since.elapsed()),
            // A time-out is a wait that the caller has cut, a busy try is none.
            Ok(None) if self.phase == AcquirePhase::Waiting => AcquireOutcome::TimedOut,
            Ok(None) => AcquireOutcome::Contended,
            Err(_) => AcquireOutcome::Failed,
        };
        self.respond_with_outcome(outcome, answer);
    }

    fn respond_with_outcome(&mut self, outcome: AcquireOutcome, answer: AcquireResult) {
        if let Some(reply) = self.reply.take() {
            let token = answer.as_ref().map(|grant| grant.as_ref().map(|grant| grant.held().fencing_token()));
            // Recorded first, so that the caller finds itself counted.
            self.reporter.acquisition_ended(self.attempt, self.since.elapsed(), outcome, token);
            // A guard that nobody receives is dropped here, which gives up its hold.
            let _ = reply.send(answer);
        }
    }

    fn is_answered(&self) -> bool {
        self.reply.is_none()
    }
}

/// When a waiter first looks again although nobody has said anything: when no copy of the queue that others decide by is older
/// than its entry, if all is well.
const FIRST_RECHECK_DELAY: Duration = Duration::from_millis(200);

/// When it does so from then on, for the case that somebody else is not well: between a quarter and a half of the TTL later; never, where no
/// clock reaches that.
fn next_recheck_at(ttl: Duration, random_source: &RandomSource) -> Option<Instant> {
    Instant::now()
        .checked_add(Backoff::with_random_source(ttl / 2, ttl / 2, random_source.clone()).next_delay())
}

impl Acquisition {
    async fn run(self, reply: oneshot::Sender<AcquireResult>) {
        let timeout = match self.request.timeout {
            // There is nobody to wait for, but the service must answer in some time.
            AcquireTimeout::Immediate => Some(self.engine.request_timeout),
            AcquireTimeout::After(timeout) => Some(timeout),
            AcquireTimeout::Never => None,
        };
        let since = Instant::now();
        let deadline = timeout.and_then(|timeout| since.checked_add(timeout));
        let (phase, reporter) =
            (AcquirePhase::Enqueuing, self.subject().counted_in(&self.request.outcome_stats));
        let mut caller =
            Caller { reply: Some(reply), since, deadline, phase, reporter, attempt: None, last_error: None };
        loop {
            let live = tokio::select! {
                biased;
                reason = caller.wait_stopped(&self.engine) => return self.respond_aborted(&mut caller, reason),
                live = self.engine.live_session() => live,
            };
            match live {
                Ok(live) => {
                    if let AttemptOutcome::Done = self.attempt(live, &mut caller).await {
                        return;
                    }
                }
                Err(NoSession::Refused(error)) => return caller.respond(Err(self.backend_error(error))),
                Err(NoSession::Closed) => return caller.respond(Err(self.closed_error())),
                // As if nobody answered.
                Err(NoSession::DriverGone) => return,
            }
        }
    }

    async fn attempt(&self, live: Arc<LiveSession>, caller: &mut Caller) -> AttemptOutcome {
        self.set_phase(caller, AcquirePhase::Enqueuing);
        caller.last_error = None;
        let queue = live.session.queue(&self.request.path);
        let mut own = QueueEntry::new(live, queue, self.request.mode, self.request.rule);
        caller.attempt = Some(own.attempt);
        let value = value_of_new_entry(&self.engine, &self.request.payload);
        let waited = match self.enqueue(&mut own, &value, caller).await {
            Ok(contenders) => self.wait_for_grant(&own, contenders, caller).await,
            Err(ended) => Err(ended),
        };
        let announce = match waited {
            Ok(announce) => announce,
            Err(ended) => {
                self.withdraw_entry(&own, caller).await;
                return if caller.is_answered() { AttemptOutcome::Done } else { ended };
            }
        };
        let order = own.order;
        let token = FencingToken::new(self.engine.epoch, order, 0);
        let state = HoldState::new(&self.engine, self.subject(), self.request.path.clone(), &own, token);
        // As long as nobody has changed the entry, its version is its order.
        let (grant, mut hold_task) =
            HoldTask::begin(self.engine.clone(), own, state, (value, order), self.request.limits);
        caller.respond(Ok(Some(grant)));
        // The caller goes on first: a hold that ends at once needs nobody to watch for its other ends.
        match announce {
            None if is_polled_inline() => hold_task.park().await,
            _ => yield_now().await,
        }
        let span = hold_task.span();
        span.around(hold_task.run(announce)).await;
        AttemptOutcome::Done
    }

    fn subject(&self) -> Reporter {
        let AcquireRequest { name, path, stats, .. } = &self.request;
        Reporter::new(name.clone(), path, self.engine.backend_name, stats.clone())
    }

    fn set_phase(&self, caller: &mut Caller, phase: AcquirePhase) {
        caller.phase = phase;
        if let Some(waiting_flag) = &self.request.waiting_flag {
            waiting_flag.store(phase == AcquirePhase::Waiting, Ordering::Relaxed);
        }
    }

    /// Sees to it that there is no entry and none can come to be. A caller that stops meanwhile is answered at once.
    async fn withdraw_entry(&self, own: &QueueEntry, caller: &mut Caller) {
        if !own.may_exist() {
            return;
        }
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

    /// Creates the entry, and answers what came with it.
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
            let mut enqueue = queue.enqueue(entry);
            let enqueued = tokio::select! {
                biased;
                enqueued = &mut enqueue => enqueued,
                // What is still on its way belongs to a session that is over.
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
                Ok(EnqueueOutcome::Busy { contenders }) => {
                    self.respond_busy(own, contenders.as_ref(), caller);
                    return Err(AttemptOutcome::Done);
                }
                Err(error) => {
                    if error.kind() == BackendErrorKind::Indeterminate {
                        own.enqueue_status = EnqueueStatus::Unknown;
                    }
                    if caller.is_answered() {
                        return Err(AttemptOutcome::Done);
                    }
                    self.handle_error(own, error, &mut backoff, caller).await?;
                }
            }
        }
    }

    /// Answers a try that met others: why they cannot agree, if the rule objects.
    fn respond_busy(&self, own: &QueueEntry, contenders: Option<&Contenders>, caller: &mut Caller) {
        if caller.is_answered() {
            return;
        }
        let conflict = contenders.and_then(|contenders| self.request.rule.conflict(contenders, own.mode));
        caller.respond(match conflict {
            Some(conflict) => Err(self.error(ErrorKind::Mismatch, &conflict)),
            None => Ok(None),
        });
    }

    /// Waits until the rule grants, and answers what it announces.
    async fn wait_for_grant(
        &self,
        own: &QueueEntry,
        mut contenders: Option<Contenders>,
        caller: &mut Caller,
    ) -> Result<Option<Mode>, AttemptOutcome> {
        let rule = self.request.rule;
        let mut backoff = transient_backoff(&self.engine.random_source);
        let mut recheck_at = Some(Instant::now() + FIRST_RECHECK_DELAY);
        loop {
            let decision = match contenders.take() {
                Some(contenders) => Ok(rule.decide(&contenders, own.attempt)),
                None => self.unless_stopped(own, caller, pin!(own.evaluate(rule))).await?,
            };
            let target = match decision {
                // The deadline is looked at last: a grant is never born stale.
                Ok(Decision::Granted { announce }) if own.live.liveness().is_alive() => return Ok(announce),
                Ok(Decision::Granted { .. } | Decision::NotQueued) => return Err(AttemptOutcome::Retry),
                Ok(Decision::Refused(conflict)) => {
                    caller.respond(Err(self.error(ErrorKind::Mismatch, &conflict)));
                    return Err(AttemptOutcome::Done);
                }
                Ok(Decision::WaitFor(_) | Decision::WaitOrPoll(_)) if self.request.only_if_free => {
                    caller.respond(Ok(None));
                    return Err(AttemptOutcome::Done);
                }
                Ok(Decision::WaitFor(target)) => Ok((target, None)),
                Ok(Decision::WaitOrPoll(target)) => Ok((target, recheck_at)),
                Err(error) => Err(error),
            };
            let changed = match target {
                Ok((target, poll_at)) => {
                    self.set_phase(caller, AcquirePhase::Waiting);
                    let changed = pin!(async {
                        tokio::select! {
                            changed = own.wait_target_or_own_changed(target) => changed,
                            () = sleep_until_deadline(poll_at) => {
                                recheck_at = next_recheck_at(own.live.session.ttl(), &self.engine.random_source);
                                Ok(())
                            }
                        }
                    });
                    self.unless_stopped(own, caller, changed).await?
                }
                Err(error) => Err(error),
            };
            match changed {
                Ok(()) => backoff = transient_backoff(&self.engine.random_source),
                Err(error) => self.handle_error(own, error, &mut backoff, caller).await?,
            }
        }
    }

    /// Waits for `output` as long as the session lives and the caller waits. It is pinned by whoever calls, since a future that is handed on
    /// takes its room twice, and every waiter has that.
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

    /// Decides what an error means: `Ok` to try again on this session, after a delay; `Err` to end the attempt, the
    /// caller answered if it is not to be made again.
    async fn handle_error(
        &self,
        own: &QueueEntry,
        error: BackendError,
        backoff: &mut Backoff,
        caller: &mut Caller,
    ) -> Result<(), AttemptOutcome> {
        match error.kind() {
            BackendErrorKind::SessionLost => {
                own.live.liveness().end(LossReason::SessionEnded);
                Err(AttemptOutcome::Retry)
            }
            BackendErrorKind::Withdrawn | BackendErrorKind::NoEntry => Err(AttemptOutcome::Retry),
            _ if error.is_transient() => {
                caller.last_error = Some(error);
                self.unless_stopped(own, caller, pin!(sleep(backoff.next_delay()))).await
            }
            _ => {
                caller.respond(Err(self.backend_error(Arc::new(error))));
                Err(AttemptOutcome::Done)
            }
        }
    }

    /// Answers a caller that stops waiting.
    fn respond_aborted(&self, caller: &mut Caller, reason: AbortReason) {
        // An acquisition leaves no doubt, whatever became of its requests.
        let unavailable = |error: BackendError| {
            BackendError::new(BackendErrorKind::Unavailable, error.to_string()).with_source(error)
        };
        let last_error = caller.last_error.take().map(unavailable).map(Arc::new);
        caller.respond(match reason {
            AbortReason::Cancelled => {
                return caller.respond_with_outcome(AcquireOutcome::Cancelled, Ok(None));
            }
            AbortReason::Draining => Err(self.closed_error()),
            AbortReason::TimedOut if caller.phase == AcquirePhase::Waiting => Ok(None),
            AbortReason::TimedOut => Err(match last_error.or_else(|| self.engine.connection_error()) {
                Some(error) => self.backend_error(error),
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
