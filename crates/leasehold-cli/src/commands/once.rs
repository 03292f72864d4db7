//! `leasehold once`.
//!
//! # Implementation
//!
//! 1. [`Once::run`] drops its work when the lock is lost, but a command needs a grace period. The
//!    closure therefore only hands out the hold and waits for the result, while the command is
//!    supervised outside it.
//! 2. [`Once::run`] is not polled while the command runs. The future keeps the lock, and the
//!    library renews the session on its own thread.
//! 3. A signal or timeout only drops the future before the command starts. Recording the completion
//!    is not subject to the timeout, and continues until it succeeds, the lock is lost, or
//!    [`RECORD_GRACE`] has passed since a signal.

use std::ffi::OsString;
use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::future::OptionFuture;
use leasehold::admin::Recipe;
use leasehold::config::parse_duration;
use leasehold::{Error, Held, Once, OptionalExt};
use leasehold_core::backend::{Backoff, find_placeholder, has_stray_percent, join_names, quoted};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::run::purpose_of;
use crate::blocker::Blocker;
use crate::connection::{ConnectionArgs, close_session};
use crate::exit::{CliError, CliResult, Exit, LOST};
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::request::AnyGuard;
use crate::output::{format_timestamp, note};
use crate::supervise::{JobPolicy, Limits, Outcome, Signals, supervise};

/// Run a job unless it has already been completed on any machine
///
/// Runs the command and records the job as complete if the command exits with 0. If the job is
/// already complete, leasehold exits with 0 without running anything. If another process is running
/// the job, leasehold waits, and takes over should that process fail or die. A command that is
/// interrupted by a signal or by leasehold ask is never recorded as complete.
///
/// Make the command idempotent: it will run again if leasehold dies or loses the lock after the
/// command exits but before the record is written. The command receives the occurrence in
/// LEASEHOLD_OCCURRENCE and is supervised in the same way as with leasehold run.
///
/// Other subcommands refer to the job's lock as NAME/OCCURRENCE, which is how ls shows it.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The name of the job
    name: String,
    /// The occurrence to run, such as the date in cron's time zone. It must be the same on all
    /// machines. Without an occurrence, the job as a whole runs only once
    #[arg(long, value_name = "TEXT")]
    occurrence: Option<String>,
    /// Accept a name or occurrence that looks like an unexpanded placeholder, such as $(date) or
    /// %F
    #[arg(long)]
    literal: bool,
    /// How long to remember that the job has completed, after which it can run again. The default
    /// is forever, so set this for a recurring job to stop its records from piling up
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    retention: Option<Duration>,
    /// How long to wait for another runner or an unreachable service. By default, leasehold waits
    /// indefinitely for another runner. The first attempt always gets the full request timeout
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Exit with 75 if another process is running the job
    #[arg(long)]
    no_wait: bool,
    /// Do not report that the job is complete or running elsewhere, so that cron does not send
    /// mail. Errors are still printed
    #[arg(short, long)]
    quiet: bool,
    /// How long it takes for an unresponsive process to lose the lock. Defaults to the URL's TTL,
    /// or 15s (30s on ZooKeeper)
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    limits: Limits,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl Arguments {
    /// Rejects text that a shell was meant to expand. It would be the same on every call, so the
    /// job would run once and then be skipped forever.
    fn check_expanded(&self) -> Result<(), CliError> {
        if self.literal {
            return Ok(());
        }

        // Renaming a job reruns it, so a name such as `migrate$v1` has to stay valid.
        let problem = if has_command_substitution(&self.name) {
            "the job's name contains a command substitution"
        } else if self.occurrence.as_deref().is_some_and(has_placeholder) {
            "the occurrence contains a placeholder"
        } else {
            return Ok(());
        };

        Err(CliError::usage(format!(
            "{problem} that was not expanded, so the job would only ever run once; have a shell \
             expand it, or pass --literal to use it as it is"
        )))
    }

    fn report(&self, state: &str) {
        if self.quiet {
            return;
        }

        match &self.occurrence {
            Some(occurrence) => {
                note(&format!("occurrence {} of {} {state}", quoted(occurrence), quoted(&self.name)))
            }
            None => note(&format!("{} {state}", quoted(&self.name))),
        }
    }
}

/// Returns `true` if `text` contains `$(…)` or a pair of backticks.
fn has_command_substitution(text: &str) -> bool {
    let encloses =
        |open: &str, close: char| text.split_once(open).is_some_and(|(_, rest)| rest.contains(close));
    encloses("$(", ')') || encloses("`", '`')
}

/// Returns `true` if `text` has a shell's placeholder, or one such as `%F` or `%DATE%`.
/// Percent-encoded text has none.
fn has_placeholder(text: &str) -> bool {
    let starts_with_letter = |rest: &str| rest.starts_with(char::is_alphabetic);
    let has_specifier = has_stray_percent(text) && text.split('%').skip(1).any(starts_with_letter);
    has_specifier || find_placeholder(text).is_some()
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    arguments.check_expanded()?;

    let timeout = AcquireTimeout::start(arguments.wait, arguments.no_wait);
    let mut signals = Signals::listen()?;

    let purpose = purpose_of(&arguments.command);
    let coordinator = tokio::select! {
        connected = timeout.open_session(connection, arguments.ttl, &purpose) => connected?,
        signal = signals.next_terminating(|| ()) => return Ok(Exit::Signal(signal)),
    };

    let mut job = coordinator.once(&arguments.name);
    if let Some(retention) = arguments.retention {
        job = job.retention(retention);
    }
    if let Some(occurrence) = &arguments.occurrence {
        job = job.occurrence(occurrence);
    }

    let lock = join_names(&arguments.name, arguments.occurrence.as_deref().unwrap_or_default());
    let blocker = Blocker::new(&coordinator, coordinator.admin(), Recipe::Once, &lock);

    let outcome = run_within(&job, &blocker, arguments, timeout, &mut signals).await;
    close_session(&coordinator).await;
    outcome
}

/// How long to keep trying to record a finished job after a signal.
const RECORD_GRACE: Duration = Duration::from_secs(5);

/// What a call does if another process is running the job.
#[derive(Clone, Copy)]
enum IfBusy {
    /// Wait for that run to finish.
    Wait,
    /// Return [`CallOutcome::Busy`].
    Return,
}

/// The outcome of calling the job. The command can only have run if this is `Ended`.
enum CallOutcome {
    /// The job is complete, the command has run, or a signal has arrived.
    Ended(Exit),
    /// Another process is running the job.
    Busy,
    /// The service has failed, but a retry may succeed.
    Unavailable(CliError),
    /// The `--wait` timeout has elapsed.
    TimedOut,
}

/// Waits for other runners and retries during outages, just as acquiring a lock does.
async fn run_within(
    job: &Once,
    blocker: &Blocker,
    arguments: &Arguments,
    timeout: AcquireTimeout,
    signals: &mut Signals,
) -> CliResult {
    // Start with a non-blocking attempt, so that status 75 always means another runner and never a
    // slow service.
    let mut outcome = call_job(job, arguments, IfBusy::Return, pending(), signals).await?;

    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
    let mut elapsed = pin!(async {
        match timeout {
            AcquireTimeout::After(wait) => sleep(wait.remaining()).await,
            AcquireTimeout::Never => pending().await,
            AcquireTimeout::Immediate => {}
        }
    });
    let mut last_error = timeout.error(&arguments.name, arguments.quiet);

    loop {
        let is_busy = matches!(outcome, CallOutcome::Busy);
        match outcome {
            CallOutcome::Ended(exit) => return Ok(exit),
            CallOutcome::Busy if !arguments.no_wait => {
                arguments.report("is running in another process; waiting");
                last_error = timeout.error(&arguments.name, arguments.quiet);
            }
            CallOutcome::Busy | CallOutcome::TimedOut => return Err(blocker.explain(last_error).await),
            CallOutcome::Unavailable(error) => tokio::select! {
                biased;
                () = &mut elapsed => return Err(error),
                () = sleep(backoff.next_delay()) => last_error = error,
            },
        }

        let notes = if is_busy && !arguments.quiet { Some(blocker.report_periodically()) } else { None };
        let waiting = async {
            tokio::select! {
                () = &mut elapsed => {}
                Some(never) = OptionFuture::from(notes) => match never {},
            }
        };

        let if_busy = if is_busy { IfBusy::Wait } else { IfBusy::Return };
        outcome = call_job(job, arguments, if_busy, waiting, signals).await?;
    }
}

/// Calls the job once.
async fn call_job(
    job: &Once,
    arguments: &Arguments,
    if_busy: IfBusy,
    elapsed: impl Future<Output = ()>,
    signals: &mut Signals,
) -> Result<CallOutcome, CliError> {
    let (grant, granted) = oneshot::channel();
    let (succeed, succeeded) = oneshot::channel();
    let work = |held| async {
        let _ = grant.send(held);
        succeeded.await.map(|()| "")
    };
    let mut completion = pin!(async {
        match if_busy {
            IfBusy::Wait => job.run(work).await,
            IfBusy::Return => job.try_run(work).await,
        }
    });

    let held: Held = tokio::select! {
        biased;
        signal = signals.next_terminating(|| ()) => return Ok(CallOutcome::Ended(Exit::Signal(signal))),
        completion = &mut completion => {
            let done = match completion.optional() {
                Ok(Some(Ok(done))) => done,
                Ok(_) => return Ok(CallOutcome::Busy),
                Err(error) if error.is_retryable() => return Ok(CallOutcome::Unavailable(error.into())),
                Err(error) => return Err(error.into()),
            };

            arguments.report(&format!("was completed at {}", format_timestamp(done.completed_at())));
            return Ok(CallOutcome::Ended(Exit::SUCCESS));
        }
        Ok(held) = granted => held,
        () = elapsed => return Ok(CallOutcome::TimedOut),
    };

    let Arguments { name, command, occurrence, limits, .. } = arguments;
    let policy = JobPolicy { is_retried: true, ..JobPolicy::new(limits) };
    let guard = AnyGuard::Job(held.clone());
    let variables = [("LEASEHOLD_OCCURRENCE", occurrence.clone())];
    let Outcome { exit, is_interrupted } =
        supervise(name, &guard, command, &variables, policy, held.recovery_file(), signals).await?;

    if exit != Exit::SUCCESS {
        return Ok(CallOutcome::Ended(exit));
    }
    // Many programs exit with 0 after a graceful stop, although their work is unfinished.
    if is_interrupted {
        let message = "the command was interrupted, so the job is not recorded as complete";
        return Err(CliError::new(LOST, message));
    }

    let _ = succeed.send(());
    wait_for_record(completion, signals).await?;
    Ok(CallOutcome::Ended(exit))
}

/// Waits until the completion is recorded, giving up [`RECORD_GRACE`] after a signal.
async fn wait_for_record<T>(
    completion: impl Future<Output = Result<T, Error>>,
    signals: &mut Signals,
) -> Result<(), CliError> {
    let given_up = async {
        signals.next_terminating(|| ()).await;
        sleep(RECORD_GRACE).await;
    };
    let recorded = tokio::select! {
        recorded = completion => recorded.map_err(CliError::from),
        () = given_up => Err(CliError::new(LOST, "interrupted by a signal while waiting for the service")),
    };

    if let Err(CliError { status, message }) = recorded {
        let problem = "the command succeeded, but may run again: its completion is not confirmed";
        return Err(CliError::new(status, format!("{problem}: {message}")));
    }
    Ok(())
}
