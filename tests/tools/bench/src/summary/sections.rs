//! Chooses the results that each section of the overview shows.
//!
//! The prose is in the `templates` folder. This file computes the text for each `{name}` in it.

use super::tables::{Figure, Pair};
use super::{Summary, distinct};
use crate::Failure;
use crate::contest::{Contest, RATE, Recipe, USUAL_CLIENTS};
use crate::options::Service::{Etcd, Kubernetes, Postgres, Redis, ZooKeeper};
use crate::options::Setting::{self, Cluster, Loopback, Network, Packets};
use crate::peers::{Foreign, Library};
use crate::results::Work;
use crate::run::NEW_NAME_PERCENTAGES;

/// The best-known client of each service.
const PAIRS: [Pair; 7] = [
    go(Network),
    go(Cluster),
    curator(Network),
    curator(Cluster),
    Pair(Postgres, Network, Library::Leasehold, Library::AdvisoryLock.name()),
    Pair(Redis, Network, Library::Leasehold, Library::Rslock.name()),
    Pair(Redis, Network, Library::SingleKey, Library::Rslock.name()),
];

/// The columns of the first table: the name in the template, the head, and the figure.
const COLUMNS: [(&str, &str, Figure); 5] = [
    ("free", "Uncontended lock", (Work::Free, "ms")),
    ("working", "8 contenders, 5 ms of work", mutex(5)),
    ("at-once", "1,000 locks at once", (Work::AtOnce(1_000), "locks/s")),
    ("takeover", "Takeover after `kill -9`", (Work::Takeover, "seconds")),
    ("restart", "Restart with the option `recovery_dir`", (Work::Restart, "seconds")),
];

/// The texts for the `{name}` of the template.
type Parts = Vec<(&'static str, String)>;

impl Summary {
    pub(super) fn overview(&self) -> Result<String, Failure> {
        let mut parts = self.mutexes()?;
        parts.extend(self.recipes()?);
        parts.extend(self.packets()?);
        parts.push(("at-once-new", self.many_new_names()?));
        parts.push(("group", self.group()?));
        parts.push(("kubernetes", self.kubernetes()?));
        parts.push(("machine", self.processors()));
        parts.push(("version", self.usual_version().to_owned()));

        let mut text = include_str!("../../templates/overview.md.in").to_owned();
        for (name, part) in parts {
            text = text.replace(&format!("{{{name}}}"), part.trim_end());
        }
        Ok(text)
    }

    fn mutexes(&self) -> Result<Parts, Failure> {
        let details = |figure: Figure| self.details(PAIRS.map(|pair| (None, pair, figure)));
        let columns = COLUMNS.map(|(_, head, figure)| (head, figure));

        let mut parts = vec![("speed", self.ratios(&PAIRS, &columns)?), ("empty", details(mutex(0))?)];
        for (name, _, figure) in COLUMNS {
            parts.push((name, details(figure)?));
        }
        Ok(parts)
    }

    fn recipes(&self) -> Result<Parts, Failure> {
        let mut contests = Vec::new();
        for recipe in Recipe::OTHERS {
            contests.extend([5, 0].map(|work_ms| Contest::new(recipe, work_ms, USUAL_CLIENTS)));
        }
        contests.push(permits(20));

        let lock_call = Pair(Etcd, Network, Library::Leasehold, Library::EtcdLock.name());
        let pairs = [go(Network), lock_call, curator(Network)];

        Ok(vec![
            ("recipes-zookeeper", self.compared_with_curator(Network, &contests)?),
            ("recipes-etcd", self.alone_on_etcd(Network, &contests)?),
            ("new-names", self.details(pairs.map(|pair| (None, pair, (Work::NewNames, "ms"))))?),
        ])
    }

    fn many_new_names(&self) -> Result<String, Failure> {
        let mut rows = Vec::new();
        for (service, pair) in [("etcd", go(Network)), ("ZooKeeper", curator(Network))] {
            for percent in NEW_NAME_PERCENTAGES {
                let figure = (Work::AtOnceNew { percent, locks: 1_000 }, "locks/s");
                rows.push((Some(format!("{service}, {percent}% new names")), pair, figure));
            }
        }
        self.details(rows)
    }

    fn packets(&self) -> Result<Parts, Failure> {
        let pairs = [go(Packets), curator(Packets)];
        Ok(vec![
            ("packets-mutex", self.details(pairs.map(|pair| (None, pair, mutex(100))))?),
            ("packets-zookeeper", self.compared_with_curator(Packets, &[permits(400)])?),
            ("packets-etcd", self.alone_on_etcd(Packets, &[permits(400)])?),
        ])
    }

    fn group(&self) -> Result<String, Failure> {
        let rows = [
            ("A join, ms", (Work::Join(100), "ms")),
            ("A join, requests", (Work::Join(100), "requests")),
            ("A join, kB", (Work::Join(100), "kB")),
            ("An idle member, requests per second", (Work::IdleGroup(100), "requests")),
            ("An idle member, kB per second", (Work::IdleGroup(100), "kB")),
        ];
        self.details(rows.map(|(title, figure)| (Some(title.to_owned()), curator(Loopback), figure)))
    }

    fn kubernetes(&self) -> Result<String, Failure> {
        let client_go = Pair(Kubernetes, Network, Library::Leasehold, Foreign::ClientGo.name());
        let rows =
            [("A handoff, ms", (Work::Handoff, "ms")), ("A takeover, seconds", (Work::Takeover, "seconds"))];
        self.details(rows.map(|(title, figure)| (Some(title.to_owned()), client_go, figure)))
    }

    fn processors(&self) -> String {
        let runs = self.0.values().flat_map(|results| &results.runs);
        distinct(runs.filter_map(|run| run.fact("processor"))).join(" or ")
    }

    fn compared_with_curator(&self, setting: Setting, contests: &[Contest]) -> Result<String, Failure> {
        let row =
            |&contest: &Contest| (Some(contest.title()), curator(setting), (Work::Contended(contest), RATE));
        self.details(contests.iter().map(row))
    }
}

const fn go(setting: Setting) -> Pair {
    Pair(Etcd, setting, Library::Leasehold, Foreign::Go.name())
}

const fn curator(setting: Setting) -> Pair {
    Pair(ZooKeeper, setting, Library::Leasehold, Foreign::Curator.name())
}

const fn mutex(work_ms: u64) -> Figure {
    (Work::Contended(Contest::new(Recipe::Mutex, work_ms, USUAL_CLIENTS)), RATE)
}

/// Returns the scenario of the `permits` measurement, with its default sizes.
const fn permits(work_ms: u64) -> Contest {
    Contest::semaphore(100, work_ms, 256, USUAL_CLIENTS)
}
