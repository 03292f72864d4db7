//! The samples, stored as JSON lines beside the page so a partial run can replace its part.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::options::Setting;

/// All measurements of a service.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct Results {
    pub(crate) runs: Vec<Run>,
    pub(crate) samples: Vec<Sample>,
    pub(crate) missing: Vec<MissingPeer>,
}

/// One run, on one server.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The start time in Unix seconds.
    pub(crate) id: u64,
    pub(crate) setting: Setting,
    /// Named facts about the machine and the run.
    pub(crate) facts: Vec<(String, String)>,
}

/// The result of a single repetition for a peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Sample {
    pub(crate) run: u64,
    pub(crate) setting: Setting,
    pub(crate) work: Work,
    pub(crate) who: String,
    /// Named figures.
    pub(crate) values: Vec<(String, f64)>,
}

/// The measured workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Work {
    /// A single client repeatedly acquires and releases a lock.
    Alone,
    /// This many tasks of a process each acquire their own lock at once.
    AtOnce(usize),
    /// This many clients contend for a lock.
    Contended(usize),
    /// This many idle locks are held.
    Held(usize),
    /// This many members watch their group, and nothing changes.
    IdleGroup(usize),
    /// A further member joins this many, and all of them watch the group.
    Join(usize),
    /// A waiter takes over from a killed holder.
    Takeover,
    /// A killed holder is started again at once, and acquires its lock.
    Restart,
    /// A holder releases the lock to a waiter in another process.
    Handoff,
}

impl Work {
    /// Returns the number of locks or clients, or 0 if the workload has none.
    pub(crate) fn number(self) -> usize {
        match self {
            Work::Alone | Work::Takeover | Work::Restart | Work::Handoff => 0,
            Work::AtOnce(number) | Work::Contended(number) | Work::Held(number) => number,
            Work::IdleGroup(number) | Work::Join(number) => number,
        }
    }
}

impl Sample {
    pub(crate) fn value(&self, name: &str) -> Option<f64> {
        self.values.iter().find_map(|(called, value)| (called == name).then_some(*value))
    }

    fn is_same_benchmark(&self, other: &Self) -> bool {
        (self.setting, self.work, &self.who) == (other.setting, other.work, &other.who)
    }
}

/// A peer that the machine could not run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MissingPeer {
    pub(crate) name: String,
    pub(crate) why: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ResultLine {
    Run(Run),
    Missing(MissingPeer),
    Sample(Sample),
}

impl Results {
    /// Reads a file. A missing file gives empty results.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            text => text.map_err(|error| format!("{}: {error}", path.display()))?,
        };
        let mut results = Self::default();
        for line in text.lines() {
            match serde_json::from_str(line).map_err(|error| format!("{}: {error}", path.display()))? {
                ResultLine::Run(run) => results.runs.push(run),
                ResultLine::Missing(missing) => results.missing.push(missing),
                ResultLine::Sample(sample) => results.samples.push(sample),
            }
        }
        Ok(results)
    }

    pub(crate) fn write(&self, path: &Path) -> Result<(), Failure> {
        let runs = self.runs.iter().cloned().map(ResultLine::Run);
        let missing = self.missing.iter().cloned().map(ResultLine::Missing);
        let samples = self.samples.iter().cloned().map(ResultLine::Sample);
        let mut text = String::new();
        for line in runs.chain(missing).chain(samples) {
            text += &serde_json::to_string(&line)?;
            text.push('\n');
        }
        Ok(fs::write(path, text)?)
    }

    /// Adds newer results, replacing older samples of the same benchmarks.
    pub(crate) fn merge(&mut self, newer: Self) {
        let Self { runs, samples, missing } = newer;
        self.samples.retain(|old| !samples.iter().any(|new| new.is_same_benchmark(old)));
        self.samples.extend(samples);
        self.runs.extend(runs);
        self.runs.retain(|run| self.samples.iter().any(|sample| sample.run == run.id));
        self.missing.retain(|old| !missing.iter().any(|new| new.name == old.name));
        self.missing.extend(missing);
        self.missing
            .retain(|missing| !self.samples.iter().any(|sample| sample.who.starts_with(&missing.name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(run: u64, clients: usize, who: &str) -> Sample {
        Sample {
            run,
            setting: Setting::Network,
            work: Work::Contended(clients),
            who: who.into(),
            values: vec![("x".into(), run as f64)],
        }
    }

    fn results(run: u64, samples: Vec<Sample>, missing: &[&str]) -> Results {
        let missing =
            missing.iter().map(|name| MissingPeer { name: (*name).into(), why: "why".into() }).collect();
        Results { runs: vec![Run { id: run, setting: Setting::Network, facts: vec![] }], samples, missing }
    }

    #[test]
    fn partial_run_replaces_only_its_own_samples() {
        let mut known =
            results(1, vec![sample(1, 2, "a"), sample(1, 2, "a"), sample(1, 8, "a")], &["b", "c"]);
        known.merge(results(2, vec![sample(2, 2, "a"), sample(2, 2, "b 1.0")], &[]));
        let of = |clients, who: &str| {
            let found = known.samples.iter().filter(|s| s.work == Work::Contended(clients) && s.who == who);
            found.map(|s| s.run).collect::<Vec<_>>()
        };
        assert_eq!((of(2, "a"), of(8, "a"), of(2, "b 1.0")), (vec![2], vec![1], vec![2]));
        assert_eq!(known.missing.iter().map(|m| m.name.as_str()).collect::<Vec<_>>(), ["c"]);
        assert_eq!(known.runs.len(), 2);
        known.merge(results(3, vec![sample(3, 8, "a")], &[]));
        assert_eq!(
            known.runs.iter().map(|run| run.id).collect::<Vec<_>>(),
            [2, 3],
            "nothing is left of run 1"
        );
    }

    #[test]
    fn results_round_trip_through_a_file() {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/what-is-written-is-read.jsonl");
        let written = results(1, vec![sample(1, 2, "a")], &["b"]);
        written.write(&path).unwrap();
        assert_eq!(Results::read(&path).unwrap(), written);
        fs::remove_file(&path).unwrap();
        assert_eq!(Results::read(&path).unwrap(), Results::default());
    }
}
