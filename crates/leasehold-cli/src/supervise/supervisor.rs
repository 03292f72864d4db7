//! Deciding when to terminate a job.
//!
//! # Implementation
//!
//! 1. A single loop runs until the job is over, so losing the lock or reaching the deadline still
//!    takes effect during a grace period.
//! 2. Each branch signals the job first. Its message is printed by a separate thread
//!    ([`print_notes_in_background`](crate::output::print_notes_in_background)), which keeps a full
//!    stderr from causing delays.
//! 3. The next holder may be running once the local deadline has passed. During an outage, the
//!    grace period therefore comes before the deadline, and SIGKILL is sent at the deadline. The
//!    early SIGTERM is final, because there is no way to tell the job to carry on.
//! 4. The job's events take priority: if the command exited while this process was stopped, losing
//!    the lock is not what terminated it. [`run`] checks afterwards whether the lock was lost.
//! 5. If a job will be retried and its first process fails, the whole job is terminated. Otherwise
//!    its workers would keep running alongside the retry.
//! 6. Because this process may be stopped at any time, the watchdog has a
//!    [deadline](super::deadline) too. While the lock is held, this is the local deadline, even
//!    during the grace period after a signal or `--max-hold`. Once the lock is lost, it is the end
//!    of the grace period. With `--on-lost warn` there is no deadline.
//! 7. If the watchdog kills the job, the lock is treated as lost even if it is still held. This
//!    happens when a renewal succeeded in time but this process forwarded it too late.
//! 8. A job that is allowed to finish can exit with 0 in response to a signal that hasn't reached
//!    the witness yet. After SIGTERM, the loop therefore waits briefly for the witness before
//!    classifying the exit. The watchdog enforces the deadline in the meantime.

use std::ffi::OsString;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use leasehold::{ErrorKind, Loss, LossReason};
use leasehold_core::backend::{JOB_VARIABLE, job_ids, quoted};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::hold::Hold;
use super::job::{Job, JobEvent, JobOutcome, sleep_until_some};
use super::limits::{JobPolicy, Limits, OnAsked, OnLost};
use super::signals::Signals;
use crate::exit::{CliError, CliResult, Exit, LOST, OS};
use crate::output::note;

/// The outcome of a command that this process did not terminate.
pub(crate) struct Outcome {
    /// How the first process exited.
    pub(crate) exit: Exit,
    /// `true` if the command was told to stop by a signal or a release request, and did not fail on
    /// its own.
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

    // `Mutex::min_hold` would only cover mutexes, and a signal could not interrupt it.
    if let Some(rest) = min_hold.checked_sub(acquired.elapsed())
        && matches!(outcome, Ok(Exit::Status(_)))
        && !signals.is_exit_requested()
    {
        tokio::select! {
            () = sleep(rest) => {}
            reason = guard.lost() => note(&format!("{} was lost before --min-hold elapsed: {reason}", quoted(name))),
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
            let message =
                format!("{} was lost before the command finished: {}", quoted(name), error.detail());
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
/// `None`. Dropping the future kills the job. If this process dies, the watchdog notes in the
/// `record` lock file when the job is gone.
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
        return Err(CliError::new(
            LOST,
            format!("{} was lost before the command started: {loss}", quoted(name)),
        ));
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

/// The state needed to supervise a job.
struct Supervisor<'a, H> {
    name: &'a str,
    guard: &'a H,
    policy: JobPolicy<'a>,
    job: Job,
    /// The first reason to terminate the job.
    cause: Option<CliError>,
    /// How the first process exited, once that has been reported.
    exit: Exit,
    /// `true` if the first process failed on its own rather than because it was told to stop.
    has_failed: bool,
    /// When `--max-hold` expires. Cleared once that time has passed.
    max_hold_at: Option<Instant>,
    /// `true` once we have been warned that the deadline is near.
    is_expiring: bool,
    is_lost: bool,
    is_release_requested: bool,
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
            is_release_requested: false,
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
                asker = &mut asked, if !self.is_release_requested => self.handle_request(&asker),
                signal = signals.next() => self.handle_signal(signal),
            }
        }

        self.finish().await
    }

    /// Returns `Break` when supervision is over.
    async fn handle_event(&mut self, event: JobEvent, signals: &Signals) -> ControlFlow<()> {
        match event {
            JobEvent::Exited { exit, by_signal } => return self.handle_exit(exit, by_signal, signals).await,
            JobEvent::Gone => return ControlFlow::Break(()),
            JobEvent::Stopped { requested } => self.handle_stop(requested, signals),
            JobEvent::Unkillable => note(
                "one of the command's processes belongs to another user and cannot be killed; waiting \
                 for it to exit",
            ),
            JobEvent::WatchdogDied => self.record(OS, "the watchdog process died".to_owned()),
        }
        ControlFlow::Continue(())
    }

    /// Classifies the first process's exit. Returns `Break` if the remaining processes may keep
    /// running.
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
        // Stopping this process would hold the signal back, for example after `kill %1`.
        if signals.is_exit_unreported() {
            return self.job.resume();
        }

        self.job.suspend();
        signals.mark_continued();

        // If the lock expired while we were stopped, the next iteration handles it.
        if !self.policy.needs_lock() || self.guard.is_held() {
            self.job.resume();
        }
    }

    fn handle_loss(&mut self, loss: &Loss) {
        self.is_lost = true;

        let why = format!("{} was lost: {loss}", quoted(self.name));
        if !self.policy.needs_lock() {
            return note(&format!("{why}; the command continues without the lock"));
        }

        if self.is_expiring || *loss == LossReason::DeadlinePassed {
            self.job.kill();
        } else {
            self.terminate_job();
        }
        self.job.expire_at_kill();

        self.record(LOST, why);
    }

    fn awaits_early_warning(&self) -> bool {
        self.policy.limits.on_lost == OnLost::Term && !self.is_expiring && !self.is_lost
    }

    /// Starts the grace period that precedes the deadline.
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
        self.record(LOST, format!("{} is about to be lost: {cause}", quoted(self.name)));
    }

    fn handle_max_hold(&mut self) {
        self.max_hold_at = None;
        self.terminate_job();

        let limit = humantime::format_duration(self.policy.limits.max_hold.unwrap_or_default());
        let option = self.policy.max_hold_option;
        self.record(LOST, format!("{} was held for {limit}, the limit set by {option}", quoted(self.name)));
    }

    fn handle_request(&mut self, asker: &str) {
        self.is_release_requested = true;

        let action = match self.policy.limits.on_asked {
            OnAsked::Term => {
                self.job.interrupt(Signal::TERM);
                "sending SIGTERM to the command"
            }
            OnAsked::Ignore => "the command continues",
        };
        note(&format!("{}: release requested by {asker}; {action}", quoted(self.name)));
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
                "{}: not starting any more runs; waiting up to {time} for the command to finish, or \
                 for a second signal",
                quoted(self.name)
            ));
        }
    }

    fn terminate_job(&mut self) {
        if self.policy.limits.on_lost == OnLost::Kill {
            self.job.kill();
        } else {
            self.job.terminate(self.policy.limits.grace);
        }
    }

    /// Reports why the job is being terminated. The first reason determines the exit status.
    fn record(&mut self, status: u8, why: String) {
        note(&format!("{why}; terminating the command"));
        self.cause.get_or_insert(CliError::new(status, why));
    }

    /// Stops supervising. Fails if the job was terminated by this process or the watchdog.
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
        Err(CliError::new(status, format!("{message}; {}", describe_outcome(&end))))
    }
}

/// Returns `true` if the first process died in a way that a stop request doesn't explain.
fn has_crashed(exit: Exit, by_signal: bool, job: &Job) -> bool {
    // A process that runs out of memory dies slowly, so the supervisor's SIGTERM can arrive before
    // it exits. A shell reports the SIGKILL through its own exit status.
    let is_killed = exit == Exit::from_signal(Signal::KILL.as_raw());

    let is_by_exit_signal = matches!(exit, Exit::Signal(_));
    is_killed || (by_signal && !is_by_exit_signal && !job.is_interrupted())
}

/// Explains why the watchdog killed the job.
async fn explain_expiry(name: &str, guard: &impl Hold) -> CliError {
    let why = if guard.is_held() {
        "this process did not run in time to pass a renewal to its watchdog; look for a suspended \
         process, swapping or CPU throttling, or raise the TTL"
            .to_owned()
    } else {
        guard.lost().await.to_string()
    };
    CliError::new(LOST, format!("{} was lost: {why}", quoted(name)))
}

fn describe_outcome(end: &JobOutcome) -> &'static str {
    if end.is_unkillable {
        "one of the command's processes could not be killed and ran until it exited"
    } else if end.is_expired {
        // Don't name the watchdog: it shares its deadline with this process, so it often gets there
        // first even in an ordinary outage.
        "the command was killed"
    } else {
        "the command was terminated"
    }
}
