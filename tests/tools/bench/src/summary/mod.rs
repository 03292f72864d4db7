//! The overview of all services, and its charts.
//!
//! The prose is in the folder `templates`. This file computes the `{name}` in a template.

mod sections;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use clap::ValueEnum;

pub(crate) use self::sections::write_section;
use crate::Failure;
use crate::chart::{self, Line, Panel};
use crate::contest::{Contest, LIMIT, RATE, Recipe, SHARE, USUAL_CLIENTS};
use crate::options::Section;
use crate::options::Service::{self, Etcd, Kubernetes, Postgres, Redis, ZooKeeper};
use crate::options::Setting::{self, Cluster, Loopback, Network};
use crate::peers::{Foreign, Library};
use crate::report::{number, table, with_range};
use crate::results::{self, Results, Run, Spread, Work};
use crate::services::SERVER;

/// A service, its setting, leasehold's lock, and the name of the other client.
#[derive(Clone, Copy)]
struct Pair(Service, Setting, Library, &'static str);

const fn curator(setting: Setting) -> Pair {
    Pair(ZooKeeper, setting, Library::Leasehold, Foreign::Curator.name())
}

/// The rows of the overview: the best-known client of each service.
const PAIRS: [Pair; 7] = [
    Pair(Etcd, Network, Library::Leasehold, Foreign::Go.name()),
    Pair(Etcd, Cluster, Library::Leasehold, Foreign::Go.name()),
    curator(Network),
    curator(Cluster),
    Pair(Postgres, Network, Library::Leasehold, Library::AdvisoryLock.name()),
    Pair(Redis, Network, Library::Leasehold, Library::Rslock.name()),
    Pair(Redis, Network, Library::SingleKey, Library::Rslock.name()),
];

/// The most acquisitions of a mutex per second with 5 ms of work.
const CEILING: f64 = 200.0;

/// A workload, and the name of its compared figure.
type Figure = (Work, &'static str);

const fn contended(recipe: Recipe, work_ms: u64) -> Figure {
    (Work::Contended(Contest::new(recipe, work_ms, USUAL_CLIENTS)), RATE)
}

/// The columns of the first table: the name in the template, the head, and the figure.
const COLUMNS: [(&str, &str, Figure); 5] = [
    ("free", "Uncontended lock", (Work::Free, "ms")),
    ("working", "8 contenders, 5 ms of work", contended(Recipe::Mutex, 5)),
    ("at-once", "1,000 locks at once", (Work::AtOnce(1_000), "locks/s")),
    ("takeover", "Takeover after `kill -9`", (Work::Takeover, "seconds")),
    ("restart", "Restart with the option `recovery_dir`", (Work::Restart, "seconds")),
];

/// A figure of leasehold and of another client, from the same run.
struct Comparison {
    /// The server and the other client, with their versions.
    names: Vec<String>,
    ours: Spread,
    theirs: Spread,
    /// The ratio of the medians. Above 1, leasehold is better.
    ratio: String,
}

struct Summary(BTreeMap<Service, Results>);

/// The texts for the `{name}` of a template.
type Parts = Vec<(&'static str, String)>;

pub(crate) fn write(directory: &Path) -> Result<(), Failure> {
    let summary = Summary::read(directory, None)?;
    let parts = summary.parts()?;

    fs::write(directory.join("README.md"), fill(include_str!("../../templates/overview.md.in"), &parts))?;
    for &section in Section::value_variants() {
        write_section(directory, section)?;
    }
    fs::write(directory.join("summary.svg"), summary.chart(5, "5 ms of work under the lock (at most 200)")?)?;
    fs::write(directory.join("empty.svg"), summary.chart(0, "an empty critical section")?)?;
    Ok(())
}

impl Summary {
    fn read(directory: &Path, section: Option<Section>) -> Result<Self, Failure> {
        let mut all = BTreeMap::new();
        for &service in Service::value_variants() {
            all.insert(service, Results::read(&results::page_path(directory, service, section))?);
        }
        Ok(Self(all))
    }

    fn parts(&self) -> Result<Parts, Failure> {
        let mut parts = vec![("speed", self.ratios()?)];
        let empty = ("empty", "", contended(Recipe::Mutex, 0));
        for (name, _, figure) in COLUMNS.into_iter().chain([empty]) {
            parts.push((name, self.details(PAIRS.map(|pair| (None, pair, figure)))?));
        }

        let group = [
            ("A join, ms", (Work::Join(100), "ms")),
            ("A join, requests", (Work::Join(100), "requests")),
            ("A join, kB", (Work::Join(100), "kB")),
            ("An idle member, requests per second", (Work::IdleGroup(100), "requests")),
            ("An idle member, kB per second", (Work::IdleGroup(100), "kB")),
        ];
        let group = group.map(|(title, figure)| (Some(title.to_owned()), curator(Loopback), figure));
        parts.push(("group", self.details(group)?));

        let client_go = Pair(Kubernetes, Network, Library::Leasehold, Foreign::ClientGo.name());
        let rows =
            [("A handoff, ms", (Work::Handoff, "ms")), ("A takeover, seconds", (Work::Takeover, "seconds"))];
        parts.push(("kubernetes", self.details(rows.map(|row| (Some(row.0.to_owned()), client_go, row.1)))?));

        let run = self.run(Etcd, Network, Work::Free)?;
        parts.push(("machine", run.fact("processor").unwrap_or_default().to_owned()));
        parts.push(("version", with_version(run, Library::Leasehold.name())));
        Ok(parts)
    }

    fn run(&self, service: Service, setting: Setting, work: Work) -> Result<&Run, Failure> {
        let run = self.0[&service].run_of(setting, work);
        Ok(run.ok_or_else(|| format!("no result of {service:?}, {setting:?}, {work:?}; run all.sh"))?)
    }

    fn compare(&self, pair: Pair, (work, figure): Figure) -> Result<Comparison, Failure> {
        let Pair(service, setting, lock, other) = pair;
        let run = self.run(service, setting, work)?;
        let spread =
            |peer| run.spread(work, peer, figure).ok_or(format!("no result of {peer}, {work:?}; run all.sh"));
        let ours = spread(lock.name())?;
        let theirs = spread(other)?;
        let ratio =
            if figure.ends_with("/s") { ours.median / theirs.median } else { theirs.median / ours.median };
        let variant = match (setting, lock) {
            (Cluster, _) => ", 3 members",
            (_, Library::SingleKey) => ", `SingleKeyLock`",
            _ => "",
        };
        let names = vec![run.fact(SERVER).unwrap_or_default().to_owned() + variant, with_version(run, other)];
        Ok(Comparison { names, ours, theirs, ratio: number(ratio, 2) + "×" })
    }

    /// Returns the first table of the overview.
    fn ratios(&self) -> Result<String, Failure> {
        let heads = ["Server", "Compared with"].into_iter().chain(COLUMNS.map(|column| column.1));
        let mut rows = vec![heads.map(str::to_owned).collect()];
        for pair in PAIRS {
            let mut row = self.compare(pair, COLUMNS[0].2)?.names;
            for (_, head, figure) in COLUMNS {
                let Comparison { names, ratio, .. } = self.compare(pair, figure)?;
                if !row.starts_with(&names) {
                    return Err(
                        format!("{head:?} was measured with other versions: {names:?}; run all.sh").into()
                    );
                }
                row.push(ratio);
            }
            rows.push(row);
        }
        Ok(table(&rows))
    }

    /// Returns a table with both sides of each ratio. A row without a title names its server. The
    /// rows of a contention also have the limit.
    fn details(
        &self,
        rows: impl IntoIterator<Item = (Option<String>, Pair, Figure)>,
    ) -> Result<String, Failure> {
        let heads = ["", "Compared with", "leasehold", "The other", "Ratio", "Limit", "Shares of the limit"];
        let mut cells = vec![heads.map(str::to_owned).to_vec()];
        for (title, pair, figure) in rows {
            let Comparison { mut names, ours, theirs, ratio } = self.compare(pair, figure)?;
            if let Some(title) = title {
                names[0] = title;
            }

            let mut row = [names, vec![with_range(ours), with_range(theirs), ratio]].concat();
            if let (work, RATE) = figure {
                let limits = self.compare(pair, (work, LIMIT))?;
                let shares = self.compare(pair, (work, SHARE))?;
                row.push(number(limits.ours.median, 3));
                row.push(format!("{} and {}", percent(shares.ours), percent(shares.theirs)));
            }

            cells[0].truncate(row.len());
            cells.push(row);
        }

        Ok(table(&cells))
    }

    /// Returns the chart of all mutexes on a single server.
    fn chart(&self, work_ms: u64, case: &str) -> Result<String, Failure> {
        let panel = |service| {
            let usual = contended(Recipe::Mutex, work_ms).0;
            let run = self.run(service, Network, usual)?;
            let mut peers: Vec<_> = run.samples.iter().filter(|s| s.work == usual).map(|s| &s.peer).collect();
            peers.dedup();
            let works: BTreeSet<Work> =
                self.0[&service].runs.iter().flat_map(|r| &r.samples).map(|s| s.work).collect();

            let lines = peers.into_iter().map(|peer| {
                let points = works.iter().filter_map(|&work| match work {
                    Work::Contended(contest)
                        if (contest.recipe, contest.work_ms) == (Recipe::Mutex, work_ms) =>
                    {
                        Some((
                            contest.clients,
                            self.run(service, Network, work).ok()?.spread(work, peer, RATE)?,
                        ))
                    }
                    _ => None,
                });
                Line { name: with_version(run, peer), points: points.collect() }
            });
            Ok(Panel { title: run.fact(SERVER).unwrap_or_default().to_owned(), lines: lines.collect() })
        };

        let panels =
            [Etcd, ZooKeeper, Postgres, Redis].map(panel).into_iter().collect::<Result<Vec<_>, Failure>>()?;
        Ok(chart::svg(&format!("Acquisitions of one mutex per second, with {case}"), CEILING, &panels)?)
    }
}

fn fill(template: &str, parts: &Parts) -> String {
    let mut text = template.to_owned();
    for (name, part) in parts {
        text = text.replace(&format!("{{{name}}}"), part.trim_end());
    }
    text
}

fn percent(share: Spread) -> String {
    format!("{:.0} %", share.median)
}

/// Returns the name of a peer with its version, but without its runtime.
fn with_version(run: &Run, peer: &str) -> String {
    let version = run.fact(peer).and_then(|version| version.split(',').next());
    version.map_or_else(|| peer.to_owned(), |version| format!("{peer} {version}"))
}

/// Replaces the text between the two comments `<!-- name -->` of a Markdown file.
fn replace(path: &Path, name: &str, new: &str) -> Result<(), Failure> {
    let text = fs::read_to_string(path)?;
    let marker = format!("<!-- {name} -->\n");
    let [before, _, after] = text.split(&marker).collect::<Vec<_>>()[..] else {
        return Err(format!("{} lacks two lines {marker:?}", path.display()).into());
    };
    Ok(fs::write(path, [before, new, after].join(&marker))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Sample;

    #[test]
    fn ratio_is_above_one_if_leasehold_is_better() {
        let samples = [("leasehold", 2.0), ("Curator", 3.0)].map(|(peer, value)| Sample {
            work: Work::Free,
            peer: peer.into(),
            values: vec![("ms".into(), value), (RATE.into(), value)],
        });
        let facts = vec![(SERVER.into(), "ZooKeeper 3".into()), ("Curator".into(), "5, Java 17".into())];
        let runs = vec![Run { setting: Cluster, facts, samples: samples.into() }];
        let summary = Summary([(ZooKeeper, Results { runs })].into());
        let [time, rate] =
            ["ms", RATE].map(|name| summary.compare(curator(Cluster), (Work::Free, name)).unwrap());
        assert_eq!([time.ratio, rate.ratio], ["1.5×", "0.67×"]);
        assert_eq!(time.names, ["ZooKeeper 3, 3 members", "Curator 5"]);
        assert!(summary.compare(curator(Network), (Work::Free, "ms")).is_err());
    }
}
