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
use std::path::PathBuf;
use std::time::Duration;

use leasehold::{ErrorKind, Loss, LossReason};
use leasehold_core::backend::{JOB_VARIABLE, job_ids};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::hold::Hold;
use super::job::{Job, JobEnd, JobEvent, sleep_until_some};
use super::limits::{Limits, OnAsked, OnLost};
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
    // Without the watchdog's record, no recovery can cut the minimum hold short.
    let record = guard.recovery_file().filter(|_| min_hold.is_zero());
    let mut outcome =
        supervise(name, &guard, command, &[], limits, record, signals).await.map(|ended| ended.exit);
    let lost = limits.on_lost != OnLost::Warn && !guard.is_held();
    // `Mutex::min_hold` would cover only mutexes, and a signal could not end its wait.
    if let (Ok(Exit::Status(_)), Some(rest)) = (&outcome, min_hold.checked_sub(acquired.elapsed()))
        && !signals.is_exit_requested()
    {
        tokio::select! {
            () = sleep(rest) => {}
            reason = guard.lost() => note(&format!("{name:?} was lost before the end of --min-hold: {reason}")),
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
        Err(error) if error.kind() == ErrorKind::Lost && lost => outcome.and_then(|_| {
            Err(CliError::new(
                LOST,
                format!("{name:?} was lost before the command had ended: {}", error.detail()),
            ))
        }),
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
    limits: &Limits,
    record: Option<PathBuf>,
    signals: &mut Signals,
) -> Result<Outcome, CliError> {
    if limits.on_lost != OnLost::Warn && !guard.is_held() {
        let loss = guard.lost().await;
        return Err(CliError::new(LOST, format!("{name:?} was lost before the command had started: {loss}")));
    }
    let mut environment = vec![
        ("LEASEHOLD_TOKEN", guard.fencing_token().map(|token| token.to_string())),
        ("LEASEHOLD_NAME", Some(name.to_owned())),
        (JOB_VARIABLE, Some(job_ids().to_string())),
    ];
    environment.extend_from_slice(variables);
    let session = (limits.on_lost != OnLost::Warn).then(|| guard.liveness());
    let job = Job::start(command, &environment, record.as_deref(), session, limits).await?;
    let mut supervisor =
        Supervisor { name, limits, job, cause: None, is_expiring: false, is_lost: false, had_sigterm: false };
    let mut max_hold_at = limits.max_hold.and_then(|time| Instant::now().checked_add(time));
    let mut lost = guard.lost();
    let mut expiring = guard.expiring(limits.grace);
    let mut asked = guard.asked_to_release();
    let mut is_asked = false;
    let mut has_failed = false;
    let mut exit = Exit::Status(OS);
    loop {
        let Supervisor { job, is_expiring, is_lost, .. } = &mut supervisor;
        tokio::select! {
            biased;
            event = job.next_event() => match event {
                JobEvent::Exited { exit: first, by_signal } => {
                    exit = first;
                    let is_exit_requested = signals.is_exit_requested();
                    if is_exit_requested && job.may_finish() {
                        job.wait_for_witness().await;
                    }

                    let is_finishing = is_exit_requested && job.may_finish();
                    let is_stopped = is_exit_requested && !is_finishing;
                    has_failed = (is_finishing && by_signal) || has_crashed(exit, by_signal, job);
                    job.handle_exit(exit, by_signal || is_stopped);
                    if !job.is_interrupted() {
                        has_failed = exit != Exit::SUCCESS;
                        if !(has_failed && limits.is_retried) {
                            break;
                        }
                        job.terminate(limits.grace);
                    }
                }
                JobEvent::Gone => break,
                // A SIGCONT has cancelled the stop request for both processes.
                JobEvent::Stopped { requested: true } if !signals.is_stop_requested() => job.resume(),
                // A stop of this process would hold the signal back, as after `kill %1`.
                JobEvent::Stopped { .. } if signals.is_exit_unreported() => job.resume(),
                JobEvent::Stopped { .. } => {
                    job.suspend();
                    signals.mark_continued();
                    // If the lock has expired during the stop, the next round handles the loss.
                    if limits.on_lost == OnLost::Warn || guard.is_held() {
                        job.resume();
                    }
                }
                JobEvent::OutOfReach => {
                    note("a process of the command runs as another user and cannot be killed; waiting for its exit");
                }
                JobEvent::WatchdogDied => supervisor.record(OS, "the watchdog process has died".to_owned()),
            },
            loss = &mut lost, if !*is_lost => supervisor.handle_loss(&loss),
            () = &mut expiring, if limits.on_lost == OnLost::Term && !*is_expiring && !*is_lost => {
                if guard.is_held() {
                    *is_expiring = true;
                    job.terminate(limits.grace);
                    let cause = guard.impending_loss().map_or("a renewal was late".to_owned(), |loss| loss.to_string());
                    supervisor.record(LOST, format!("{name:?} is about to be lost: {cause}"));
                } else {
                    supervisor.handle_loss(&guard.lost().await);
                }
            }
            () = sleep_until_some(max_hold_at) => {
                max_hold_at = None;
                let most = humantime::format_duration(limits.max_hold.unwrap_or_default());
                let option = limits.max_hold_option;
                supervisor.end_job();
                supervisor.record(LOST, format!("{name:?} was held for {most}, the limit of {option}"));
            }
            asker = &mut asked, if !is_asked => {
                is_asked = true;
                supervisor.handle_request(&asker);
            }
            signal = signals.next() => supervisor.handle_signal(signal),
        }
    }
    let Supervisor { job, cause, .. } = supervisor;
    let end = job.finish(cause.is_none().then_some(exit)).await;

    let CliError { status, message } = match cause {
        Some(cause) => cause,
        None if end.is_expired => explain_expiry(name, guard).await,
        None => return Ok(Outcome { exit, is_interrupted: end.is_interrupted && !has_failed }),
    };
    // Repeat the reason: a full-screen command may have erased the first message.
    Err(CliError::new(status, format!("{message}; {}", describe_end(&end))))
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
        "this process did not run in time to pass a renewal to its watchdog; look for a suspension, \
         swapping or CPU throttling, or raise the TTL"
            .to_owned()
    } else {
        guard.lost().await.to_string()
    };
    CliError::new(LOST, format!("{name:?} was lost: {why}"))
}

fn describe_end(end: &JobEnd) -> &'static str {
    if end.is_out_of_reach {
        "a process of the command could not be killed, and ran to its end"
    } else if end.is_expired {
        "the command was ended by the watchdog"
    } else {
        "the command was ended"
    }
}

/// The state of a supervision.
struct Supervisor<'a> {
    name: &'a str,
    limits: &'a Limits,
    job: Job,
    /// The first reason to terminate the job.
    cause: Option<CliError>,
    /// `true` after the early warning of the deadline.
    is_expiring: bool,
    is_lost: bool,
    had_sigterm: bool,
}

impl Supervisor<'_> {
    fn handle_loss(&mut self, loss: &Loss) {
        self.is_lost = true;
        let why = format!("{:?} was lost: {loss}", self.name);
        if self.limits.on_lost == OnLost::Warn {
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

    fn handle_signal(&mut self, signal: Signal) {
        if signal != Signal::TERM || self.had_sigterm {
            return self.job.forward(signal);
        }

        self.had_sigterm = true;
        self.job.request_stop();
        if self.job.may_finish() {
            let time = humantime::format_duration(self.limits.finish_time);
            note(&format!(
                "{:?}: no further run here; waiting up to {time} for the command to finish, or for a second signal",
                self.name
            ));
        }
    }

    fn handle_request(&mut self, asker: &str) {
        let action = match self.limits.on_asked {
            OnAsked::Term => {
                self.job.interrupt(Signal::TERM);
                "the command is sent SIGTERM"
            }
            OnAsked::Ignore => "the command continues",
        };
        note(&format!("{:?} is asked for by {}; {action}", self.name, asker.escape_debug()));
    }

    fn end_job(&mut self) {
        if self.limits.on_lost == OnLost::Kill {
            self.job.kill();
        } else {
            self.job.terminate(self.limits.grace);
        }
    }

    /// Reports the reason why the job is being terminated. The first reason decides the exit.
    fn record(&mut self, status: u8, why: String) {
        note(&format!("{why}; ending the command"));
        self.cause.get_or_insert(CliError::new(status, why));
    }
}
