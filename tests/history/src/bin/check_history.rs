//! `leasehold-check-history [OPTIONS] FILE…`: checks the histories of a run.
//!
//! Merges the files (JSON lines from the processes of one host) into one history, and prints a
//! report to standard output. Exit status: 0 without violations, 1 with violations, 2 if the check
//! could not run.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use leasehold_history::{Checker, History, read_files, timeline};

#[derive(Parser)]
struct Arguments {
    /// Maximum delay until a process is notified of a loss
    #[arg(long, default_value_t)]
    grace_ms: u64,
    /// Maximum delay of the event log
    #[arg(long, default_value_t)]
    tap_lag_ms: u64,
    /// Maximum duration of an operation while no fault is active
    #[arg(long)]
    progress_ms: Option<u64>,
    /// Fail unless a fenced resource rejected at least this many accesses
    #[arg(long, default_value_t)]
    expect_stale_rejections: usize,
    /// The service does not promise mutual exclusion
    #[arg(long)]
    without_exclusive_belief: bool,
    /// The service promises that a holder's deadline precedes the next grant
    #[arg(long)]
    safe_deadlines: bool,
    /// The service does not promise grants in FIFO order
    #[arg(long)]
    without_order: bool,
    /// Also draw the history into this SVG file
    #[arg(long)]
    timeline: Option<PathBuf>,
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(message) => {
            eprintln!("leasehold-check-history: {message}");
            ExitCode::from(2)
        }
    }
}

/// Returns `true` if the history has no violation.
fn run(arguments: Arguments) -> Result<bool, String> {
    let mut checker = Checker::new()
        .grace(Duration::from_millis(arguments.grace_ms))
        .event_log_lag(Duration::from_millis(arguments.tap_lag_ms))
        .expect_stale_rejections(arguments.expect_stale_rejections);
    if let Some(bound) = arguments.progress_ms {
        checker = checker.progress_within(Duration::from_millis(bound));
    }
    if arguments.without_exclusive_belief {
        checker = checker.without_mutual_exclusion();
    }
    if arguments.safe_deadlines {
        checker = checker.with_safe_deadlines();
    }
    if arguments.without_order {
        checker = checker.without_order();
    }

    let events = read_files(&arguments.files).map_err(|error| match std::error::Error::source(&error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    })?;
    let history = History::new(events);

    let report = checker.check(&history);
    println!("{report}");
    if let Some(path) = arguments.timeline {
        fs::write(&path, timeline(&history)).map_err(|error| format!("{}: {error}", path.display()))?;
    }

    Ok(report.is_sound())
}
