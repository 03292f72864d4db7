//! The options that decide when a job is ended.

use std::time::Duration;

use clap::{Args, ValueEnum};
use leasehold::config::parse_duration;

/// The action when the lock is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OnLost {
    /// SIGTERM, then SIGKILL after the grace period. In an outage: SIGTERM before the lock expires,
    /// and SIGKILL when the lock expires
    Term,
    /// SIGKILL at once
    Kill,
    /// Print a warning and let the command continue
    Warn,
}

/// The action when another process asks for the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum OnAsked {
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
    pub(super) on_lost: OnLost,
    /// Action on the command when leasehold ask or leasehold force-release asks for the lock
    #[arg(long, value_name = "HOW", value_enum, default_value_t = OnAsked::Term)]
    pub(super) on_asked: OnAsked,
    /// Time between SIGTERM and SIGKILL; in an outage at most a quarter of the TTL. After a signal
    /// or a request for the lock, the time starts when the command's first process exits
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5s")]
    pub(super) grace: Duration,
}

/// The rules for ending a job: the user's options, and what the subcommand adds to them.
#[derive(Clone, Copy)]
pub(crate) struct JobPolicy<'a> {
    pub(crate) limits: &'a Limits,
    /// The name of the option [`Limits::max_hold`], for messages.
    pub(crate) max_hold_option: &'static str,
    /// `true` if a failed command leaves no process behind, because a retry follows.
    pub(crate) is_retried: bool,
    /// The time for which the first SIGTERM is held back, so that the command can finish.
    pub(crate) finish_time: Duration,
}

impl<'a> JobPolicy<'a> {
    /// Returns the policy for a job that is not retried, and has no time to finish.
    pub(crate) fn new(limits: &'a Limits) -> Self {
        Self { limits, max_hold_option: "--max-hold", is_retried: false, finish_time: Duration::ZERO }
    }

    /// Returns `true` if the job must not run without the lock.
    pub(super) fn needs_lock(&self) -> bool {
        self.limits.on_lost != OnLost::Warn
    }
}
