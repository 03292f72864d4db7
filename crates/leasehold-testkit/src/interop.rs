//! A record of the tests that share locks with other client libraries.
//!
//! A test first calls [`record_interop`] and then adds its acquisitions to the recorder. Dropping
//! the recorder writes the outcome. `leasehold-interop-table` prints the record as a table.
//!
//! ```
//! use leasehold_testkit::interop::{InteropRun, InteropTable};
//!
//! let run = |acquisitions| InteropRun {
//!     client: "etcdctl".into(),
//!     version: "3.4.23".into(),
//!     recipe: "mutex".into(),
//!     acquisitions,
//!     passed: true,
//! };
//! let (table, failed) = InteropTable::from_runs([run(2), run(3)]);
//! assert!(table.to_string().ends_with("| etcdctl | 3.4.23 | mutex | 2 | 5 |\n"));
//! assert_eq!(failed, 0);
//! ```
//!
//! # Implementation
//!
//! The lines are stored like the [`conformance`](crate::conformance) record, in a subdirectory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, io};

use crate::conformance::{is_nightly, lines};

/// The result of a test that shared a lock with another client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InteropRun {
    /// The name of the client, with its language if that is not obvious.
    pub client: String,
    /// The version of the client, as reported or as installed.
    pub version: String,
    /// The shared recipe.
    pub recipe: String,
    /// The number of acquisitions by both sides.
    pub acquisitions: u64,
    /// `true` if the test passed.
    pub passed: bool,
}

impl fmt::Display for InteropRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.passed { "ok" } else { "failed" };
        let acquisitions = self.acquisitions.to_string();
        f.write_str(&lines::join(&[&self.client, &self.version, &self.recipe, &acquisitions, outcome]))
    }
}

impl InteropRun {
    /// Parses a line of the record. Returns `None` if the line is malformed.
    pub fn parse(line: &str) -> Option<Self> {
        let [client, version, recipe, acquisitions, outcome] =
            <[&str; 5]>::try_from(line.split('\t').collect::<Vec<_>>()).ok()?;
        let passed = match outcome {
            "ok" => true,
            "failed" => false,
            _ => return None,
        };
        let acquisitions = acquisitions.parse().ok()?;
        let [client, version, recipe] = [client, version, recipe].map(str::to_owned);
        Some(Self { client, version, recipe, acquisitions, passed })
    }
}

/// The subdirectory of the record that contains the interoperability runs.
pub const FOLDER: &str = "interop";

/// Reads all interoperability runs of a record.
///
/// # Errors
/// Fails if a file cannot be read or contains a malformed line.
pub fn read(dir: &Path) -> io::Result<Vec<InteropRun>> {
    lines::read(&dir.join(FOLDER), InteropRun::parse)
}

/// Starts recording a test that shares `recipe` with `client`. Call this at the start of the test.
#[must_use = "the test is recorded when this is dropped"]
pub fn record_interop(client: &str, version: &str, recipe: &str) -> InteropRecorder {
    let [client, version, recipe] = [client, version, recipe].map(str::to_owned);
    InteropRecorder(InteropRun { client, version, recipe, acquisitions: 0, passed: true })
}

/// A guard that records the outcome of a test when dropped. See [`record_interop`].
#[derive(Debug)]
pub struct InteropRecorder(InteropRun);

impl InteropRecorder {
    /// Adds `count` acquisitions by either side.
    pub fn add_acquisitions(&mut self, count: u64) {
        self.0.acquisitions += count;
    }
}

impl Drop for InteropRecorder {
    fn drop(&mut self) {
        self.0.passed = !std::thread::panicking();
        lines::append(&crate::conformance::directory().join(FOLDER), &self.0.to_string());
    }
}

/// Returns the number of rounds for a handover test: 500 in the [nightly run](is_nightly),
/// otherwise 100.
pub fn handover_rounds() -> u64 {
    if is_nightly() { 500 } else { 100 }
}

const TABLE_HEADER: &str = "| Client | Version | Recipe | Tests | Acquisitions |";

/// The number of passed tests and their acquisitions for each client and recipe.
#[derive(Debug, Clone, Default)]
pub struct InteropTable(BTreeMap<[String; 3], (usize, u64)>);

impl InteropTable {
    /// Returns the table of `runs` and the number of failed runs.
    pub fn from_runs(runs: impl IntoIterator<Item = InteropRun>) -> (Self, usize) {
        let (mut table, mut failed) = (Self::default(), 0);
        for run in runs {
            if !run.passed {
                failed += 1;
                continue;
            }
            let row = table.0.entry([run.client, run.version, run.recipe]).or_default();
            row.0 += 1;
            row.1 += run.acquisitions;
        }
        (table, failed)
    }

    /// Compares this table with the table in `markdown`. Returns a message for each row that is
    /// untested or is missing from the document.
    ///
    /// Versions and counts are ignored, because they differ between machines.
    pub fn differences(&self, markdown: &str) -> Vec<String> {
        let claims: BTreeSet<[&str; 2]> = markdown
            .lines()
            .map(str::trim)
            .skip_while(|line| *line != TABLE_HEADER)
            .skip(2)
            .map_while(|line| {
                let mut cells = line.strip_prefix('|')?.split('|').map(str::trim);
                Some([cells.next()?, cells.nth(1)?])
            })
            .collect();
        let shown: BTreeSet<[&str; 2]> =
            self.0.keys().map(|[client, _version, recipe]| [client.as_str(), recipe]).collect();
        let tell = |[client, recipe]: &[&str; 2], what: &str| format!("{client}, {recipe}: {what}");
        let unproven = claims.difference(&shown).map(|row| tell(row, "documented but not tested"));
        let lacking = shown.difference(&claims).map(|row| tell(row, "tested but not documented"));
        unproven.chain(lacking).collect()
    }

    /// Returns `true` if no test passed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for InteropTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{TABLE_HEADER}")?;
        writeln!(f, "|---|---|---|---|---|")?;
        for ([client, version, recipe], (tests, acquisitions)) in &self.0 {
            writeln!(f, "| {client} | {version} | {recipe} | {tests} | {acquisitions} |")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_run(passed: bool) -> InteropRun {
        let [client, version, recipe] = ["kazoo", "2.10", "read/write lock"].map(str::to_owned);
        InteropRun { client, version, recipe, acquisitions: 7, passed }
    }

    #[test]
    fn lines_read_back_and_nothing_else_is_accepted() {
        for passed in [true, false] {
            assert_eq!(InteropRun::parse(&sample_run(passed).to_string()), Some(sample_run(passed)));
        }
        let torn = InteropRun { recipe: "a\tb\nc".into(), ..sample_run(true) };
        assert_eq!(
            InteropRun::parse(&torn.to_string()).unwrap().recipe,
            "a b c",
            "separators inside a field are replaced"
        );
        for foreign in ["", "a\tb\tc\t1", "a\tb\tc\tx\tok", "a\tb\tc\t1\tperhaps"] {
            assert_eq!(InteropRun::parse(foreign), None, "{foreign:?}");
        }
    }

    #[test]
    fn differences_lists_missing_and_untested_rows() {
        let (table, _) = InteropTable::from_runs([sample_run(true)]);
        let document = |rows: &str| {
            format!(
                "# Title\n\n| a | b |\n|---|---|\n\n{TABLE_HEADER}\n|---|---|---|---|---|\n{rows}\nmore | text\n"
            )
        };
        let same = "| kazoo | 9 | read/write lock | 1 | 1 |\n";
        assert!(table.differences(&document(same)).is_empty());
        assert!(table.differences(&format!("text\n{table}")).is_empty(), "its own text");
        assert_eq!(table.differences(&document("")), ["kazoo, read/write lock: tested but not documented"]);
        assert_eq!(
            table.differences("no table at all"),
            ["kazoo, read/write lock: tested but not documented"]
        );
        let more = format!("{same}| Curator | 5 | mutex | 1 | 1 |\n");
        assert_eq!(table.differences(&document(&more)), ["Curator, mutex: documented but not tested"]);
    }

    #[test]
    fn failed_runs_are_counted_but_not_listed() {
        let (table, failed) = InteropTable::from_runs([sample_run(false)]);
        assert!(table.is_empty() && failed == 1);
        let (table, failed) =
            InteropTable::from_runs([sample_run(true), sample_run(false), sample_run(true)]);
        assert_eq!(failed, 1);
        assert!(table.to_string().ends_with("| kazoo | 2.10 | read/write lock | 2 | 14 |\n"), "{table}");
    }
}
