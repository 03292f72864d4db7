//! The sections of the overview that have their own samples.
//!
//! A section replaces only the text between its two comments. This lets one part of `all.sh`
//! publish its results without needing samples from the others.

use std::path::Path;

use super::{Pair, Parts, Summary, contended, curator, fill, percent, replace};
use crate::Failure;
use crate::contest::{Contest, LIMIT, RATE, Recipe, SHARE, USUAL_CLIENTS};
use crate::options::Service::{Etcd, ZooKeeper};
use crate::options::Setting::{self, Loopback, Network, Packets};
use crate::options::{self, Section};
use crate::peers::{Foreign, Library};
use crate::report::{number, table, with_range};
use crate::results::{Run, Spread, Work};
use crate::services::{ROUND_TRIP, SERVER};

const LEASEHOLD: &str = Library::Leasehold.name();

const LOCK_CALL: Pair = Pair(Etcd, Network, Library::Leasehold, Library::EtcdLock.name());

const fn go(setting: Setting) -> Pair {
    Pair(Etcd, setting, Library::Leasehold, Foreign::Go.name())
}

/// Writes a section of the overview.
pub(crate) fn write_section(directory: &Path, section: Section) -> Result<(), Failure> {
    let summary = Summary::read(directory, Some(section))?;
    let text = match section {
        Section::Highlights => fill(include_str!("../../templates/highlights.md.in"), &summary.highlights()?),
        Section::Recipes => fill(include_str!("../../templates/recipes.md.in"), &summary.recipes()?),
        Section::Packets => fill(include_str!("../../templates/packets.md.in"), &summary.packets()?),
    };
    replace(&directory.join("README.md"), &options::name(section), &text)
}

impl Summary {
    /// Returns the figures that the project's README quotes.
    fn highlights(&self) -> Result<Parts, Failure> {
        let semaphore = self.latest(Network, "permits", is_permits_scenario)?;
        let long_queue = Contest::new(Recipe::Mutex, 5, 128);
        let both = [go(Network), curator(Network)];
        let row = |title: &str, pair, figure| (Some(title.to_owned()), pair, figure);

        let mut contention = Vec::new();
        contention.extend(both.map(|pair| row("A mutex, 8 clients", pair, contended(Recipe::Mutex, 5))));
        contention.push(row("A mutex, 128 clients", LOCK_CALL, (Work::Contended(long_queue), RATE)));
        contention.push(row(&semaphore.title(), curator(Network), (Work::Contended(semaphore), RATE)));

        let mut others = Vec::new();
        for (title, figure) in [
            ("An uncontended lock, ms", (Work::Free, "ms")),
            ("1,000 locks at once, locks per second", (Work::AtOnce(1_000), "locks/s")),
            ("A takeover after `kill -9`, seconds", (Work::Takeover, "seconds")),
        ] {
            others.extend(both.map(|pair| row(title, pair, figure)));
        }
        let idle_requests = (Work::IdleGroup(100), "requests");
        others.push(row("An idle group member, requests per second", curator(Loopback), idle_requests));

        Ok(vec![
            ("conditions", conditions(self.run(ZooKeeper, Network, Work::Free)?)),
            ("contention", self.details(contention)?),
            ("etcd", self.alone_on_etcd(Network, &[semaphore])?),
            ("others", self.details(others)?),
        ])
    }

    fn recipes(&self) -> Result<Parts, Failure> {
        let mut contests = Vec::new();
        for recipe in Recipe::OTHERS {
            contests.extend([5, 0].map(|work_ms| Contest::new(recipe, work_ms, USUAL_CLIENTS)));
        }
        contests.push(self.latest(Network, "permits", is_permits_scenario)?);

        let pairs = [go(Network), LOCK_CALL, curator(Network)];
        let new_names = pairs.map(|pair| (None, pair, (Work::NewNames, "ms")));

        Ok(vec![
            ("conditions", conditions(self.run(ZooKeeper, Network, Work::NewNames)?)),
            ("zookeeper", self.compared_with_curator(Network, &contests)?),
            ("etcd", self.alone_on_etcd(Network, &contests)?),
            ("new-names", self.details(new_names)?),
        ])
    }

    fn packets(&self) -> Result<Parts, Failure> {
        let mutex = self.latest(Packets, "contention", |contest| contest.recipe == Recipe::Mutex)?;
        let semaphore = self.latest(Packets, "permits", is_permits_scenario)?;

        let mutex_rate = (Work::Contended(mutex), RATE);
        let run = self.run(ZooKeeper, Packets, mutex_rate.0)?;

        Ok(vec![
            ("conditions", conditions(run)),
            ("round-trip", round_trip(run)?),
            ("clients", mutex.clients.to_string()),
            ("work", mutex.work_ms.to_string()),
            ("mutex", self.details([go(Packets), curator(Packets)].map(|pair| (None, pair, mutex_rate)))?),
            ("zookeeper", self.compared_with_curator(Packets, &[semaphore])?),
            ("etcd", self.alone_on_etcd(Packets, &[semaphore])?),
        ])
    }

    /// Returns the last measured scenario of a `measurement`, because the options set its sizes.
    fn latest(
        &self,
        setting: Setting,
        measurement: &str,
        is_wanted: fn(Contest) -> bool,
    ) -> Result<Contest, Failure> {
        let runs = self.0[&ZooKeeper].runs.iter().filter(|run| run.setting == setting);
        let contest = runs.flat_map(|run| &run.samples).rev().find_map(|sample| match sample.work {
            Work::Contended(contest) if is_wanted(contest) => Some(contest),
            _ => None,
        });
        Ok(contest.ok_or_else(|| format!("no result of {setting:?}, {measurement}; run all.sh"))?)
    }

    fn compared_with_curator(&self, setting: Setting, contests: &[Contest]) -> Result<String, Failure> {
        let row =
            |&contest: &Contest| (Some(contest.title()), curator(setting), (Work::Contended(contest), RATE));
        self.details(contests.iter().map(row))
    }

    /// Returns a table without a peer, because etcd's clients are measured only with a mutex.
    fn alone_on_etcd(&self, setting: Setting, contests: &[Contest]) -> Result<String, Failure> {
        let heads = ["", "Server", LEASEHOLD, "Limit", "Share of the limit"];
        let mut rows = vec![heads.map(str::to_owned).to_vec()];
        for &contest in contests {
            let work = Work::Contended(contest);
            let run = self.run(Etcd, setting, work)?;
            rows.push(vec![
                contest.title(),
                run.fact(SERVER).unwrap_or_default().to_owned(),
                with_range(spread(run, work, RATE)?),
                number(spread(run, work, LIMIT)?.median, 3),
                percent(spread(run, work, SHARE)?),
            ]);
        }
        Ok(table(&rows))
    }
}

/// Returns whether a scenario is that of the measurement `permits`.
fn is_permits_scenario(contest: Contest) -> bool {
    contest.variation > 0
}

/// Returns a figure of leasehold.
fn spread(run: &Run, work: Work, figure: &str) -> Result<Spread, Failure> {
    let spread = run.spread(work, LEASEHOLD, figure);
    Ok(spread.ok_or_else(|| format!("no result of {LEASEHOLD}, {work:?}; run all.sh"))?)
}

/// Returns the day, machine and leasehold version, which may differ between sections.
fn conditions(run: &Run) -> String {
    let [day, processor, version] =
        ["day", "processor", LEASEHOLD].map(|name| run.fact(name).unwrap_or_default());
    format!("{day} ({processor}), with leasehold {version}")
}

/// Returns the measured round trip in whole milliseconds.
fn round_trip(run: &Run) -> Result<String, Failure> {
    let micros = run.fact(ROUND_TRIP).and_then(|fact| fact.strip_suffix(" µs"));
    let micros: f64 = micros.ok_or("a run has no round trip; run all.sh")?.parse()?;
    Ok(format!("{:.0}", micros / 1e3))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::results::{self, Results, Sample};

    const PAGE: &str = "before\n<!-- packets -->\nstale\n<!-- packets -->\nafter\n";

    fn results(other: Foreign) -> Results {
        let mut samples = Vec::new();
        for contest in [Contest::new(Recipe::Mutex, 100, 8), Contest::semaphore(100, 400, 256, 8)] {
            for (peer, rate) in [(LEASEHOLD, 8.0), (other.name(), 4.0)] {
                let values = vec![(RATE.into(), rate), (LIMIT.into(), 10.0), (SHARE.into(), rate * 10.0)];
                samples.push(Sample { work: Work::Contended(contest), peer: peer.into(), values });
            }
        }
        let facts = vec![(ROUND_TRIP.into(), "20210 µs".into())];
        Results { runs: vec![Run { setting: Packets, facts, samples }] }
    }

    #[test]
    fn section_can_be_written_without_results_for_other_sections() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let overview = directory.join("README.md");
        fs::write(&overview, PAGE).unwrap();
        assert!(write_section(directory, Section::Packets).is_err());

        for (service, other) in [(Etcd, Foreign::Go), (ZooKeeper, Foreign::Curator)] {
            results(other).write(&results::page_path(directory, service, Some(Section::Packets))).unwrap();
        }
        write_section(directory, Section::Packets).unwrap();

        let page = fs::read_to_string(overview).unwrap();
        assert!(page.starts_with("before\n") && page.ends_with("after\n"), "{page}");
        assert!(!page.contains("stale") && !page.contains('{'), "{page}");
        assert!(["20 ms", "2.0×", "80 %", "40 %"].iter().all(|text| page.contains(text)), "{page}");
    }
}
