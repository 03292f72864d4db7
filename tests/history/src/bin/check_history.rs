//! `leasehold-check-history [OPTIONS] FILE…`: checks the histories of a run.
//!
//! Merges the files (JSON lines from the processes of one host) into one history, and prints a
//! report to standard output. Exit status: 0 without violations, 1 with violations, 2 if the check
//! could not run.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use leasehold_history::{Checker, History, read_files, timeline};

const USAGE: &str = "usage: leasehold-check-history [OPTIONS] FILE...

  --grace-ms N                  maximum delay until a process is notified of a loss
  --tap-lag-ms N                maximum delay of the event log
  --progress-ms N               maximum duration of an operation while no fault is active
  --expect-stale-rejections N   fail unless a fenced resource rejected at least N accesses
  --without-exclusive-belief    the service does not promise mutual exclusion
  --without-order               the service does not promise grants in FIFO order
  --timeline FILE               also draw the history, as SVG";

fn main() -> ExitCode {
    match run(std::env::args_os().skip(1)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(message) => {
            eprintln!("leasehold-check-history: {message}");
            ExitCode::from(2)
        }
    }
}

/// Returns `true` if the history has no violation.
fn run(mut arguments: impl Iterator<Item = OsString>) -> Result<bool, String> {
    let mut checker = Checker::new();
    let mut files: Vec<PathBuf> = Vec::new();
    let mut picture: Option<PathBuf> = None;
    while let Some(argument) = arguments.next() {
        let option = argument.to_str().filter(|text| text.starts_with("--")).map(str::to_owned);
        let Some(option) = option else {
            files.push(argument.into());
            continue;
        };
        let mut value = || arguments.next().ok_or_else(|| format!("{option} needs a value\n{USAGE}"));
        let mut number = || {
            let value = value()?;
            let number = value.to_str().and_then(|text| text.parse::<u64>().ok());
            number.ok_or_else(|| format!("{option} needs a number, not {}", value.display()))
        };
        checker = match option.as_str() {
            "--grace-ms" => checker.grace(Duration::from_millis(number()?)),
            "--tap-lag-ms" => checker.event_log_lag(Duration::from_millis(number()?)),
            "--progress-ms" => checker.progress_within(Duration::from_millis(number()?)),
            "--expect-stale-rejections" => {
                let at_least = usize::try_from(number()?).map_err(|error| error.to_string())?;
                checker.expect_stale_rejections(at_least)
            }
            "--without-exclusive-belief" => checker.without_mutual_exclusion(),
            "--without-order" => checker.without_order(),
            "--timeline" => {
                picture = Some(value()?.into());
                checker
            }
            _ => return Err(format!("unknown option {option}\n{USAGE}")),
        };
    }
    if files.is_empty() {
        return Err(format!("no file given\n{USAGE}"));
    }
    let events = read_files(&files).map_err(|error| match std::error::Error::source(&error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    })?;
    let history = History::new(events);
    let report = checker.check(&history);
    println!("{report}");
    if let Some(path) = picture {
        fs::write(&path, timeline(&history)).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(report.is_sound())
}
