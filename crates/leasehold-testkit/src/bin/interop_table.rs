//! Prints the recorded interoperability tests as a Markdown table of clients and recipes.
//!
//! ```text
//! leasehold-interop-table [DIRECTORY [DOCUMENT]]
//! ```
//!
//! After printing the table, the program fails if a test failed, if no test ran, or if the table in
//! `DOCUMENT` lists different clients or recipes.

use std::path::PathBuf;
use std::process::ExitCode;

use leasehold_testkit::conformance::directory;
use leasehold_testkit::interop::{InteropTable, read};

fn main() -> Result<ExitCode, String> {
    let dir = std::env::args().nth(1).map_or_else(directory, PathBuf::from);
    let runs = read(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let (table, failed) = InteropTable::from_runs(runs);
    print!("{table}");
    if failed > 0 {
        eprintln!("{failed} of the tests failed");
    }
    if table.is_empty() {
        eprintln!("{} contains no passed test", dir.display());
    }
    let mut wrong = failed > 0 || table.is_empty();
    if let Some(document) = std::env::args().nth(2) {
        let text = std::fs::read_to_string(&document).map_err(|error| format!("{document}: {error}"))?;
        for difference in table.differences(&text) {
            eprintln!("{document}: {difference}");
            wrong = true;
        }
    }
    Ok(if wrong { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
