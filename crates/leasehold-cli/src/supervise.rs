//! Supervision of a command while a lock is held.

use std::ffi::OsString;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures_util::FutureExt;
use leasehold::{LossReason, parse_duration};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::child::{Child, ChildEvent};
use crate::exit::{CliError, CliResult, Exit, LOST};
use crate::lock_request::AnyGuard;
use crate::output::note;
use crate::signals::Signals;

/// The action when the lock is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// SIGTERM, then SIGKILL after the grace period
    Term,
    /// SIGKILL at once
    Kill,
    /// Print a warning and let the command continue
    Warn,
}

/// The action when another process asks for the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnAsked {
    /// SIGTERM
    Term,
    /// Print a note and let the command continue
    Ignore,
}

/// Conditions for terminating the command.
#[derive(Debug, Clone, Args)]
pub(crate) struct Limits {
    /// Terminate the command after this time, then release the lock
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) max_hold: Option<Duration>,
    /// Action on the command when the lock is lost
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    on_lost: OnLost,
    /// Action on the command when leasehold ask or leasehold force-release asks for the lock
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnAsked::Term)]
    on_asked: OnAsked,
    /// Time between SIGTERM and SIGKILL when the lock is lost
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    grace: Duration,
}

impl Limits {
    /// Returns `true` if a request for the lock ends the command, and such a request has arrived.
    pub(crate) fn is_asked_to_stop(&self, guard: &AnyGuard) -> bool {
        self.on_asked == OnAsked::Term && guard.asked_to_release().now_or_never().is_some()
    }
}

enum CommandOutcome {
    /// The command exited by itself.
    Exited(Exit),
    /// The command must be terminated for this reason.
    MustTerminate(String),
}

/// Runs the command while the lock is held, then releases the lock, but not before `min_hold`.
pub(crate) async fn run(
    name: &str,
    guard: AnyGuard,
    command: &[OsString],
    limits: &Limits,
    min_hold: Duration,
    signals: &mut Signals,
) -> CliResult {
    let acquired = Instant::now();
    let mut outcome = supervise(name, &guard, command, None, limits, signals).await;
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
        Err(error) if error.is_lost() && lost => outcome.and_then(|_| {
            Err(CliError::new(LOST, format!("{name:?} was lost before the command had ended")))
        }),
        // The outcome already reports the loss, or the loss does not matter.
        Err(error) if error.is_lost() => outcome,
        Err(error) => {
            note(&CliError::from(error).message);
            outcome
        }
    }
}

/// Runs the command while the lock is held. Dropping the future leaves the command running.
pub(crate) async fn supervise(
    name: &str,
    guard: &AnyGuard,
    command: &[OsString],
    occurrence: Option<&str>,
    limits: &Limits,
    signals: &mut Signals,
) -> CliResult {
    let mut environment = vec![
        ("LEASEHOLD_TOKEN", guard.fencing_token().map(|token| token.to_string())),
        ("LEASEHOLD_NAME", Some(name.to_owned())),
    ];
    environment.extend(occurrence.map(|text| ("LEASEHOLD_OCCURRENCE", Some(text.to_owned()))));
    let mut child = Child::start(command, &environment)?;
    let max_hold_elapsed = async {
        match limits.max_hold {
            Some(time) => sleep(time).await,
            None => std::future::pending().await,
        }
    };
    tokio::pin!(max_hold_elapsed);
    let lost = |reason: LossReason| format!("{name:?} was lost: {reason}");
    let (mut warned, mut asked) = (false, false);
    let outcome = loop {
        tokio::select! {
            // Check the child first: if it exited while this process was stopped, the loss did not
            // end it. `run` checks for a loss afterwards.
            biased;
            event = child.next_event() => match event? {
                ChildEvent::Exited(exit) => break CommandOutcome::Exited(exit),
                // A SIGCONT has cancelled the stop request for both processes.
                ChildEvent::Stopped { requested: true } if !signals.is_stop_requested() => child.resume(),
                ChildEvent::Stopped { .. } => {
                    child.suspend_parent();
                    signals.mark_continued();
                    // The lock may have expired during the stop.
                    if limits.on_lost != OnLost::Warn && !guard.is_held() {
                        break CommandOutcome::MustTerminate(lost(guard.lost().await));
                    }
                    child.resume();
                }
            },
            reason = guard.lost(), if !warned => {
                if limits.on_lost != OnLost::Warn {
                    break CommandOutcome::MustTerminate(lost(reason));
                }
                note(&format!("{}; the command continues without the lock", lost(reason)));
                warned = true;
            }
            () = &mut max_hold_elapsed => {
                let most = humantime::format_duration(limits.max_hold.unwrap_or_default());
                break CommandOutcome::MustTerminate(format!("{name:?} was held for {most}, the limit of --max-hold"));
            }
            who = guard.asked_to_release(), if !asked => {
                let asker = who.escape_debug();
                match limits.on_asked {
                    OnAsked::Term => {
                        note(&format!("{name:?} is asked for by {asker}; the command is sent SIGTERM"));
                        child.forward_signal(Signal::TERM);
                    }
                    OnAsked::Ignore => note(&format!("{name:?} is asked for by {asker}; the command continues")),
                }
                asked = true;
            }
            signal = signals.next() => child.forward_signal(signal),
        }
    };
    match outcome {
        CommandOutcome::Exited(exit) => {
            child.handle_exit(exit);
            Ok(exit)
        }
        CommandOutcome::MustTerminate(why) => {
            note(&format!("{why}; ending the command"));
            let grace = (limits.on_lost != OnLost::Kill).then_some(limits.grace);
            child.terminate(grace).await?;
            // Repeat the reason: a full-screen command may have erased the first message.
            Err(CliError::new(LOST, format!("{why}; the command was ended")))
        }
    }
}
