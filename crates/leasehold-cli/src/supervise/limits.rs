//! The options that control how a job is run and when it is terminated.

use std::time::Duration;

use clap::{Args, ValueEnum};
use leasehold::config::parse_duration;

/// The action when the lock is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OnLost {
    /// Send SIGTERM, then SIGKILL after the grace period. During an outage, send SIGTERM before the
    /// lock expires and SIGKILL when it does
    Term,
    /// Send SIGKILL immediately
    Kill,
    /// Print a warning and let the command continue
    Warn,
}

/// The action when another process asks for the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OnAsked {
    /// Send SIGTERM
    Term,
    /// Print a note and let the command continue
    Ignore,
}

/// Conditions for terminating the command.
#[derive(Debug, Clone, Args)]
pub(crate) struct Limits {
    /// Terminate the command after this long, then release the lock
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) max_hold: Option<Duration>,
    /// What to do with the command if the lock is lost
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnLost::Term)]
    pub(super) on_lost: OnLost,
    /// What to do with the command if leasehold ask or leasehold force-release asks for the lock
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnAsked::Term)]
    pub(super) on_asked: OnAsked,
    /// How long to wait between SIGTERM and SIGKILL. During an outage, this is capped at a quarter
    /// of the TTL. After a signal or a release request, it is measured from when the command's
    /// first process exits
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    pub(super) grace: Duration,
}

/// Where a job's standard input comes from.
#[derive(Clone, Copy)]
pub(crate) enum JobInput {
    /// This process's own input.
    Inherited,
    /// `/dev/null`.
    Empty,
}

/// The rules for running a job: the user's options, plus those that the subcommand adds.
#[derive(Clone, Copy)]
pub(crate) struct JobPolicy<'a> {
    pub(crate) limits: &'a Limits,
    /// The name of the [`Limits::max_hold`] option, for messages.
    pub(crate) max_hold_option: &'static str,
    /// `true` if a failed command will be retried, and so must not leave any processes behind.
    pub(crate) is_retried: bool,
    /// How long the first SIGTERM is held back so that the command can finish.
    pub(crate) finish_time: Duration,
    pub(crate) input: JobInput,
}

impl<'a> JobPolicy<'a> {
    /// Returns the policy for a job that inherits its input, and is neither retried nor given time
    /// to finish.
    pub(crate) fn new(limits: &'a Limits) -> Self {
        Self {
            limits,
            max_hold_option: "--max-hold",
            is_retried: false,
            finish_time: Duration::ZERO,
            input: JobInput::Inherited,
        }
    }

    /// Returns `true` if the job must not run without the lock.
    pub(super) fn needs_lock(&self) -> bool {
        self.limits.on_lost != OnLost::Warn
    }
}
