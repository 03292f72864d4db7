//! The page of a service.

use std::collections::BTreeSet;

use crate::options::{self, Service, Setting};
use crate::results::{Results, Row, Run, Spread, Work};

/// Returns the page as Markdown, also readable in a terminal.
pub(crate) fn page(service: Service, results: &Results) -> String {
    let mut page = format!(
        "# The cost of a lock: {}\n\n\
         Written by `leasehold-bench`; its [README](../README.md) describes the method. The figures are\n\
         medians of the turns, with the range of the main figure. Each row names the [run](#the-runs) that\n\
         measured it, and also the version of leasehold if that differs within the table.\n",
        options::name(service)
    );
    for setting in results.runs.iter().map(|run| run.setting).collect::<BTreeSet<_>>() {
        page += &format!("\n## {}\n", setting.title());
        let works = Vec::from_iter(results.works(setting));
        for works in works.chunk_by(|&a, &b| heading(a).0 == heading(b).0) {
            page += &format!("\n### {}\n\n{}", heading(works[0]).0, measurements(results, setting, works));
        }
    }
    page + "\n## The runs\n\n" + &facts(&results.runs)
}

/// Returns the title of a workload's table, and the name and the value of the workload's size.
fn heading(work: Work) -> (String, Option<(&'static str, usize)>) {
    let (title, size) = match work {
        Work::Free => ("Uncontended lock and unlock", None),
        Work::NewNames => ("A lock with a new name, and its release", None),
        Work::Contended(contest) => {
            return (contest.title() + ": counts per acquisition", Some(("clients", contest.clients)));
        }
        Work::AtOnce(locks) => ("Many locks at once: counts per lock", Some(("locks", locks))),
        Work::AtOnceNew { percent, locks } => {
            let title = format!("Many locks at once, {percent}% with new names: counts per lock");
            return (title, Some(("locks", locks)));
        }
        Work::Handoff => ("From a release to the grant in another process", None),
        Work::Takeover => ("From `kill -9` of the holder to the grant of a waiter", None),
        Work::Restart => {
            ("From `kill -9` to the grant after a restart; leasehold has a `recovery_dir`", None)
        }
        Work::IdleGroup(members) => ("An idle group: per member and second", Some(("members", members))),
        Work::Join(members) => ("A further member joins a group: all together", Some(("members", members))),
        Work::Sessions(count) => {
            ("Idle sessions with a lock each: counts per minute", Some(("sessions", count)))
        }
        Work::Held(locks) => ("Idle locks of one process: counts per minute", Some(("locks", locks))),
    };
    (title.to_owned(), size)
}

/// Returns a table with a row per size and peer.
fn measurements(results: &Results, setting: Setting, works: &[Work]) -> String {
    let mut lines: Vec<Vec<String>> = Vec::new();
    for &work in works {
        let size = heading(work).1;
        let index = results.runs.iter().position(|run| run.has_measured(setting, work));
        let index = index.expect("the workload has been measured");
        let run = &results.runs[index];

        for row in run.rows.iter().filter(|row| row.work == work) {
            if lines.is_empty() {
                let mut heads = Vec::from_iter(size.map(|size| size.0));
                heads.push("peer");
                heads.extend(row.medians.iter().map(|(name, _)| name.as_str()));
                heads.extend(["run", "version"]);
                lines.push(heads.into_iter().map(str::to_owned).collect());
            }

            let mut line = Vec::from_iter(size.map(|size| size.1.to_string()));
            line.push(row.peer.clone());
            line.extend((0..row.medians.len()).map(|column| cell(row, column)));
            line.extend([(index + 1).to_string(), run.version().to_owned()]);
            lines.push(line);
        }
    }

    remove_uniform_last_column(&mut lines);
    table(&lines)
}

/// If all rows below the heads end with the same cell, removes that column and returns the cell.
pub(crate) fn remove_uniform_last_column(rows: &mut [Vec<String>]) -> Option<String> {
    let first = rows.get(1)?.last()?.clone();
    if rows[1..].iter().any(|row| row.last() != Some(&first)) {
        return None;
    }

    for row in rows {
        row.pop();
    }
    Some(first)
}

/// Formats one of a row's figures. The overview uses this too, so it rounds in the same way.
pub(crate) fn cell(row: &Row, column: usize) -> String {
    if column == 0 {
        return with_range(row.spread());
    }
    let median = row.medians[column].1;
    format!("{median:.*}", decimals(median, 3).min(2))
}

/// Lists the facts that no two runs disagree on, then a row per run with its other facts.
fn facts(runs: &[Run]) -> String {
    let mut text = String::new();
    let mut seen = BTreeSet::new();
    let mut rows = vec![vec!["run".to_owned()]];
    rows.extend((1..=runs.len()).map(|number| vec![number.to_string()]));
    for (name, fact) in runs.iter().flat_map(|run| &run.facts).filter(|(name, _)| seen.insert(name)) {
        if runs.iter().all(|run| run.fact(name).is_none_or(|own| own == fact)) {
            text += &format!("- {name}: {fact}\n");
            continue;
        }
        let cells =
            [name.as_str()].into_iter().chain(runs.iter().map(|run| run.fact(name).unwrap_or_default()));
        rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell.to_owned()));
    }
    if rows[0].len() > 1 { text + "\n" + &table(&rows) } else { text }
}

/// Returns the decimal places that show this many significant digits.
fn decimals(value: f64, digits: i32) -> usize {
    if value == 0.0 { 0 } else { (digits - 1 - value.abs().log10().floor() as i32).max(0) as usize }
}

/// Formats a number with at least this many significant digits.
pub(crate) fn number(value: f64, digits: i32) -> String {
    // Rounding can add a digit, as from 0.996 to 1.00.
    let rounded = format!("{value:.*}", decimals(value, digits)).parse().unwrap_or(value);
    format!("{value:.*}", decimals(rounded, digits))
}

fn with_range(Spread { median, min, max }: Spread) -> String {
    let [text, least, most] = [median, min, max].map(|value| number(value, 3));
    if least == most { text } else { format!("{text} ({least}–{most})") }
}

/// Returns a Markdown table with aligned columns. The first row has the heads.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();
    let rule = widths.iter().map(|width| "-".repeat(*width)).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<_> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("| {} |\n", cells.join(" | "))
    };
    [&rows[0], &rule].into_iter().chain(&rows[1..]).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Sample;

    #[test]
    fn numbers_keep_their_significant_digits() {
        let numbers = [0.000_214, 0.954, 0.996, 1.04, 9.96, 488.2].map(|value| number(value, 2));
        assert_eq!(numbers, ["0.00021", "0.95", "1.0", "1.0", "10", "488"]);
    }

    #[test]
    fn each_row_names_its_run_and_versions_appear_where_they_differ() {
        let run = |version: &str, work, turns: &[(f64, f64)]| {
            let facts = vec![("processor".into(), "abacus".into()), ("leasehold".into(), version.into())];
            let samples = turns.iter().map(|&(speed, requests)| {
                let values = vec![("speed".into(), speed), ("requests".into(), requests)];
                Sample { work, peer: "ours".into(), values }
            });
            Run { setting: Setting::Network, facts, rows: Row::from_samples(&Vec::from_iter(samples)) }
        };
        let runs = vec![
            run("old", Work::AtOnce(50), &[(10.0, 2.0), (20.0, 3.0)]),
            run("new", Work::AtOnce(9), &[(900.0, 0.0)]),
            run("new", Work::Held(7), &[(700.0, 0.0)]),
        ];
        let page = page(Service::Redis, &Results { runs }).replace(' ', "");
        assert!(page.contains("|9|ours|900|0|2|new|\n|50|ours|15.0(10.0–20.0)|2.50|1|old|\n"), "{page}");
        assert!(page.contains("|7|ours|700|0|3|\n"), "{page}");
        assert!(page.ends_with("|1|old|\n|2|new|\n|3|new|\n"), "{page}");
        assert_eq!(page.matches("abacus").count(), 1, "{page}");
    }
}
