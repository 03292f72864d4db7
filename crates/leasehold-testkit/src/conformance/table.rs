//! The table of recorded runs by behaviour and backend.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::plan::LAYOUT_SEPARATOR;
use super::record::{CaseOutcome, CaseRun};
use super::skip_reasons::{self, SkipReasons};

/// The behaviours. Columns: number, description, cases.
const BEHAVIOURS: &str = include_str!("behaviours.md");

const UNPROVEN: &str = "has no passing run and no skip reason";
const CONTRADICTED: &str = "was tested, but also has a skip reason";

/// The number of passed runs for a behaviour and backend, by adapter.
type Cell = BTreeMap<String, usize>;

/// A table showing how many runs passed for each behaviour on each backend.
#[derive(Debug, Clone)]
pub struct BehaviourTable {
    backends: BTreeSet<String>,
    cells: BTreeMap<(u32, String), Cell>,
    /// Passed, failed and not run, by backend.
    totals: BTreeMap<String, [usize; 3]>,
    /// Returns a backend's own skip reasons.
    reasons_of: fn(&str) -> SkipReasons,
}

impl BehaviourTable {
    /// Builds the table and returns it along with any problems found.
    ///
    /// The table covers `backends` as well as every backend that appears in `runs`. If a case ran
    /// several times, its last run determines whether it failed.
    pub fn from_runs(runs: &[CaseRun], backends: impl IntoIterator<Item = String>) -> (Self, Vec<String>) {
        Self::with_reasons(runs, backends, |_| &[])
    }

    /// Like [`from_runs`](Self::from_runs), but gets each backend's skip reasons from `reasons_of`.
    #[doc(hidden)]
    pub fn with_reasons(
        runs: &[CaseRun],
        backends: impl IntoIterator<Item = String>,
        reasons_of: fn(&str) -> SkipReasons,
    ) -> (Self, Vec<String>) {
        let mut table = Self {
            backends: backends.into_iter().chain(runs.iter().map(|run| run.backend.clone())).collect(),
            cells: BTreeMap::new(),
            totals: BTreeMap::new(),
            reasons_of,
        };

        let mut last: BTreeMap<(&str, &str), &CaseRun> = BTreeMap::new();
        for run in runs {
            let of = match run.outcome {
                CaseOutcome::Passed => 0,
                CaseOutcome::Failed => 1,
                CaseOutcome::NotRun(_) => 2,
            };
            table.totals.entry(run.backend.clone()).or_default()[of] += 1;
            last.insert((&run.backend, &run.case), run);

            if run.outcome == CaseOutcome::Passed {
                for behaviour in &run.behaviours {
                    let cell = table.cells.entry((*behaviour, run.backend.clone())).or_default();
                    *cell.entry(run.adapter.clone()).or_default() += 1;
                }
            }
        }

        let failed = last.into_values().filter(|run| run.outcome == CaseOutcome::Failed);
        let failed = failed.map(|run| format!("{} failed on {}", run.case, run.backend));
        let mut errors: Vec<_> = failed.collect();

        for (behaviour, _) in behaviours() {
            for backend in &table.backends {
                let ran = table.cells.contains_key(&(behaviour, backend.clone()));
                let has_own_reason = skip_reasons::find(reasons_of(backend), behaviour).is_some();
                let problem = match (ran, table.reason(behaviour, backend)) {
                    // A client layout supports only some recipes.
                    (false, _) if backend.contains(LAYOUT_SEPARATOR) => continue,
                    (false, None) => UNPROVEN,
                    (true, _) if has_own_reason => CONTRADICTED,
                    _ => continue,
                };
                errors.push(format!("behaviour {behaviour} on {backend} {problem}"));
            }
        }

        (table, errors)
    }

    fn reason(&self, behaviour: u32, backend: &str) -> Option<&'static str> {
        skip_reasons::find_or_common((self.reasons_of)(backend), behaviour)
    }
}

/// Returns the number and description of each behaviour.
pub(super) fn behaviours() -> impl Iterator<Item = (u32, &'static str)> {
    BEHAVIOURS.lines().skip(2).map(|row| {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let [_, number, what, ..] = cells[..] else { panic!("invalid row: {row}") };
        (number.parse().unwrap_or_else(|_| panic!("no number: {row}")), what)
    })
}

impl fmt::Display for BehaviourTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&row("#", "behaviour", self.backends.iter().cloned()))?;
        f.write_str(&row("---", "---", self.backends.iter().map(|_| "---".to_owned())))?;

        for (number, what) in behaviours() {
            let cells =
                self.backends.iter().map(|backend| match self.cells.get(&(number, backend.clone())) {
                    Some(cell) => format_cell(cell),
                    None if backend.contains(LAYOUT_SEPARATOR) => "–".to_owned(),
                    None => match self.reason(number, backend) {
                        Some(reason) => format!("– {reason}"),
                        None => "**nothing**".to_owned(),
                    },
                });
            f.write_str(&row(number, what, cells))?;
        }

        let totals = self.backends.iter().map(|backend| {
            let [passed, failed, not_run] = self.totals.get(backend).copied().unwrap_or_default();
            format!("{passed} passed, {failed} failed, {not_run} not run")
        });
        f.write_str(&row("", "all case runs", totals))
    }
}

/// Formats a row of a Markdown table, with a cell for each backend.
pub(super) fn row(number: impl fmt::Display, what: &str, cells: impl Iterator<Item = String>) -> String {
    cells.fold(format!("| {number} | {what} |"), |row, cell| format!("{row} {cell} |")) + "\n"
}

/// Formats the total, followed by the count for each mutex adapter.
fn format_cell(cell: &Cell) -> String {
    let sum: usize = cell.values().sum();
    let adapters: Vec<_> = cell.iter().filter(|(adapter, _)| !adapter.is_empty()).collect();
    match adapters.as_slice() {
        [] => sum.to_string(),
        adapters => {
            let by: Vec<_> = adapters.iter().map(|(adapter, count)| format!("{adapter} {count}")).collect();
            format!("{sum} ({})", by.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Profile;
    use super::super::plan::plan;
    use super::*;

    /// Lists the cases that cite a behaviour, as in `behaviours.md`. A mutex case appears only
    /// once, not for each adapter.
    fn cases_citing(behaviour: u32) -> String {
        let capabilities = leasehold_core::backend::Capabilities::full(std::time::Duration::ZERO, 1);
        let planned = plan("x", capabilities, Profile::default(), true);
        let citing =
            planned.iter().map(|planned| &planned.run).filter(|run| run.behaviours.contains(&behaviour));
        let named = citing.filter(|run| run.adapter.is_empty() || run.adapter == "mutex");
        let short = named.map(|run| format!("`{}`", run.case.trim_prefix("recipes::")));
        short.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn behaviour_table_is_complete_and_matches_the_cases() {
        let numbers: Vec<u32> = behaviours().map(|(number, _)| number).collect();
        assert_eq!(numbers, (1..=110).collect::<Vec<_>>());
        for (row, (number, what)) in BEHAVIOURS.lines().skip(2).zip(behaviours()) {
            assert!(!what.is_empty(), "{row}");
            assert_eq!(
                row,
                format!("| {number} | {what} | {} |", cases_citing(number)).replace("|  |", "| |")
            );
        }
    }

    #[test]
    fn every_contract_clause_is_cited_by_a_test_case() {
        let cited: Vec<&str> =
            crate::contract::CASES.iter().flat_map(|case| case.clauses.split(", ")).collect();
        // LockBackend 1 is an obligation on the engine, and LockBackend 4 covers secrets, which
        // differ between services. Session 8 is left to each backend's own tests: the
        // reconciliation suite exercises `reload_register`, but the engine then wakes the waiters
        // itself, hiding a stale cache.
        let all: Vec<String> =
            [("LockBackend", 2..=3), ("Session", 1..=7), ("Session", 9..=13), ("Queue", 1..=10)]
                .into_iter()
                .flat_map(|(of, numbers)| numbers.map(move |number| format!("{of} {number}")))
                .collect();
        for clause in &all {
            assert!(cited.contains(&clause.as_str()), "no case cites {clause}");
        }
        assert!(cited.iter().all(|clause| all.iter().any(|known| known == clause)), "an unknown clause");
    }

    fn run(case: &str, behaviours: &[u32], backend: &str, adapter: &str, outcome: CaseOutcome) -> CaseRun {
        let [case, backend, adapter] = [case, backend, adapter].map(str::to_owned);
        CaseRun { case, clauses: String::new(), behaviours: behaviours.to_vec(), backend, adapter, outcome }
    }

    #[test]
    fn the_table_shows_pass_counts_and_flags_unexplained_coverage_gaps() {
        let runs = [
            run("a", &[1, 2], "new", "mutex", CaseOutcome::Passed),
            run("b", &[1], "new", "election", CaseOutcome::Passed),
            run("c", &[3], "new", "", CaseOutcome::NotRun("no".into())),
            run("d", &[4], "new", "", CaseOutcome::Failed),
            run("e", &[5], "new", "", CaseOutcome::Failed),
            run("e", &[5], "new", "", CaseOutcome::Passed),
        ];
        let (table, errors) = BehaviourTable::from_runs(&runs, ["other".to_owned()]);

        let text = table.to_string();
        let row = |number: u32| text.lines().find(|row| row.starts_with(&format!("| {number} |"))).unwrap();
        assert!(row(1).ends_with("| 2 (election 1, mutex 1) | **nothing** |"), "{}", row(1));
        assert!(row(5).contains("| 1 |"), "{}", row(5));

        let empty = |behaviour, backend: &str| format!("behaviour {behaviour} on {backend} {UNPROVEN}");
        assert!(errors.contains(&empty(1, "other")) && !errors.contains(&empty(1, "new")));
        assert!(errors.contains(&empty(3, "new")), "a skipped case proves nothing");

        let failed = |case: &str| format!("{case} failed on new");
        assert!(errors.contains(&failed("d")) && !errors.contains(&failed("e")), "the last run decides");

        // A skip reason for all backends also covers a new backend.
        assert!(!errors.contains(&empty(76, "new")), "{errors:?}");
        assert!(row(76).contains("– "), "{}", row(76));
    }

    #[test]
    fn skip_reason_for_a_behaviour_that_ran_is_an_error() {
        let runs = [run("a", &[88], "new", "", CaseOutcome::Passed)];
        let (_, errors) = BehaviourTable::with_reasons(&runs, [], |_| &[(88..=89, "no limits")]);

        assert!(errors.contains(&format!("behaviour 88 on new {CONTRADICTED}")));
        assert!(!errors.contains(&format!("behaviour 89 on new {UNPROVEN}")));
    }

    #[test]
    fn a_backend_called_sqlite_inherits_no_skip_reasons() {
        let errors = |backend: &str| BehaviourTable::from_runs(&[], [backend.to_owned()]).1.join("\n");

        assert_eq!(errors("sqlite"), errors("new").replace(" on new ", " on sqlite "));
    }
}
