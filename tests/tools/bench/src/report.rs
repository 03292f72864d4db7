//! The page and its chart.

use std::collections::BTreeSet;
use std::fmt::Write;

use crate::chart::{self, Line};
use crate::measure::Spread;
use crate::options::{Service, Setting};
use crate::results::{MissingPeer, Results, Run, Sample, Work};

/// Returns the page as Markdown, also readable in a terminal.
pub(crate) fn page(service: Service, results: &Results) -> String {
    let mut page = String::new();
    // Writing to a string does not fail.
    let _ = write(&mut page, service, results);
    page
}

/// Returns the service's table for the overview: the medians in its main setting.
pub(crate) fn overview(results: &Results) -> String {
    let samples = || results.samples.iter().filter(|sample| sample.setting != Setting::Loopback);
    let mut columns = vec![("Free lock, µs".to_owned(), Work::Alone, "µs", 0)];
    for clients in numbers(samples().filter(|s| matches!(s.work, Work::Contended(_)))) {
        columns.push((format!("{clients} clients"), Work::Contended(clients), "owner changes/s", 0));
    }
    for locks in numbers(samples().filter(|s| matches!(s.work, Work::AtOnce(_)))) {
        columns.push((format!("{locks} at once"), Work::AtOnce(locks), "locks/s", 0));
    }
    columns.push(("Takeover, s".to_owned(), Work::Takeover, "seconds", 2));
    columns.push(("Restart, s".to_owned(), Work::Restart, "seconds", 2));
    let rows = distinct(samples().map(|sample| sample.who.as_str())).into_iter().map(|who| {
        let cells = columns.iter().map(|(_, work, figure, digits)| {
            let samples = samples().filter(|sample| sample.who == who && sample.work == *work);
            let values: Vec<f64> = samples.filter_map(|sample| sample.value(figure)).collect();
            if values.is_empty() { String::new() } else { format!("{:.digits$}", Spread::of(values).median) }
        });
        [who.to_owned()].into_iter().chain(cells).collect()
    });
    let heads: Vec<&str> = [""].into_iter().chain(columns.iter().map(|(head, ..)| head.as_str())).collect();
    let mut overview = String::new();
    // Writing to a string does not fail.
    let _ = table(&mut overview, &heads, rows.collect());
    overview
}

/// Returns `true` for a lock with a session per client. The chart shows only these.
fn is_compared(who: &str) -> bool {
    !who.starts_with("the floor") && !who.starts_with("leasehold, one ")
}

pub(crate) fn chart_name(service: Service) -> String {
    format!("{}.svg", service.name())
}

/// Returns the chart of handoffs over the network, as SVG. Returns `None` without results for
/// two numbers of clients.
pub(crate) fn chart(results: &Results) -> Option<String> {
    let contended = |sample: &Sample| matches!(sample.work, Work::Contended(_)) && is_compared(&sample.who);
    let charted = || results.samples.iter().filter(move |s| s.setting == Setting::Network && contended(s));
    let lines = distinct(charted().map(|sample| sample.who.as_str()));
    let lines = lines.into_iter().map(|who| {
        let points = numbers(charted().filter(|sample| sample.who == who)).into_iter().map(|clients| {
            let samples = charted().filter(|sample| sample.who == who && sample.work.number() == clients);
            (clients, Spread::of(samples.filter_map(|sample| sample.value("owner changes/s"))))
        });
        Line { name: who.to_owned(), points: points.collect() }
    });
    let lines: Vec<Line> = lines.collect();
    let is_any = lines.iter().any(|line| line.points.len() > 1);
    let title = format!("Owner changes a second. {}", Setting::Network.title());
    is_any.then(|| chart::svg(&title, "contenders", &lines))
}

/// Removes duplicates, keeping the order.
fn distinct<'a>(all: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut found = Vec::new();
    for one in all {
        if !found.contains(&one) {
            found.push(one);
        }
    }
    found
}

fn numbers<'a>(samples: impl Iterator<Item = &'a Sample>) -> BTreeSet<usize> {
    samples.map(|sample| sample.work.number()).collect()
}

fn write(page: &mut String, service: Service, results: &Results) -> std::fmt::Result {
    let name = service.name();
    writeln!(page, "# What a lock costs: {name}\n")?;
    writeln!(
        page,
        "Made by `cargo run --release --package leasehold-bench -- run {name}`. All rows of a run were measured on one server, in turns. \
         Figures are medians of the repetitions (least–most), counts are means.\n"
    )?;
    for setting in Setting::ALL {
        let samples: Vec<&Sample> = results.samples.iter().filter(|s| s.setting == setting).collect();
        if samples.is_empty() {
            continue;
        }
        writeln!(page, "## {}\n", setting.title())?;
        let those = |is_of: fn(Work) -> bool| -> Vec<&Sample> {
            samples.iter().copied().filter(|sample| is_of(sample.work)).collect()
        };
        // Kubernetes has no floor.
        let columns = ..if service == Service::Kubernetes { 1 } else { 2 };
        let alone = those(|work| work == Work::Alone);
        if !alone.is_empty() {
            writeln!(page, "### One client, uncontended: a lock and its unlock\n")?;
            rows(page, &alone, &[("µs", 1), ("of the floor's speed", 2)][columns], None)?;
        }
        let at_once = those(|work| matches!(work, Work::AtOnce(_)));
        if !at_once.is_empty() {
            writeln!(page, "\n### Many locks at once, each of a task of one process: for each\n")?;
            rows(page, &at_once, &[("locks/s", 0), ("of the floor's speed", 2)][columns], Some("locks"))?;
        }
        let held = those(|work| matches!(work, Work::Held(_)));
        if !held.is_empty() {
            writeln!(page, "\n### Locks that are held while nothing happens: all together, in a minute\n")?;
            rows(page, &held, &[], Some("locks"))?;
        }
        let idle = those(|work| matches!(work, Work::IdleGroup(_)));
        if !idle.is_empty() {
            writeln!(page, "\n### An idle group of watching members: for each member, in a second\n")?;
            rows(page, &idle, &[], Some("members"))?;
            writeln!(page, "\n### A further member joins and watches: all together\n")?;
            let joins = those(|work| matches!(work, Work::Join(_)));
            rows(page, &joins, &[("requests", 0), ("kB", 0)], Some("members"))?;
        }
        let takeovers = those(|work| work == Work::Takeover);
        if !takeovers.is_empty() {
            writeln!(page, "\n### From `kill -9` of the holder to the next grant\n")?;
            rows(page, &takeovers, &[("seconds", 3)], None)?;
        }
        let restarts = those(|work| work == Work::Restart);
        if !restarts.is_empty() {
            writeln!(page, "\n### The same with a restart, and leasehold with `recovery_dir`\n")?;
            rows(page, &restarts, &[("seconds", 3)], None)?;
        }
        let handoffs = those(|work| work == Work::Handoff);
        if !handoffs.is_empty() {
            writeln!(page, "\n### From a release to the grant in another process\n")?;
            rows(page, &handoffs, &[("ms", 2), ("waiter's % of a core", 2)], None)?;
        }
        let contended = those(|work| matches!(work, Work::Contended(_)));
        if !contended.is_empty() {
            writeln!(page, "\n### Several clients, one lock: for each acquisition\n")?;
            let shown = [
                ("acquisitions/s", 0),
                ("owner changes/s", 0),
                ("most/least", 2),
                ("ms waited", 2),
                ("p99", 2),
            ];
            rows(page, &contended, &shown, Some("clients"))?;
        }
        if setting == Setting::Network && chart(results).is_some() {
            writeln!(page, "\n![owner changes a second]({})", chart_name(service))?;
        }
        writeln!(page)?;
    }
    for MissingPeer { name, why } in &results.missing {
        writeln!(page, "{name} is missing: {why}\n")?;
    }
    runs(page, &results.runs)
}

/// Writes the facts that all runs share, then a row per run with its other facts.
fn runs(page: &mut String, runs: &[Run]) -> std::fmt::Result {
    writeln!(page, "## The runs\n")?;
    let fact = |run: &Run, name: &str| {
        run.facts.iter().find(|(own, _)| own == name).map(|(_, fact)| fact.clone()).unwrap_or_default()
    };
    let Some(first) = runs.first() else { return Ok(()) };
    let names = distinct(runs.iter().flat_map(|run| &run.facts).map(|(name, _)| name.as_str()));
    let (shared, varying): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| runs.iter().all(|run| fact(run, name) == fact(first, name)));
    for name in shared {
        writeln!(page, "- {name}: {}", fact(first, name))?;
    }
    writeln!(page)?;
    let row = |run: &Run| {
        [format!("{:?}", run.setting)].into_iter().chain(varying.iter().map(|name| fact(run, name))).collect()
    };
    if varying.is_empty() {
        return Ok(());
    }
    table(page, &[&["setting"], &varying[..]].concat(), runs.iter().map(row).collect())
}

/// Writes a row per peer and size. `counts` names the size column. Shows the spread of the figures
/// in `shown`, and the mean of the rest.
fn rows(
    page: &mut String,
    samples: &[&Sample],
    shown: &[(&str, usize)],
    counts: Option<&str>,
) -> std::fmt::Result {
    let counted =
        distinct(samples.iter().flat_map(|sample| sample.values.iter()).map(|(name, _)| name.as_str()));
    let counted: Vec<&str> =
        counted.into_iter().filter(|name| !shown.iter().any(|(shown, _)| shown == name)).collect();
    let mut heads: Vec<&str> = counts.into_iter().chain(["peer"]).collect();
    heads.extend(shown.iter().map(|(name, _)| *name));
    heads.extend(&counted);
    let mut rows = Vec::new();
    for count in numbers(samples.iter().copied()) {
        for who in distinct(samples.iter().map(|sample| sample.who.as_str())) {
            let of: Vec<&&Sample> =
                samples.iter().filter(|s| s.work.number() == count && s.who == who).collect();
            if of.is_empty() {
                continue;
            }
            let mut row: Vec<String> = counts.map(|_| count.to_string()).into_iter().collect();
            row.push(who.to_owned());
            row.extend(shown.iter().map(|(name, digits)| {
                spread(Spread::of(of.iter().filter_map(|sample| sample.value(name))), *digits)
            }));
            row.extend(counted.iter().map(|name| mean(of.iter().filter_map(|sample| sample.value(name)))));
            rows.push(row);
        }
    }
    table(page, &heads, rows)
}

fn mean(values: impl Iterator<Item = f64>) -> String {
    let values: Vec<f64> = values.collect();
    let mean = values.iter().sum::<f64>() / values.len().max(1) as f64;
    if mean >= 100.0 { format!("{mean:.0}") } else { format!("{mean:.2}") }
}

fn spread(spread: Spread, digits: usize) -> String {
    let Spread { median, min, max } = spread;
    format!("{median:.digits$} ({min:.digits$}–{max:.digits$})")
}

/// Writes a Markdown table with aligned columns.
pub(crate) fn table(page: &mut String, heads: &[&str], rows: Vec<Vec<String>>) -> std::fmt::Result {
    let heads: Vec<String> = heads.iter().map(|head| (*head).to_owned()).collect();
    let width = |column: usize| {
        let cells = std::iter::once(&heads).chain(&rows);
        cells.map(|row| row[column].chars().count()).max().unwrap_or(0).max(1)
    };
    let widths: Vec<usize> = (0..heads.len()).map(width).collect();
    let mut line = |row: &[String]| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        writeln!(page, "| {} |", cells.join(" | "))
    };
    line(&heads)?;
    line(&widths.iter().map(|width| "-".repeat(*width)).collect::<Vec<_>>())?;
    rows.iter().try_for_each(|row| line(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(work: Work, who: &str, values: &[(&str, f64)]) -> Sample {
        let values = values.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        Sample { run: 1, setting: Setting::Network, work, who: who.into(), values }
    }

    #[test]
    fn page_shows_all_results() {
        let contended = |clients, who, changes| {
            let values = [
                ("acquisitions/s", 25.0),
                ("owner changes/s", changes),
                ("most/least", 1.5),
                ("ms waited", 2.0),
                ("p99", 3.0),
                ("requests", 200.0),
            ];
            sample(Work::Contended(clients), who, &values)
        };
        let run = |id, command: &str| {
            let facts = vec![("processor".into(), "abacus".into()), ("command".into(), command.into())];
            Run { id, setting: Setting::Network, facts }
        };
        let results = Results {
            runs: vec![run(1, "first"), run(2, "second")],
            samples: vec![
                sample(
                    Work::Alone,
                    "ours",
                    &[("µs", 10.0), ("of the floor's speed", 0.5), ("requests", 2.0)],
                ),
                sample(
                    Work::Alone,
                    "ours",
                    &[("µs", 20.0), ("of the floor's speed", 1.0), ("requests", 3.0)],
                ),
                Sample { setting: Setting::Loopback, ..contended(2, "local peer", 1.0) },
                contended(8, "theirs", 5.0),
                contended(2, "theirs", 7.0),
                sample(Work::AtOnce(50), "ours", &[("locks/s", 900.0), ("of the floor's speed", 3.0)]),
                sample(Work::Held(60), "ours", &[("server kB", 42.0)]),
            ],
            missing: vec![MissingPeer { name: "another".into(), why: "no toolchain".into() }],
        };
        let page = page(Service::Redis, &results);
        let row = |cells: &[&str]| {
            page.lines()
                .any(|line| line.trim_matches('|').split('|').map(str::trim).eq(cells.iter().copied()))
        };
        assert_eq!(page.matches("abacus").count(), 1, "{page}");
        assert!(row(&["Network", "first"]) && row(&["Network", "second"]), "{page}");
        assert!(row(&["ours", "15.0 (10.0–20.0)", "0.75 (0.50–1.00)", "2.50"]), "{page}");
        assert!(row(&["60", "ours", "42.00"]), "{page}");
        assert!(row(&["50", "ours", "900 (900–900)", "3.00 (3.00–3.00)"]), "{page}");
        let theirs =
            ["25 (25–25)", "5 (5–5)", "1.50 (1.50–1.50)", "2.00 (2.00–2.00)", "3.00 (3.00–3.00)", "200"];
        assert!(row(&[&["8", "theirs"], &theirs[..]].concat()), "{page}");
        assert!(page.contains("another is missing: no toolchain"), "{page}");
        let overview = overview(&results).replace(' ', "");
        assert!(overview.ends_with("|ours|15|||900||\n|theirs||7|5|||\n"), "{overview}");
        assert_eq!(page.matches("(redis.svg)").count(), 1, "{page}");
        let chart = chart(&results).unwrap();
        assert!(chart.contains("theirs") && !chart.contains("local peer"), "{chart}");
    }
}
