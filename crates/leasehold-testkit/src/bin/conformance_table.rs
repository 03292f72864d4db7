//! Prints the recorded conformance runs as a Markdown table of behaviours and backends.
//!
//! ```text
//! leasehold-conformance-table [DIRECTORY [BACKEND...]]
//! leasehold-conformance-table --document [BACKEND...]
//! ```
//!
//! Each named backend gets a column, even if no case ran on it. After printing the table, the
//! program fails if:
//!
//! * a case failed,
//! * a behaviour was not tested on a backend and has no skip reason, or
//! * a behaviour was tested although it has a skip reason for this backend.
//!
//! `--document` prints the guide's table, which shows what a successful run proves.

use std::path::PathBuf;
use std::process::ExitCode;

use leasehold_testkit::conformance::{BehaviourTable, directory, document, read};

fn main() -> Result<ExitCode, String> {
    let mut arguments = std::env::args().skip(1).peekable();
    if arguments.next_if(|argument| argument == "--document").is_some() {
        print!("{}", document(&arguments.collect::<Vec<_>>()));
        return Ok(ExitCode::SUCCESS);
    }
    let dir = arguments.next().map_or_else(directory, PathBuf::from);
    let runs = read(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    if runs.is_empty() {
        return Err(format!("{} contains no recorded runs", dir.display()));
    }
    let (table, errors) = BehaviourTable::from_runs(&runs, arguments);
    print!("{table}");
    for error in &errors {
        eprintln!("{error}");
    }
    Ok(if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
