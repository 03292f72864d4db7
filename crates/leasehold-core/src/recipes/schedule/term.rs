//! A leader's term, from grant to release. See [`super`] for the correctness argument.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::Instant;

use super::encoding::decode_state;
use super::last_read::LastRead;
use super::plan::{Outcome, Plan, Report};
use super::run::Run;
use super::state::State;
use super::timers::{LateTimer, Timeout, sleep_until};
use super::wall_time::{LATE_THRESHOLD, WallTime};
use super::watchdog::{GivenUp, PollWatchdog};
use super::{OPERATION, Schedule};
use crate::client::register::write::Update;
use crate::client::work::{WorkOutcome, describe_chain, report_error, report_panic, run_work};
use crate::contract::loss::LossReason;
use crate::contract::session::VersionedValue;
use crate::engine::held::Held;
use crate::engine::hold_task::StopPolicy;
use crate::engine::register_view::Freshness;
use crate::engine::stall::Stall;
use crate::error::{BoxError, Error, ErrorKind};
use crate::observability::ScheduleEvent;
use crate::util::panic::panic_message;

pub(super) struct Term<'a> {
    schedule: &'a Schedule,
    /// The hold on the leader's entry. Each run gets [its own hold](Term::new_run_hold) nested
    /// inside this one.
    held: &'a Held,
    stop_policy: &'a StopPolicy,
    watchdog: &'a PollWatchdog,
    last_read: &'a mut LastRead,
    stall: Stall,
    late_timer: LateTimer,
    /// The last write, while its outcome is unknown.
    unconfirmed: Option<Write>,
}

struct Write {
    value: Bytes,
    reports: Vec<Report>,
}

/// The stored state after a plan has been applied.
struct Planned {
    state: State,
    value: Bytes,
    planned_at: WallTime,
    wake_time: WallTime,
}

impl<'a> Term<'a> {
    pub(super) fn new(
        schedule: &'a Schedule,
        held: &'a Held,
        stop_policy: &'a StopPolicy,
        watchdog: &'a PollWatchdog,
        last_read: &'a mut LastRead,
    ) -> Self {
        let stall = Stall::new(schedule.engine());
        Self {
            schedule,
            held,
            stop_policy,
            watchdog,
            last_read,
            stall,
            late_timer: LateTimer::default(),
            unconfirmed: None,
        }
    }

    /// Runs due occurrences until a stop request arrives, the lock is lost or a run is
    /// unsuccessful.
    ///
    /// # Errors
    /// Returns the errors that loops don't retry, such as an unreadable state.
    pub(super) async fn lead<F, W>(&mut self, work: F) -> Result<(), Error>
    where
        F: FnOnce(Run) -> W + Clone,
        W: Future<Output = Result<(), BoxError>>,
    {
        self.watchdog.mark_idle(self.held.attempt());

        let stop = self.held.cancellation_token();
        while !stop.is_cancelled() {
            match self.step(work.clone()).await {
                Ok(ControlFlow::Continue(())) => {}
                Ok(ControlFlow::Break(())) => return Ok(()),
                Err(error) if matches!(error.kind(), ErrorKind::Lost | ErrorKind::Closed) => break,
                Err(error) => {
                    let pause = self.stall.retry_delay(error)?;
                    stop.run_until_cancelled(self.schedule.queue.sleep(pause)).await;
                }
            }
        }

        // The last write may have claimed an attempt.
        if self.unconfirmed.is_some() {
            self.record(&Outcome::NotStarted).await?;
        }
        Ok(())
    }

    /// Makes a plan, then either starts an attempt or waits.
    async fn step<F, W>(&mut self, work: F) -> Result<ControlFlow<()>, Error>
    where
        F: FnOnce(Run) -> W,
        W: Future<Output = Result<(), BoxError>>,
    {
        let planned = self.plan().await?;
        self.stall.end();
        self.late_timer.expect(&self.schedule.register, self.held, planned.state.next_start());

        let Some(run) = self.claimed_run(&planned.state) else {
            self.wait(planned).await?;
            return Ok(ControlFlow::Continue(()));
        };

        let run_hold = run.held.clone();
        let outcome = match self.watchdog.begin_work() {
            Ok(()) => self.attempt(run, work).await,
            Err(GivenUp) => Outcome::NotStarted,
        };

        let has_no_pending_write = run_hold.state().end_writes();
        let reason = run_hold.state().end_reason().unwrap_or(LossReason::Released);
        run_hold.state().end(reason);
        self.watchdog.mark_idle(self.held.attempt());

        let is_recorded = self.record(&outcome).await?;
        let may_go_on = outcome == Outcome::Succeeded && is_recorded && has_no_pending_write;
        Ok(if may_go_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    }

    async fn plan(&mut self) -> Result<Planned, Error> {
        let host = &self.schedule.engine().holder.host;
        let planned = self.update(Some(self.held), |plan| plan.advance(host)).await?;

        self.last_read.update(self.schedule, Some(&planned.state));
        Ok(planned)
    }

    /// Waits until the planned wake-up time, or until the state changes or the term should end.
    async fn wait(&self, planned: Planned) -> Result<(), Error> {
        let register = &self.schedule.register;
        let path = register.path(OPERATION)?;

        // Compare contents, because after a restore the same version can refer to another state.
        let Planned { value, planned_at, wake_time, .. } = planned;
        let differs = move |stored: Option<&VersionedValue>| {
            let is_unchanged = stored.is_some_and(|stored| stored.value.ends_with(&value));
            if is_unchanged { None } else { Some(()) }
        };

        tokio::select! {
            biased;
            () = self.held.state().stop_token().cancelled() => Ok(()),
            () = sleep_until(self.schedule.engine(), wake_time, planned_at) => Ok(()),
            changed = register.wait_for_register(OPERATION, &path, Freshness::NewRead, differs) => changed,
        }
    }

    /// Returns the run that the plan has claimed, if any.
    fn claimed_run(&self, state: &State) -> Option<Run> {
        let (occurrence, claim) = state.running()?;
        Some(Run {
            due: occurrence.due.into(),
            attempt: occurrence.attempts,
            is_requested: claim.is_requested,
            held: self.new_run_hold(),
            has_failed: Arc::default(),
        })
    }

    /// Returns a hold for a single run. It has the leader's entry and fencing token, and ends with
    /// the leader's hold, but can also be ended independently.
    fn new_run_hold(&self) -> Held {
        // A sub-order would rule out the token's short form, which 64-bit columns need.
        const NO_SUB_ORDER: u32 = 0;
        self.held.new_turn(NO_SUB_ORDER)
    }

    /// Runs the job under its timeout and reports the outcome.
    async fn attempt<F, W>(&self, run: Run, work: F) -> Outcome
    where
        F: FnOnce(Run) -> W,
        W: Future<Output = Result<(), BoxError>>,
    {
        if run.check_stop().is_err() {
            return Outcome::NotStarted;
        }
        self.report_start(&run);

        let run_hold = run.held.clone();
        let has_failed = run.has_failed.clone();
        let timeout =
            Timeout::start(self.schedule.engine(), self.held, self.stop_policy, self.schedule.timeout);

        // The error's methods are application code, so they count as part of the job.
        let work = async move |_| work(run).await.map_err(|error| describe_chain(&*error));
        let outcome = match run_work(&run_hold, work).await {
            WorkOutcome::Stopped(result) if has_failed.load(Ordering::SeqCst) => {
                WorkOutcome::Returned(result)
            }
            outcome => outcome,
        };
        self.classify_outcome(outcome, &timeout)
    }

    fn classify_outcome(&self, outcome: WorkOutcome<(), String>, timeout: &Timeout) -> Outcome {
        let reporter = self.held.state().reporter();
        let token = self.held.fencing_token();
        let error = match outcome {
            WorkOutcome::Returned(Ok(())) => return Outcome::Succeeded,
            WorkOutcome::Stopped(Ok(())) => {
                reporter.done_after_stop(token);
                return Outcome::Succeeded;
            }
            WorkOutcome::Stopped(Err(error)) if !timeout.has_passed() => {
                reporter.work_stopped(token, error);
                return Outcome::Stopped;
            }
            WorkOutcome::Panicked(panic) => {
                report_panic(self.schedule.engine(), self.held, &*panic);
                return Outcome::Failed(format!("the work has panicked: {}", panic_message(&*panic)));
            }
            WorkOutcome::Returned(Err(error)) | WorkOutcome::Stopped(Err(error)) => error,
            WorkOutcome::Lost(lost) => lost.detail().to_owned(),
        };

        let error = if timeout.has_passed() {
            let limit = humantime::format_duration(self.schedule.timeout);
            format!("the run has timed out after {limit}: {error}")
        } else {
            error
        };
        report_error(self.schedule.engine(), self.held, error.clone());
        Outcome::Failed(error)
    }

    /// Records the claim's outcome, even if the lock is no longer held. Returns `false` if a
    /// shutdown cut the retries short.
    async fn record(&mut self, outcome: &Outcome) -> Result<bool, Error> {
        let begun = Instant::now();
        let shutdown = &self.stop_policy.request;
        loop {
            let error = match self.update(None, |plan| plan.record(outcome)).await {
                Ok(_) => return Ok(true),
                Err(error) if error.kind() == ErrorKind::Closed => return Ok(false),
                Err(error) => error,
            };
            let pause = self.stall.retry_delay(error)?;

            // The session can stay alive while writes are rejected, as when the service is full.
            let can_keep_retrying =
                self.held.is_held() && begun.elapsed() < self.schedule.engine().options.ttl;
            if shutdown.is_cancelled() && !can_keep_retrying {
                return Ok(false);
            }
            self.schedule.queue.sleep(pause).await;
        }
    }

    /// Applies `change` to the stored state by compare-and-set, then emits the plan's reports.
    ///
    /// If `held` is given, the write is conditional on it. Only such a write can create the state.
    async fn update(
        &mut self,
        held: Option<&Held>,
        change: impl Fn(&mut Plan<'_>),
    ) -> Result<Planned, Error> {
        let Schedule { register, policy, .. } = self.schedule;
        let updated = register.update(OPERATION, held, |stored| {
            // An earlier write may have been applied without a reply.
            let applied = self.unconfirmed.take_if(|write| stored.value.as_ref() == Some(&write.value));
            if let Some(write) = applied {
                self.report(write.reports);
            }

            let state = decode_state(register, OPERATION, stored)?;
            match &state {
                Some(state) => self.last_read.update_pause(state),
                None => self.last_read.update(self.schedule, None),
            }

            let may_write = state.is_some() || held.is_some();
            let has_lost_pause = state.is_none() && self.last_read.was_paused();
            let mut plan = Plan::new(policy, self.held.attempt(), state, WallTime::now(register));
            if has_lost_pause {
                plan.restore_pause();
            }
            change(&mut plan);

            let value = plan.state.encode();
            let wake_time = plan.wake_time();
            let planned =
                Planned { state: plan.state, value: value.clone(), planned_at: plan.now, wake_time };
            if !may_write || stored.value.as_ref() == Some(&value) {
                self.unconfirmed = None;
                // The read reflects the leader's own writes, and `wait` notices any others.
                return Ok(Update::KeepUnconfirmed(planned));
            }

            self.unconfirmed = Some(Write { value: value.clone(), reports: plan.reports });
            Ok(Update::Write(value, planned))
        });
        let planned = updated.await?;

        if let Some(write) = self.unconfirmed.take() {
            self.report(write.reports);
        }
        Ok(planned)
    }

    fn report_start(&self, run: &Run) {
        let delay = WallTime::now(&self.schedule.queue).since(run.due.into());
        let is_late = run.attempt == 1 && !run.is_requested && delay > LATE_THRESHOLD;
        self.emit(ScheduleEvent::Started {
            token: run.fencing_token(),
            due: run.due,
            attempt: run.attempt,
            delay,
            is_late,
        });
    }

    fn report(&self, reports: Vec<Report>) {
        for report in reports {
            match report {
                Report::Succeeded { due, attempt } => {
                    self.emit(ScheduleEvent::Succeeded {
                        token: self.held.fencing_token(),
                        due: due.into(),
                        attempt,
                    });
                }
                Report::Failed { due, attempts } => {
                    self.emit(ScheduleEvent::Failed { due: due.into(), attempts });
                }
                Report::RunnerLost(error) => report_error(self.schedule.engine(), self.held, error),
                Report::PauseRestored => self.emit(ScheduleEvent::PauseRestored),
                Report::Skipped(range) => {
                    self.emit(ScheduleEvent::Skipped { first: range.first.into(), last: range.last.into() });
                    if let Some(hook) = &self.schedule.on_skip {
                        // The panic hook has already printed any panic, and the schedule must keep
                        // running.
                        let _ = catch_unwind(AssertUnwindSafe(|| hook(range.into())));
                    }
                }
            }
        }
    }

    fn emit(&self, event: ScheduleEvent) {
        self.held.state().reporter().schedule_event(&self.schedule.engine().alerts, event);
    }
}
