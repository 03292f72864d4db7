//! Generates the overview, its charts and the services' pages from the stored results.
//!
//! The overview measures nothing of its own: each of its figures is also on a service's page.

mod sections;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use clap::ValueEnum;

use crate::chart::{self, Line, Panel};
use crate::contest::{Contest, Recipe};
use crate::options::Service::{self, Etcd, Postgres, Redis, ZooKeeper};
use crate::options::Setting::{self, Network};
use crate::results::{self, Results, Run, Work};
use crate::services::SERVER;
use crate::{Failure, report};

/// The most acquisitions of a mutex per second with 5 ms of work.
const CEILING: f64 = 200.0;

struct Summary(BTreeMap<Service, Results>);

pub(crate) fn write(directory: &Path) -> Result<(), Failure> {
    for (path, text) in Summary::read(directory)?.files(directory)? {
        fs::write(path, text)?;
    }
    Ok(())
}

impl Summary {
    fn read(directory: &Path) -> Result<Self, Failure> {
        let mut all = BTreeMap::new();
        for &service in Service::value_variants() {
            all.insert(service, Results::read(&results::page_path(directory, service))?);
        }
        Ok(Self(all))
    }

    /// Returns the path and the text of each generated file.
    fn files(&self, directory: &Path) -> Result<Vec<(PathBuf, String)>, Failure> {
        let mut files = vec![
            (directory.join("README.md"), self.overview()?),
            (directory.join("summary.svg"), self.chart(5, "5 ms of work under the lock (at most 200)")?),
            (directory.join("empty.svg"), self.chart(0, "an empty critical section")?),
        ];
        for (&service, results) in &self.0 {
            files.push((results::page_path(directory, service), report::page(service, results)));
        }
        Ok(files)
    }

    fn run(&self, service: Service, setting: Setting, work: Work) -> Result<&Run, Failure> {
        let run = self.0[&service].run_of(setting, work);
        Ok(run.ok_or_else(|| format!("no result of {service:?}, {setting:?}, {work:?}; run all.sh"))?)
    }

    /// Returns the version of leasehold that most of the results were measured with.
    fn usual_version(&self) -> &str {
        let runs = self.0.values().flat_map(|results| &results.runs);
        let mut counts = BTreeMap::<&str, usize>::new();
        for run in runs.filter(|run| !run.version().is_empty()) {
            *counts.entry(run.version()).or_default() += run.rows.len();
        }
        counts.into_iter().max_by_key(|&(_, count)| count).map_or("", |(version, _)| version)
    }

    /// Returns the chart of all mutexes on a single server.
    fn chart(&self, work_ms: u64, case: &str) -> Result<String, Failure> {
        let mut panels = Vec::new();
        for service in [Etcd, ZooKeeper, Postgres, Redis] {
            panels.push(self.panel(service, work_ms)?);
        }
        Ok(chart::svg(&format!("Acquisitions of one mutex per second, with {case}"), CEILING, &panels)?)
    }

    fn panel(&self, service: Service, work_ms: u64) -> Result<Panel, Failure> {
        let mut measured = Vec::new();
        for work in self.0[&service].works(Network) {
            if let Work::Contended(contest) = work
                && contest == Contest::new(Recipe::Mutex, work_ms, contest.clients)
            {
                let run = self.run(service, Network, work)?;
                let rows = run.rows.iter().filter(|row| row.work == work);
                measured.extend(rows.map(|row| (contest.clients, run, row)));
            }
        }

        let mut lines = Vec::new();
        for peer in distinct(measured.iter().map(|(_, _, row)| row.peer.as_str())) {
            let own = || measured.iter().filter(|(_, _, row)| row.peer == peer);
            lines.push(Line {
                name: with_versions(peer, own().map(|(_, run, _)| *run)),
                points: own().map(|(clients, _, row)| (*clients, row.spread())).collect(),
            });
        }

        let servers = distinct(measured.iter().filter_map(|(_, run, _)| run.fact(SERVER)));
        Ok(Panel { title: servers.join(", "), lines })
    }
}

/// Returns the name of a peer with each version that the runs used, but without its runtime.
fn with_versions<'a>(peer: &str, runs: impl IntoIterator<Item = &'a Run>) -> String {
    let versions = distinct(runs.into_iter().filter_map(|run| run.fact(peer)?.split(',').next()));
    if versions.is_empty() { peer.to_owned() } else { format!("{peer} {}", versions.join(", ")) }
}

/// Returns the texts in their order, without repetitions.
fn distinct<'a>(texts: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    texts.into_iter().filter(|text| seen.insert(*text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::RESULTS;
    use crate::results::Row;

    #[test]
    fn committed_pages_match_the_stored_results() {
        let directory = Path::new(RESULTS);
        for (path, text) in Summary::read(directory).unwrap().files(directory).unwrap() {
            let is_current = fs::read_to_string(&path).unwrap() == text;
            assert!(is_current, "{} is out of date; run `leasehold-bench summarize`", path.display());
        }
    }

    #[test]
    fn repeated_scenario_has_one_value_and_names_its_version_everywhere() {
        let mut summary = Summary::read(Path::new(RESULTS)).unwrap();
        let work = Work::Contended(Contest::new(Recipe::Mutex, 5, 8));
        let old = summary.run(Etcd, Network, work).unwrap();
        let old_version = old.version().to_owned();

        let mut facts = old.facts.clone();
        facts.retain(|(name, _)| name != "leasehold");
        facts.push(("leasehold".into(), "99.0.0".into()));
        let rows = old.rows.iter().filter(|row| row.work == work).map(|row| {
            let medians = row.medians.iter().map(|(name, _)| (name.clone(), 4321.0)).collect();
            Row { work, peer: row.peer.clone(), medians, range: (4321.0, 4321.0) }
        });
        let newer = Run { setting: Network, facts, rows: rows.collect() };
        summary.0.get_mut(&Etcd).unwrap().merge(newer);

        let files = BTreeMap::from_iter(summary.files(Path::new("")).unwrap());
        for page in ["README.md", "etcd.md"] {
            let text = &files[Path::new(page)];
            let new_rows: Vec<_> = text.lines().filter(|line| line.contains("| 4321 ")).collect();
            assert!(!new_rows.is_empty(), "{text}");
            assert!(new_rows.iter().all(|row| row.contains("| 99.0.0 ")), "{text}");
            assert!(text.contains(&format!("| {old_version} ")), "{text}");
        }
        for file in ["README.md", "summary.svg"] {
            assert!(files[Path::new(file)].contains(", 99.0.0"), "{file} hides a mix of versions");
        }
    }
}
