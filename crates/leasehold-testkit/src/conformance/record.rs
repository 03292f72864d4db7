//! The record of conformance results, with a line for each run of a case.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::lines;

/// The environment variable that specifies where results are recorded.
pub const RECORD_DIR_VAR: &str = "LEASEHOLD_RECORD";

/// The outcome of a case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaseOutcome {
    /// The case passed.
    Passed,
    /// The case failed.
    Failed,
    /// The case was skipped for the given reason.
    NotRun(String),
}

/// The recorded result of running or skipping a test case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaseRun {
    /// The name of the case or test.
    pub case: String,
    /// The clauses of the backend contract that this test case covers.
    pub clauses: String,
    /// The behaviours that this test case covers, identified by number.
    pub behaviours: Vec<u32>,
    /// The name of the backend.
    pub backend: String,
    /// The name of the recipe that the mutex suite was run against. This is empty for cases outside
    /// that suite.
    pub adapter: String,
    /// The outcome of the case.
    pub outcome: CaseOutcome,
}

impl fmt::Display for CaseRun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let behaviours: Vec<_> = self.behaviours.iter().map(u32::to_string).collect();
        let outcome = match &self.outcome {
            CaseOutcome::Passed => "passed",
            CaseOutcome::Failed => "failed",
            CaseOutcome::NotRun(reason) => &format!("not run: {reason}"),
        };
        let fields =
            [&self.backend, &self.adapter, &self.case, &behaviours.join(","), &self.clauses, outcome];
        f.write_str(&lines::join(&fields))
    }
}

impl CaseRun {
    /// Parses a line of the record, returning `None` if it is malformed.
    pub fn parse(line: &str) -> Option<Self> {
        let [backend, adapter, case, behaviours, clauses, outcome] =
            <[&str; 6]>::try_from(line.split('\t').collect::<Vec<_>>()).ok()?;
        let numbers = behaviours.split(',').filter(|number| !number.is_empty());
        Some(Self {
            case: case.to_owned(),
            clauses: clauses.to_owned(),
            behaviours: numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?,
            backend: backend.to_owned(),
            adapter: adapter.to_owned(),
            outcome: match outcome {
                "passed" => CaseOutcome::Passed,
                "failed" => CaseOutcome::Failed,
                other => CaseOutcome::NotRun(other.strip_prefix("not run: ")?.to_owned()),
            },
        })
    }

    /// Appends this run to the current process's record file.
    ///
    /// # Panics
    /// Panics if the write fails, because an incomplete record is useless.
    pub fn write(&self) {
        lines::append(&directory(), &self.to_string());
    }
}

/// Returns the directory where results are recorded.
///
/// Defaults to the `conformance` subdirectory of Cargo's target directory. You can override this
/// with [`RECORD_DIR_VAR`].
pub fn directory() -> PathBuf {
    if let Some(dir) = std::env::var_os(RECORD_DIR_VAR) {
        return dir.into();
    }
    let exe = std::env::current_exe().unwrap_or_default();
    // Cargo marks its target directory with this file for backup programs.
    let target = exe.ancestors().find(|dir| dir.join("CACHEDIR.TAG").is_file());
    target.unwrap_or(Path::new("target")).join("conformance")
}

/// Reads all the runs recorded in `dir`, preserving their order within each file.
///
/// # Errors
/// Returns an error if a file cannot be read or contains a malformed line.
pub fn read(dir: &Path) -> io::Result<Vec<CaseRun>> {
    lines::read(dir, CaseRun::parse)
}

/// Records which behaviours the calling test verifies for `backend`.
///
/// Start the test with a line like `let _cited = record_behaviours("etcd", &[66, 69]);`, using the
/// numbers from the [list of behaviours](crate::conformance#behaviours). The test's outcome is
/// written when the returned guard is dropped at the end of the test.
#[must_use = "the test is recorded when this is dropped"]
pub fn record_behaviours(backend: &str, behaviours: &[u32]) -> BehaviourRecorder {
    let case = std::thread::current().name().unwrap_or("a test").to_owned();
    let backend = backend.to_owned();
    let behaviours = behaviours.to_vec();
    let clauses = String::new();
    let adapter = String::new();
    BehaviourRecorder(CaseRun { case, clauses, behaviours, backend, adapter, outcome: CaseOutcome::Passed })
}

/// A guard that records the outcome of a test when dropped. See [`record_behaviours`].
#[derive(Debug)]
pub struct BehaviourRecorder(CaseRun);

impl Drop for BehaviourRecorder {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.outcome = CaseOutcome::Failed;
        }
        self.0.write();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_malformed_lines_are_rejected() {
        let run = |outcome| CaseRun {
            case: "waiting::a".into(),
            clauses: "Queue 1, Queue 4".into(),
            behaviours: vec![3, 40],
            backend: "etcd".into(),
            adapter: String::new(),
            outcome,
        };
        for outcome in [CaseOutcome::Passed, CaseOutcome::Failed, CaseOutcome::NotRun("why not".into())] {
            assert_eq!(CaseRun::parse(&run(outcome.clone()).to_string()), Some(run(outcome)));
        }
        let torn = CaseRun { case: "a\tb\nc".into(), ..run(CaseOutcome::Passed) }.to_string();
        assert_eq!(CaseRun::parse(&torn).unwrap().case, "a b c", "separators inside a field are replaced");
        for foreign in ["", "a\tb", "a\t\tc\tx\te\tpassed", "a\t\tc\t1\te\tperhaps"] {
            assert_eq!(CaseRun::parse(foreign), None, "{foreign:?}");
        }
    }
}
