//! The decision when a job must end.
//!
//! # Implementation
//!
//! 1. A single loop runs until the job has ended. So a loss or the deadline still takes effect
//!    during a grace period.
//! 2. Each branch signals the job first. Its message is printed by a separate thread
//!    ([`print_notes_aside`](crate::output::print_notes_aside)), so a full stderr delays nothing.
//! 3. After the local deadline, the next holder may run. So the grace period of an outage lies
//!    before the deadline, and the deadline brings SIGKILL. The early SIGTERM is final, because the
//!    job cannot be told to continue.
//! 4. The job's events come first: if the command exited while this process was stopped, the loss
//!    did not end the command. [`run`] checks for a loss afterwards.
//! 5. A job that is retried is ended as a whole if its first process fails. Otherwise its workers
//!    would run beside the retry.
//! 6. This process may be stopped at any time, so the watchdog has a [deadline](super::deadline)
//!    too. While the lock is held, this is the local deadline, also in the grace period after a
//!    signal or `--max-hold`. After a loss, it is the end of the grace period. With
//!    `--on-lost warn` there is none.
//! 7. The watchdog's kill counts as a loss even if the lock is still held. This happens if a
//!    renewal was in time, but this process was too late to forward it.
//! 8. A job that may finish can exit with 0 for a signal that has not reached the witness yet. So
//!    after SIGTERM, the loop waits briefly for the witness before it judges the exit. The watchdog
//!    keeps the deadline meanwhile.

use std::ffi::OsString;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use leasehold::{ErrorKind, Loss, LossReason};
use leasehold_core::backend::{JOB_VARIABLE, job_ids};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::hold::Hold;
use super::job::{Job, JobEnd, JobEvent, sleep_until_some};
use super::limits::{JobPolicy, Limits, OnAsked, OnLost};
use super::signals::Signals;
use crate::exit::{CliError, CliResult, Exit, LOST, OS};
use crate::output::note;

/// The end of a command that this process has not terminated.
pub(crate) struct Outcome {
    /// The exit of the first process.
    pub(crate) exit: Exit,
    /// `true` if a signal or a request for the lock has told the command to stop, and the command
    /// has not failed by itself.
    pub(crate) is_interrupted: bool,
}

/// Runs the command while the lock is held, then releases the lock, but not before `min_hold`.
pub(crate) async fn run(
    name: &str,
    guard: impl Hold,
    command: &[OsString],
    limits: &Limits,
    min_hold: Duration,
    signals: &mut Signals,
) -> CliResult {
    let acquired = Instant::now();
    let policy = JobPolicy::new(limits);
    // Without the watchdog's record, no recovery can cut the minimum hold short.
    let recovery_file = guard.recovery_file();
    let record = if min_hold.is_zero() { recovery_file } else { None };

    let supervised = supervise(name, &guard, command, &[], policy, record, signals).await;
    let mut outcome = supervised.map(|ended| ended.exit);
    let was_lost = policy.needs_lock() && !guard.is_held();

    // `Mutex::min_hold` would cover only mutexes, and a signal could not end its wait.
    if let Some(rest) = min_hold.checked_sub(acquired.elapsed())
        && matches!(outcome, Ok(Exit::Status(_)))
        && !signals.is_exit_requested()
    {
        tokio::select! {
            () = sleep(rest) => {}
            reason = guard.lost() => note(&format!("{name:?} was lost before --min-hold elapsed: {reason}")),
            _ = guard.asked_to_release(), if limits.on_asked == OnAsked::Term => {}
            signal = signals.next_terminating(|| ()) => {
                // The job has ended, so a scheduler that sends SIGTERM still gets its status.
                if signal != Signal::TERM {
                    outcome = Ok(Exit::Signal(signal));
                }
            }
        }
    }

    match guard.release().await {
        Ok(()) => outcome,
        Err(error) if error.kind() == ErrorKind::Lost && was_lost && outcome.is_ok() => {
            let message = format!("{name:?} was lost before the command finished: {}", error.detail());
            Err(CliError::new(LOST, message))
        }
        // The outcome already reports the loss, or the loss does not matter.
        Err(error) if error.kind() == ErrorKind::Lost => outcome,
        Err(error) => {
            note(&CliError::from(error).message);
            outcome
        }
    }
}

/// Runs the command while the lock is held. Sets the `variables`, or removes them if they are
/// `None`. Dropping the future kills the job. If this process dies, the watchdog records the end
/// of the job in the lock file `record`.
pub(crate) async fn supervise(
    name: &str,
    guard: &impl Hold,
    command: &[OsString],
    variables: &[(&str, Option<String>)],
    policy: JobPolicy<'_>,
    record: Option<PathBuf>,
    signals: &mut Signals,
) -> Result<Outcome, CliError> {
    if policy.needs_lock() && !guard.is_held() {
        let loss = guard.lost().await;
        return Err(CliError::new(LOST, format!("{name:?} was lost before the command started: {loss}")));
    }

    let mut environment = vec![
        ("LEASEHOLD_TOKEN", guard.fencing_token().map(|token| token.to_string())),
        ("LEASEHOLD_NAME", Some(name.to_owned())),
        (JOB_VARIABLE, Some(job_ids().to_string())),
    ];
    environment.extend_from_slice(variables);

    let session = if policy.needs_lock() { Some(guard.liveness()) } else { None };
    let job = Job::start(command, &environment, record.as_deref(), session, policy).await?;

    Supervisor::new(name, guard, policy, job).run(signals).await
}

/// The state of a supervision.
struct Supervisor<'a, H> {
    name: &'a str,
    guard: &'a H,
    policy: JobPolicy<'a>,
    job: Job,
    /// The first reason to terminate the job.
    cause: Option<CliError>,
    /// The exit of the first process, once it is reported.
    exit: Exit,
    /// `true` if the first process has failed by itself, and not because it was told to stop.
    has_failed: bool,
    /// The end of `--max-hold`, until it has passed.
    max_hold_at: Option<Instant>,
    /// `true` after the early warning of the deadline.
    is_expiring: bool,
    is_lost: bool,
    is_asked: bool,
    had_sigterm: bool,
}

impl<'a, H: Hold> Supervisor<'a, H> {
    fn new(name: &'a str, guard: &'a H, policy: JobPolicy<'a>, job: Job) -> Self {
        Self {
            name,
            guard,
            policy,
            job,
            cause: None,
            exit: Exit::Status(OS),
            has_failed: false,
            max_hold_at: policy.limits.max_hold.and_then(|time| Instant::now().checked_add(time)),
            is_expiring: false,
            is_lost: false,
            is_asked: false,
            had_sigterm: false,
        }
    }

    /// Handles the events of the job, the lock and this process until the job has ended.
    async fn run(mut self, signals: &mut Signals) -> Result<Outcome, CliError> {
        let mut lost = self.guard.lost();
        let mut expiring = self.guard.expiring(self.policy.limits.grace);
        let mut asked = self.guard.asked_to_release();

        loop {
            tokio::select! {
                biased;
                event = self.job.next_event() => {
                    let flow = self.handle_event(event, signals).await;
                    if flow.is_break() {
                        break;
                    }
                }
                loss = &mut lost, if !self.is_lost => self.handle_loss(&loss),
                () = &mut expiring, if self.awaits_early_warning() => self.handle_early_warning().await,
                () = sleep_until_some(self.max_hold_at) => self.handle_max_hold(),
                asker = &mut asked, if !self.is_asked => self.handle_request(&asker),
                signal = signals.next() => self.handle_signal(signal),
            }
        }

        self.finish().await
    }

    /// Breaks if the supervision is over.
    async fn handle_event(&mut self, event: JobEvent, signals: &Signals) -> ControlFlow<()> {
        match event {
            JobEvent::Exited { exit, by_signal } => return self.handle_exit(exit, by_signal, signals).await,
            JobEvent::Gone => return ControlFlow::Break(()),
            JobEvent::Stopped { requested } => self.handle_stop(requested, signals),
            JobEvent::OutOfReach => note(
                "one of the command's processes belongs to another user and cannot be killed; waiting \
                 for it to exit",
            ),
            JobEvent::WatchdogDied => self.record(OS, "the watchdog process died".to_owned()),
        }
        ControlFlow::Continue(())
    }

    /// Judges the exit of the first process. Breaks if the remaining processes may survive.
    async fn handle_exit(&mut self, exit: Exit, by_signal: bool, signals: &Signals) -> ControlFlow<()> {
        self.exit = exit;

        let is_exit_requested = signals.is_exit_requested();
        if is_exit_requested && self.job.may_finish() {
            self.job.wait_for_witness().await;
        }

        let is_finishing = is_exit_requested && self.job.may_finish();
        let is_stopped = is_exit_requested && !is_finishing;
        self.has_failed = (is_finishing && by_signal) || has_crashed(exit, by_signal, &self.job);

        self.job.handle_exit(exit, by_signal || is_stopped);
        if self.job.is_interrupted() {
            return ControlFlow::Continue(());
        }

        // Nothing has told the command to stop, so its status alone decides.
        self.has_failed = exit != Exit::SUCCESS;
        if self.has_failed && self.policy.is_retried {
            self.job.terminate(self.policy.limits.grace);
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }

    /// Stops this process together with the job, and continues the job afterwards.
    fn handle_stop(&mut self, requested: bool, signals: &Signals) {
        // A SIGCONT has cancelled the stop request for both processes.
        if requested && !signals.is_stop_requested() {
            return self.job.resume();
        }
        // A stop of this process would hold the signal back, as after `kill %1`.
        if signals.is_exit_unreported() {
            return self.job.resume();
        }

        self.job.suspend();
        signals.mark_continued();

        // If the lock has expired during the stop, the next round handles the loss.
        if !self.policy.needs_lock() || self.guard.is_held() {
            self.job.resume();
        }
    }

    fn handle_loss(&mut self, loss: &Loss) {
        self.is_lost = true;

        let why = format!("{:?} was lost: {loss}", self.name);
        if !self.policy.needs_lock() {
            return note(&format!("{why}; the command continues without the lock"));
        }

        if self.is_expiring || *loss == LossReason::DeadlinePassed {
            self.job.kill();
        } else {
            self.end_job();
        }
        self.job.expire_at_kill();

        self.record(LOST, why);
    }

    fn awaits_early_warning(&self) -> bool {
        self.policy.limits.on_lost == OnLost::Term && !self.is_expiring && !self.is_lost
    }

    /// Starts the grace period that lies before the deadline.
    async fn handle_early_warning(&mut self) {
        if !self.guard.is_held() {
            let loss = self.guard.lost().await;
            return self.handle_loss(&loss);
        }

        self.is_expiring = true;
        self.job.terminate(self.policy.limits.grace);

        let cause = match self.guard.impending_loss() {
            Some(loss) => loss.to_string(),
            None => "a renewal was late".to_owned(),
        };
        self.record(LOST, format!("{:?} is about to be lost: {cause}", self.name));
    }

    fn handle_max_hold(&mut self) {
        self.max_hold_at = None;
        self.end_job();

        let limit = humantime::format_duration(self.policy.limits.max_hold.unwrap_or_default());
        let option = self.policy.max_hold_option;
        self.record(LOST, format!("{:?} was held for {limit}, the limit set by {option}", self.name));
    }

    fn handle_request(&mut self, asker: &str) {
        self.is_asked = true;

        let action = match self.policy.limits.on_asked {
            OnAsked::Term => {
                self.job.interrupt(Signal::TERM);
                "sending SIGTERM to the command"
            }
            OnAsked::Ignore => "the command continues",
        };
        note(&format!("{:?}: release requested by {}; {action}", self.name, asker.escape_debug()));
    }

    fn handle_signal(&mut self, signal: Signal) {
        if signal != Signal::TERM || self.had_sigterm {
            return self.job.forward(signal);
        }

        self.had_sigterm = true;
        self.job.request_stop();

        if self.job.may_finish() {
            let time = humantime::format_duration(self.policy.finish_time);
            note(&format!(
                "{:?}: not starting any more runs; waiting up to {time} for the command to finish, or \
                 for a second signal",
                self.name
            ));
        }
    }

    fn end_job(&mut self) {
        if self.policy.limits.on_lost == OnLost::Kill {
            self.job.kill();
        } else {
            self.job.terminate(self.policy.limits.grace);
        }
    }

    /// Reports the reason why the job is being terminated. The first reason decides the exit.
    fn record(&mut self, status: u8, why: String) {
        note(&format!("{why}; terminating the command"));
        self.cause.get_or_insert(CliError::new(status, why));
    }

    /// Ends the supervision. Fails if this process or the watchdog has terminated the job.
    async fn finish(self) -> Result<Outcome, CliError> {
        let own_exit = if self.cause.is_none() { Some(self.exit) } else { None };
        let end = self.job.finish(own_exit).await;

        let CliError { status, message } = match self.cause {
            Some(cause) => cause,
            None if end.is_expired => explain_expiry(self.name, self.guard).await,
            None => {
                let is_interrupted = end.is_interrupted && !self.has_failed;
                return Ok(Outcome { exit: self.exit, is_interrupted });
            }
        };

        // Repeat the reason: a full-screen command may have erased the first message.
        Err(CliError::new(status, format!("{message}; {}", describe_end(&end))))
    }
}

/// Returns `true` for an end of the first process that no stop explains.
fn has_crashed(exit: Exit, by_signal: bool, job: &Job) -> bool {
    // A process without memory dies slowly, so the supervisor's SIGTERM can overtake its exit. A
    // shell passes the kill on as its status.
    let is_killed = exit == Exit::from_signal(Signal::KILL.as_raw());

    let is_by_exit_signal = matches!(exit, Exit::Signal(_));
    is_killed || (by_signal && !is_by_exit_signal && !job.is_interrupted())
}

/// Returns the reason for a kill by the watchdog.
async fn explain_expiry(name: &str, guard: &impl Hold) -> CliError {
    let why = if guard.is_held() {
        "this process did not run in time to pass a renewal to its watchdog; look for a suspended \
         process, swapping or CPU throttling, or raise the TTL"
            .to_owned()
    } else {
        guard.lost().await.to_string()
    };
    CliError::new(LOST, format!("{name:?} was lost: {why}"))
}

fn describe_end(end: &JobEnd) -> &'static str {
    if end.is_out_of_reach {
        "one of the command's processes could not be killed and ran until it exited"
    } else if end.is_expired {
        // Don't name the watchdog: it shares its deadline with this process, so it often gets there
        // first even in an ordinary outage.
        "the command was killed"
    } else {
        "the command was terminated"
    }
}
