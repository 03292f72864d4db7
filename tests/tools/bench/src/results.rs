//! The samples, stored next to the page so that a partial run can replace its own part.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::contest::Contest;
use crate::options::{self, Section, Service, Setting};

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
    pub(crate) samples: Vec<Sample>,
}

/// The result of a peer's turn.
#[derive(Debug, Serialize, Deserialize)]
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

impl Run {
    pub(crate) fn fact(&self, name: &str) -> Option<&str> {
        self.facts.iter().find_map(|(own, fact)| (own == name).then_some(fact.as_str()))
    }

    /// Summarises a figure over the turns of a peer.
    pub(crate) fn spread(&self, work: Work, peer: &str, figure: &str) -> Option<Spread> {
        let turns = self.samples.iter().filter(|sample| sample.work == work && sample.peer == peer);
        Spread::of(
            turns.flat_map(|turn| &turn.values).filter(|(name, _)| name == figure).map(|value| value.1),
        )
    }
}

impl Results {
    /// Reads the samples stored next to a page. Returns empty results if the file is missing.
    pub(crate) fn read(page: &Path) -> Result<Self, Failure> {
        let path = page.with_extension("json");
        let results = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            bytes => serde_json::from_slice(&bytes?),
        };
        Ok(results.map_err(|error| format!("{}: {error}; delete the file", path.display()))?)
    }

    pub(crate) fn write(&self, page: &Path) -> Result<(), Failure> {
        Ok(fs::write(page.with_extension("json"), serde_json::to_vec(self)?)?)
    }

    /// Adds a run. It replaces the older samples of its workloads, also those of other peers, so
    /// the rows of a workload always come from the same run.
    pub(crate) fn merge(&mut self, newer: Run) {
        for run in self.runs.iter_mut().filter(|run| run.setting == newer.setting) {
            run.samples.retain(|old| !newer.samples.iter().any(|new| new.work == old.work));
        }
        self.runs.push(newer);
        self.runs.retain(|run| !run.samples.is_empty());
    }

    /// Returns the run that has measured a workload.
    pub(crate) fn run_of(&self, setting: Setting, work: Work) -> Option<&Run> {
        self.runs.iter().find(|run| run.setting == setting && run.samples.iter().any(|s| s.work == work))
    }
}

/// Returns the path of a service's page.
pub(crate) fn page_path(directory: &Path, service: Service, section: Option<Section>) -> PathBuf {
    let service = options::name(service);
    directory.join(match section {
        None => format!("{service}.md"),
        Some(section) => format!("{service}-{}.md", options::name(section)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_handles_zero_odd_and_even_sample_counts() {
        assert_eq!(Spread::of([]), None);
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, max: 3.0 }));
        assert_eq!(Spread::of([4.0, 1.0, 2.0, 9.0]).unwrap().median, 3.0);
    }

    #[test]
    fn partial_run_replaces_only_its_own_workloads() {
        let mut results = Results::default();
        let mut add = |setting, peer: &str, works: &[Work]| {
            let samples = works.iter().map(|&work| Sample { work, peer: peer.into(), values: Vec::new() });
            results.merge(Run { setting, facts: Vec::new(), samples: samples.collect() });
        };
        add(Setting::Network, "a", &[Work::Free, Work::Takeover]);
        add(Setting::Network, "b", &[Work::Free]);
        add(Setting::Network, "c", &[Work::Free]);
        add(Setting::Cluster, "d", &[Work::Free]);
        let peer = |work| &results.run_of(Setting::Network, work).unwrap().samples[0].peer;
        assert_eq!([peer(Work::Free), peer(Work::Takeover)], ["c", "a"]);
        assert_eq!(results.runs.len(), 3);
    }
}
