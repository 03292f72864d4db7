//! A command under what is held.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, ValueEnum};
use leasehold::LossReason;
use rustix::process::Signal;
use tokio::time::sleep;

use crate::child::{Child, ChildEvent};
use crate::exit::{CliError, CliResult, Exit, LOST};
use crate::lock_request::AnyGuard;
use crate::output::note;
use crate::signals::Signals;

/// What to do with the command when the lock is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLost {
    /// SIGTERM, and SIGKILL after the grace
    Term,
    /// SIGKILL at once
    Kill,
    /// Say so and let it go on
    Warn,
}

/// What to do with the command when the lock is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnAsked {
    /// SIGTERM
    Term,
    /// Say so and let it go on
    Ignore,
}

/// How long the command may go on.
#[derive(Debug, Clone, Args)]
pub(crate) struct Limits {
    /// End the command if it has not ended by then, and release after that
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    max_hold: Option<Duration>,
    /// What becomes of the command when the lock is lost
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    on_lost: OnLost,
    /// What becomes of the command when the lock is asked for, by leasehold ask
    /// or by leasehold force-release
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnAsked::Term)]
    on_asked: OnAsked,
    /// Between SIGTERM and SIGKILL when the lock is lost
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    grace: Duration,
}

/// A duration on the command line.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|_| "expected a time with a unit, such as 30s, 500ms or 1h30m".to_owned())
}

/// How the command came to its end.
enum CommandOutcome {
    /// By itself, in that way.
    Exited(Exit),
    /// It has to be ended, for this reason.
    MustTerminate(String),
}

/// Runs the command, for as long as the lock is held; releases, and answers how to end.
pub(crate) async fn run(
    name: &str,
    guard: AnyGuard,
    command: &[OsString],
    limits: &Limits,
    signals: &mut Signals,
) -> CliResult {
    let outcome = supervise(name, &guard, command, limits, signals).await;
    let lost = limits.on_lost != OnLost::Warn && !guard.is_held();
    match guard.release().await {
        Ok(()) => outcome,
        Err(error) if error.is_lost() && lost => outcome.and_then(|_| {
            Err(CliError::new(LOST, format!("{name:?} was lost before the command had ended")))
        }),
        // It was told by the outcome, or is of no interest.
        Err(error) if error.is_lost() => outcome,
        Err(error) => {
            note(&CliError::from(error).message);
            outcome
        }
    }
}

async fn supervise(
    name: &str,
    guard: &AnyGuard,
    command: &[OsString],
    limits: &Limits,
    signals: &mut Signals,
) -> CliResult {
    let environment = [
        ("LEASEHOLD_TOKEN", guard.fencing_token().map(|token| token.to_string())),
        ("LEASEHOLD_NAME", Some(name.to_owned())),
    ];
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
            // A command that has ended while we were stopped was not ended by the loss; a loss is looked for below.
            biased;
            event = child.next_event() => match event? {
                ChildEvent::Exited(exit) => break CommandOutcome::Exited(exit),
                // Whoever has continued us meanwhile has continued both.
                ChildEvent::Stopped { requested: true } if !signals.is_stop_requested() => child.resume(),
                ChildEvent::Stopped { .. } => {
                    child.suspend_parent();
                    signals.mark_continued();
                    // It was not stopped for so long that it may go on in any case.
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
                note(&format!("{}; the command goes on without it", lost(reason)));
                warned = true;
            }
            () = &mut max_hold_elapsed => {
                let most = humantime::format_duration(limits.max_hold.unwrap_or_default());
                break CommandOutcome::MustTerminate(format!("{name:?} was held for {most}, the most that was asked for"));
            }
            who = guard.asked_to_release(), if !asked => {
                let asker = who.escape_debug();
                match limits.on_asked {
                    OnAsked::Term => {
                        note(&format!("{name:?} is asked for by {asker}; the command is sent SIGTERM"));
                        child.forward_signal(Signal::TERM);
                    }
                    OnAsked::Ignore => note(&format!("{name:?} is asked for by {asker}; the command goes on")),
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
            // Again: a command that had the screen may have taken the first away.
            Err(CliError::new(LOST, format!("{why}; the command was ended")))
        }
    }
}
