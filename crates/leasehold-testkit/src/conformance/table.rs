//! What ran where, as a table.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};

use super::plan::LAYOUT_SEPARATOR;
use super::record::{CaseOutcome, CaseRun};

/// The behaviours, a row each: number, what, the cases of the suites.
const BEHAVIOURS: &str = include_str!("behaviours.md");

/// Why a behaviour is not proven over a backend: number or range, backend or `*`, the reason.
const REASONS: &str = include_str!("reasons.tsv");

/// What stands in a cell: how often what proves a behaviour passed, by adapter.
type Cell = BTreeMap<String, usize>;

/// How often each behaviour was proven over each backend.
#[derive(Debug, Clone)]
pub struct BehaviourTable {
    backends: BTreeSet<String>,
    cells: BTreeMap<(u32, String), Cell>,
    /// Passed, failed and not run, by backend.
    totals: BTreeMap<String, [usize; 3]>,
    reasons: Vec<Reason>,
}

/// Why a behaviour is not proven: its number, over which backend (`*`: all), why.
pub(super) type Reason = (u32, String, String);

/// What a table must not show.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// Nothing ran, and nobody says why.
    #[error("behaviour {behaviour} ran nowhere over {backend}, and no reason is given")]
    Empty {
        /// The number.
        behaviour: u32,
        /// The service.
        backend: String,
    },
    /// A reason for what ran.
    #[error("behaviour {behaviour} ran over {backend}, and a reason says why it does not")]
    Contradicted {
        /// The number.
        behaviour: u32,
        /// The service.
        backend: String,
    },
    /// A failure is in the record.
    #[error("{case} failed over {backend}")]
    Failed {
        /// The case.
        case: String,
        /// The service.
        backend: String,
    },
}

impl BehaviourTable {
    /// Counts a record, over these backends and whichever ran. Of several runs of one case the last decides whether it failed.
    pub fn from_runs(
        runs: &[CaseRun],
        backends: impl IntoIterator<Item = String>,
    ) -> (Self, Vec<TableError>) {
        let mut table = Self {
            backends: backends.into_iter().chain(runs.iter().map(|run| run.backend.clone())).collect(),
            cells: BTreeMap::new(),
            totals: BTreeMap::new(),
            reasons: reasons(),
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
        let failed =
            failed.map(|run| TableError::Failed { case: run.case.clone(), backend: run.backend.clone() });
        let mut errors: Vec<_> = failed.collect();
        for (behaviour, _) in behaviours() {
            for backend in &table.backends {
                let ran = table.cells.contains_key(&(behaviour, backend.clone()));
                let backend = backend.clone();
                match (ran, table.reason(behaviour, &backend)) {
                    // A layout is that of some recipes.
                    (false, _) if backend.contains(LAYOUT_SEPARATOR) => {}
                    (false, None) => errors.push(TableError::Empty { behaviour, backend }),
                    (true, Some((_, of, _))) if of != "*" => {
                        errors.push(TableError::Contradicted { behaviour, backend });
                    }
                    _ => {}
                }
            }
        }
        (table, errors)
    }

    fn reason(&self, behaviour: u32, backend: &str) -> Option<&Reason> {
        find_reason(&self.reasons, behaviour, backend)
    }
}

/// The reason that is nearest: of this backend, or of all.
pub(super) fn find_reason<'a>(reasons: &'a [Reason], behaviour: u32, backend: &str) -> Option<&'a Reason> {
    let of = |whom: &str| reasons.iter().find(|(number, of, _)| *number == behaviour && of == whom);
    of(backend).or_else(|| of("*"))
}

/// The numbers and what they are about.
pub(super) fn behaviours() -> impl Iterator<Item = (u32, &'static str)> {
    BEHAVIOURS.lines().skip(2).map(|row| {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let [_, number, what, ..] = cells[..] else { panic!("no row: {row}") };
        (number.parse().unwrap_or_else(|_| panic!("no number: {row}")), what)
    })
}

pub(super) fn reasons() -> Vec<Reason> {
    let mut reasons = Vec::new();
    for line in REASONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let [numbers, backend, reason] = <[&str; 3]>::try_from(line.split('\t').collect::<Vec<_>>())
            .unwrap_or_else(|_| panic!("no reason: {line:?}"));
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let number = |text: &str| text.parse::<u32>().unwrap_or_else(|_| panic!("no number: {line:?}"));
        let range = number(first)..=number(last);
        reasons.extend(range.map(|number| (number, backend.to_owned(), reason.to_owned())));
    }
    reasons
}

impl fmt::Display for BehaviourTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |cells: &mut dyn Iterator<Item = String>| -> fmt::Result {
            let mut text = String::new();
            for cell in cells {
                write!(text, " {cell} |")?;
            }
            writeln!(f, "|{text}")
        };
        let backends = || self.backends.iter().cloned();
        line(&mut ["#".to_owned(), "behaviour".to_owned()].into_iter().chain(backends()))?;
        line(&mut (0..self.backends.len() + 2).map(|_| "---".to_owned()))?;
        for (number, what) in behaviours() {
            let cells =
                self.backends.iter().map(|backend| match self.cells.get(&(number, backend.clone())) {
                    Some(cell) => format_cell(cell),
                    None if backend.contains(LAYOUT_SEPARATOR) => "–".to_owned(),
                    None => match self.reason(number, backend) {
                        Some((_, _, reason)) => format!("– {reason}"),
                        None => "**nothing**".to_owned(),
                    },
                });
            line(&mut [number.to_string(), what.to_owned()].into_iter().chain(cells))?;
        }
        let totals = self.backends.iter().map(|backend| {
            let [passed, failed, not_run] = self.totals.get(backend).copied().unwrap_or_default();
            format!("{passed} passed, {failed} failed, {not_run} not run")
        });
        line(&mut [String::new(), "all case runs".to_owned()].into_iter().chain(totals))
    }
}

/// The sum, and what the adapters of the mutex have of it.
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
    use super::super::plan::plan;
    use super::*;

    /// The cases of the suites that cite a behaviour, as the table of behaviours names them: an adapter's are the mutex's.
    fn cases_citing(behaviour: u32) -> String {
        let capabilities = leasehold_core::Capabilities::full(std::time::Duration::ZERO, 1);
        let planned = plan("memory", capabilities, true);
        let citing =
            planned.iter().map(|planned| &planned.run).filter(|run| run.behaviours.contains(&behaviour));
        let named = citing.filter(|run| run.adapter.is_empty() || run.adapter == "mutex");
        let short = named.map(|run| format!("`{}`", run.case.strip_prefix("recipes::").unwrap_or(&run.case)));
        short.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn behaviour_table_is_complete_and_matches_the_cases() {
        let numbers: Vec<u32> = behaviours().map(|(number, _)| number).collect();
        assert_eq!(numbers, (1..=76).collect::<Vec<_>>());
        for (row, (number, what)) in BEHAVIOURS.lines().skip(2).zip(behaviours()) {
            assert!(!what.is_empty(), "{row}");
            assert_eq!(
                row,
                format!("| {number} | {what} | {} |", cases_citing(number)).replace("|  |", "| |")
            );
        }
    }

    #[test]
    fn every_clause_has_a_case() {
        let cited: Vec<&str> =
            crate::contract::CASES.iter().flat_map(|case| case.clauses.split(", ")).collect();
        // The first clause of LockBackend binds the engine. The fourth is about secrets, which are different for each service.
        let all: Vec<String> = [("LockBackend", 2..=3), ("Session", 1..=6), ("Queue", 1..=8)]
            .into_iter()
            .flat_map(|(of, numbers)| numbers.map(move |number| format!("{of} {number}")))
            .collect();
        for clause in &all {
            assert!(cited.contains(&clause.as_str()), "no case cites {clause}");
        }
        assert!(cited.iter().all(|clause| all.iter().any(|known| known == clause)), "an unknown clause");
    }

    fn run(case: &str, behaviours: &[u32], backend: &str, adapter: &str, outcome: CaseOutcome) -> CaseRun {
        let (case, clauses, behaviours) = (case.to_owned(), String::new(), behaviours.to_vec());
        CaseRun {
            case,
            clauses,
            behaviours,
            backend: backend.to_owned(),
            adapter: adapter.to_owned(),
            outcome,
        }
    }

    #[test]
    fn cells_count_passed_runs_and_empty_cells_need_a_reason() {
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
        let empty = |behaviour, backend: &str| TableError::Empty { behaviour, backend: backend.into() };
        assert!(errors.contains(&empty(1, "other")) && !errors.contains(&empty(1, "new")));
        assert!(errors.contains(&empty(3, "new")), "what was not run proves nothing");
        let failed = |case: &str| TableError::Failed { case: case.into(), backend: "new".into() };
        assert!(errors.contains(&failed("d")) && !errors.contains(&failed("e")), "the last run decides");
        // What belongs to other runs over every backend has its reason, and may be there all the same.
        assert!(!errors.contains(&empty(76, "new")), "{errors:?}");
        assert!(row(76).contains("– "), "{}", row(76));
    }

    #[test]
    fn skip_reason_for_a_behaviour_that_ran_is_an_error() {
        let (number, backend, _) =
            reasons().into_iter().find(|(_, backend, _)| backend != "*").expect("a reason");
        let (_, errors) =
            BehaviourTable::from_runs(&[run("a", &[number], &backend, "", CaseOutcome::Passed)], []);
        assert!(errors.contains(&TableError::Contradicted { behaviour: number, backend }));
    }
}
