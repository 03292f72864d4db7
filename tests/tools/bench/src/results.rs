//! The stored results, from which all pages are generated.
//!
//! A service has at most one result for each setting and workload, and each result belongs to the
//! run that measured it. Every page therefore shows the same value, and can name its version.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::contest::Contest;
use crate::options::{self, Service, Setting};
use crate::peers::Library;

/// Named figures. The first is the main figure of its measurement.
pub(crate) type Values = Vec<(String, f64)>;

/// All measurements of a service.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) runs: Vec<Run>,
}

/// One run, on one server or cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) setting: Setting,
    /// Named facts about the machine and the run, and the version of each peer.
    pub(crate) facts: Vec<(String, String)>,
    pub(crate) rows: Vec<Row>,
}

/// A peer's result for a workload, over all of its turns.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) work: Work,
    pub(crate) peer: String,
    /// The median of each figure.
    pub(crate) medians: Values,
    /// The lowest and the highest value of the main figure.
    pub(crate) range: (f64, f64),
}

/// The result of a peer's turn.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) work: Work,
    pub(crate) peer: String,
    pub(crate) values: Values,
}

/// The measured workload, in the order of the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Work {
    /// A single client repeatedly acquires and releases a lock.
    Free,
    /// The same with a new name for each acquisition.
    NewNames,
    Contended(Contest),
    /// This many tasks of a process each acquire their own lock at once.
    AtOnce(usize),
    /// The same, but `percent` of the locks have a name that has never been used.
    AtOnceNew {
        percent: usize,
        locks: usize,
    },
    /// A holder releases the lock to a waiter in another process.
    Handoff,
    /// A waiter takes over from a killed holder.
    Takeover,
    /// A killed holder is started again at once, and acquires its lock.
    Restart,
    /// This many members watch their group, and nothing changes.
    IdleGroup(usize),
    /// One more member joins a group of this size, and all of them watch the group.
    Join(usize),
    /// This many idle sessions hold a lock each.
    Sessions(usize),
    /// A process holds this many idle locks.
    Held(usize),
}

/// A summary of repeated measurements.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// Returns `None` without values.
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let min = *values.first()?;
        let max = *values.last()?;
        Some(Self { median: values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]), min, max })
    }
}

impl Row {
    /// Returns a row for each workload and peer, in the order of their first samples.
    pub(crate) fn from_samples(samples: &[Sample]) -> Vec<Self> {
        let mut rows: Vec<Self> = Vec::new();
        for Sample { work, peer, values } in samples {
            if rows.iter().any(|row| row.work == *work && row.peer == *peer) {
                continue;
            }

            let spread = |name: &str| {
                let turns = samples.iter().filter(|turn| turn.work == *work && turn.peer == *peer);
                let figures = turns.flat_map(|turn| &turn.values).filter(|figure| figure.0 == name);
                Spread::of(figures.map(|figure| figure.1)).expect("the first turn has the figure")
            };
            let medians = values.iter().map(|(name, _)| (name.clone(), spread(name).median)).collect();
            let main = spread(&values[0].0);
            rows.push(Self { work: *work, peer: peer.clone(), medians, range: (main.min, main.max) });
        }
        rows
    }

    /// Returns the main figure.
    pub(crate) fn spread(&self) -> Spread {
        Spread { median: self.medians[0].1, min: self.range.0, max: self.range.1 }
    }
}

impl Run {
    pub(crate) fn fact(&self, name: &str) -> Option<&str> {
        self.facts.iter().find_map(|(own, fact)| (own == name).then_some(fact.as_str()))
    }

    /// Returns the version of leasehold, which is empty if the run only measured other peers.
    pub(crate) fn version(&self) -> &str {
        self.fact(Library::Leasehold.name()).unwrap_or_default()
    }

    pub(crate) fn row(&self, work: Work, peer: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.work == work && row.peer == peer)
    }

    pub(crate) fn has_measured(&self, setting: Setting, work: Work) -> bool {
        self.setting == setting && self.rows.iter().any(|row| row.work == work)
    }
}

impl Results {
    /// Reads the results stored next to a page. Returns empty results if the file is missing.
    pub(crate) fn read(page: &Path) -> Result<Self, Failure> {
        let path = page.with_extension("json");
        let results = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes?),
        };
        Ok(results.map_err(|error| format!("{}: {error}", path.display()))?)
    }

    pub(crate) fn write(&self, page: &Path) -> Result<(), Failure> {
        Ok(fs::write(page.with_extension("json"), serde_json::to_string(self)? + "\n")?)
    }

    /// Adds a run. It replaces the older results of its workloads, even those of other peers, so
    /// the rows of a workload always come from the same run.
    pub(crate) fn merge(&mut self, newer: Run) {
        for run in &mut self.runs {
            run.rows.retain(|old| !newer.has_measured(run.setting, old.work));
        }
        self.runs.push(newer);
        self.runs.retain(|run| !run.rows.is_empty());
    }

    /// Returns the run that has measured a workload.
    pub(crate) fn run_of(&self, setting: Setting, work: Work) -> Option<&Run> {
        self.runs.iter().find(|run| run.has_measured(setting, work))
    }

    /// Returns the workloads that have been measured in a setting.
    pub(crate) fn works(&self, setting: Setting) -> BTreeSet<Work> {
        let runs = self.runs.iter().filter(|run| run.setting == setting);
        runs.flat_map(|run| &run.rows).map(|row| row.work).collect()
    }
}

/// Returns the path of a service's page.
pub(crate) fn page_path(directory: &Path, service: Service) -> PathBuf {
    directory.join(format!("{}.md", options::name(service)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(work: Work, peer: &str, ms: f64, requests: f64) -> Sample {
        Sample { work, peer: peer.into(), values: vec![("ms".into(), ms), ("requests".into(), requests)] }
    }

    #[test]
    fn spread_handles_zero_odd_and_even_sample_counts() {
        assert_eq!(Spread::of([]), None);
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, max: 3.0 }));
        assert_eq!(Spread::of([4.0, 1.0, 2.0, 9.0]).unwrap().median, 3.0);
    }

    #[test]
    fn row_summarises_only_the_turns_of_its_workload_and_peer() {
        let rows = Row::from_samples(&[
            sample(Work::Free, "a", 3.0, 2.0),
            sample(Work::Handoff, "a", 70.0, 70.0),
            sample(Work::Free, "b", 80.0, 80.0),
            sample(Work::Free, "a", 1.0, 8.0),
        ]);

        let medians = vec![("ms".into(), 2.0), ("requests".into(), 5.0)];
        assert_eq!(rows[0], Row { work: Work::Free, peer: "a".into(), medians, range: (1.0, 3.0) });
        assert_eq!(rows.len(), 3);
    }

    #[test]
    fn partial_run_replaces_only_its_own_workloads() {
        let mut results = Results::default();
        let mut add = |setting, peer: &str, works: &[Work]| {
            let samples: Vec<_> = works.iter().map(|&work| sample(work, peer, 1.0, 1.0)).collect();
            results.merge(Run { setting, facts: Vec::new(), rows: Row::from_samples(&samples) });
        };
        add(Setting::Network, "a", &[Work::Free, Work::Takeover]);
        add(Setting::Network, "b", &[Work::Free]);
        add(Setting::Network, "c", &[Work::Free]);
        add(Setting::Cluster, "d", &[Work::Free]);
        let peer = |work| &results.run_of(Setting::Network, work).unwrap().rows[0].peer;
        assert_eq!([peer(Work::Free), peer(Work::Takeover)], ["c", "a"]);
        assert_eq!(results.runs.len(), 3);
    }
}
