//! The page of a service.

use std::collections::BTreeSet;

use crate::options::{self, Service};
use crate::results::{Results, Run, Spread, Work};

/// Returns the page as Markdown, also readable in a terminal.
pub(crate) fn page(service: Service, results: &Results) -> String {
    let mut page = format!(
        "# The cost of a lock: {}\n\n\
         Written by `leasehold-bench`; its [README](../README.md) describes the method. The figures are\n\
         medians of the turns, with the range of the main figure.\n",
        options::name(service)
    );
    for setting in results.runs.iter().map(|run| run.setting).collect::<BTreeSet<_>>() {
        page += &format!("\n## {}\n", setting.title());
        let runs = results.runs.iter().filter(|run| run.setting == setting);
        let works: BTreeSet<Work> = runs.flat_map(|run| &run.samples).map(|sample| sample.work).collect();
        let works: Vec<_> =
            works.into_iter().filter_map(|w| Some((w, results.run_of(setting, w)?))).collect();
        for works in works.chunk_by(|a, b| heading(a.0).0 == heading(b.0).0) {
            page += &format!("\n### {}\n\n{}", heading(works[0].0).0, measurements(works));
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
fn measurements(works: &[(Work, &Run)]) -> String {
    let mut rows: Vec<Vec<String>> = Vec::new();
    for &(work, run) in works {
        let size = heading(work).1;
        let mut samples: Vec<_> = run.samples.iter().filter(|sample| sample.work == work).collect();
        samples.dedup_by_key(|sample| &sample.peer);

        for sample in samples {
            let names = sample.values.iter().map(|(name, _)| name.as_str());
            if rows.is_empty() {
                let heads = size.map(|size| size.0).into_iter().chain(["peer"]).chain(names.clone());
                rows.push(heads.map(str::to_owned).collect());
            }

            let mut spreads = names.filter_map(|name| run.spread(work, &sample.peer, name));
            let mut row: Vec<_> = size.map(|size| size.1.to_string()).into_iter().collect();
            row.push(sample.peer.clone());
            row.extend(spreads.next().map(with_range));
            row.extend(
                spreads.map(|spread| format!("{:.*}", decimals(spread.median, 3).min(2), spread.median)),
            );
            rows.push(row);
        }
    }

    table(&rows)
}

/// Lists the facts that no two runs disagree on, then a row per run with its other facts.
fn facts(runs: &[Run]) -> String {
    let mut text = String::new();
    let mut seen = BTreeSet::new();
    let mut rows = vec![vec!["setting".to_owned()]];
    rows.extend(runs.iter().map(|run| vec![format!("{:?}", run.setting)]));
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

pub(crate) fn with_range(Spread { median, min, max }: Spread) -> String {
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
    use crate::options::Setting;
    use crate::results::Sample;

    #[test]
    fn numbers_keep_their_significant_digits() {
        let numbers = [0.000_214, 0.954, 0.996, 1.04, 9.96, 488.2].map(|value| number(value, 2));
        assert_eq!(numbers, ["0.00021", "0.95", "1.0", "1.0", "10", "488"]);
    }

    #[test]
    fn page_shows_all_results() {
        let run = |command: &str, work, turns: &[(f64, f64)]| {
            let facts = vec![("processor".into(), "abacus".into()), ("command".into(), command.into())];
            let samples = turns.iter().map(|&(speed, requests)| {
                let values = vec![("speed".into(), speed), ("requests".into(), requests)];
                Sample { work, peer: "ours".into(), values }
            });
            Run { setting: Setting::Network, facts, samples: samples.collect() }
        };
        let runs = vec![
            run("first", Work::AtOnce(50), &[(10.0, 2.0), (20.0, 3.0)]),
            run("second", Work::AtOnce(9), &[(900.0, 0.0)]),
        ];
        let page = page(Service::Redis, &Results { runs }).replace(' ', "");
        assert!(page.contains("|9|ours|900|0|\n|50|ours|15.0(10.0–20.0)|2.50|\n"), "{page}");
        assert!(page.ends_with("|Network|first|\n|Network|second|\n"), "{page}");
        assert_eq!(page.matches("abacus").count(), 1, "{page}");
    }
}
