//! leasehold's speed as a multiple of the best-known client's, for the project's README.

use crate::chart::{self, Line};
use crate::measure::Spread;
use crate::options::{Service, Setting};
use crate::report;
use crate::results::{Results, Sample, Work};

/// A row: leasehold's lock, and the client that it is compared with.
struct Pair {
    service: Service,
    title: &'static str,
    ours: &'static str,
    /// Without the version.
    theirs: &'static str,
}

const PAIRS: [Pair; 5] = [
    Pair {
        service: Service::Etcd,
        title: "etcd: Go's client",
        ours: "leasehold",
        theirs: "Go's concurrency.Mutex",
    },
    Pair { service: Service::ZooKeeper, title: "ZooKeeper: Curator", ours: "leasehold", theirs: "Curator" },
    Pair {
        service: Service::Postgres,
        title: "PostgreSQL: advisory lock",
        ours: "leasehold",
        theirs: "pg_advisory_lock",
    },
    Pair { service: Service::Redis, title: "Redis: rslock", ours: "leasehold", theirs: "rslock" },
    Pair {
        service: Service::Redis,
        title: "Redis, SingleKeyLock: rslock",
        ours: "SingleKeyLock",
        theirs: "rslock",
    },
];

const COLUMNS: [(&str, Work); 5] = [
    ("Free lock", Work::Alone),
    ("8 contenders", Work::Contended(8)),
    ("1,000 locks at once", Work::AtOnce(1_000)),
    ("Takeover after `kill -9`", Work::Takeover),
    ("Restart", Work::Restart),
];

/// A smaller ratio between two speeds is within the noise of a machine.
const NOISE: f64 = 1.1;

impl Pair {
    /// Returns the ratio of the speeds in each turn, if a single run has measured both.
    fn ratios(&self, all: &[(Service, Results)], work: Work) -> Option<Vec<f64>> {
        let (_, results) = all.iter().find(|(service, _)| *service == self.service)?;
        let samples = results.samples.iter().filter(|s| s.setting == Setting::Network && s.work == work);
        // Only the variant with a shared session takes many locks at once.
        let is_ours =
            |who: &str| who == self.ours || matches!(work, Work::AtOnce(_)) && who.starts_with(self.ours);
        let is_theirs = |who: &str| who.starts_with(self.theirs) && !who.contains(',');
        let turns = samples.clone().filter(|s| is_ours(&s.who)).zip(samples.filter(|s| is_theirs(&s.who)));
        let turns = turns.filter(|(ours, theirs)| ours.run == theirs.run);
        let ratios: Vec<f64> =
            turns.filter_map(|(ours, theirs)| Some(speed(ours)? / speed(theirs)?)).collect();
        (!ratios.is_empty()).then_some(ratios)
    }
}

fn speed(sample: &Sample) -> Option<f64> {
    match sample.work {
        Work::Alone => sample.value("µs").map(f64::recip),
        Work::Takeover | Work::Restart => sample.value("seconds").map(f64::recip),
        Work::AtOnce(_) => sample.value("locks/s"),
        Work::Contended(_) => sample.value("acquisitions/s"),
        Work::Held(_) | Work::IdleGroup(_) | Work::Join(_) | Work::Handoff => None,
    }
}

/// Shows the median, unless it is within the noise, or more than a fifth of the turns disagree.
fn cell(ratios: &[f64]) -> String {
    let median = Spread::of(ratios.iter().copied()).median;
    let disagreeing = ratios.iter().filter(|ratio| (**ratio > 1.0) != (median > 1.0)).count();
    match median {
        _ if median.max(median.recip()) < NOISE || disagreeing * 5 > ratios.len() => "level".to_owned(),
        10.0.. => format!("**{median:.0}×**"),
        1.0.. => format!("**{median:.1}×**"),
        0.1.. => format!("{median:.1}×"),
        _ => "below 0.1×".to_owned(),
    }
}

/// Returns the table as Markdown, or `None` if a measurement is missing.
pub(crate) fn table(all: &[(Service, Results)]) -> Option<String> {
    let row = |pair: &Pair| {
        let cells = COLUMNS.iter().map(|(_, work)| Some(cell(&pair.ratios(all, *work)?)));
        [Some(pair.title.to_owned())].into_iter().chain(cells).collect()
    };
    let heads: Vec<_> = ["Compared with"].into_iter().chain(COLUMNS.map(|(head, _)| head)).collect();
    let mut table = String::new();
    report::table(&mut table, &heads, PAIRS.iter().map(row).collect::<Option<_>>()?).ok()?;
    Some(table)
}

/// Returns the chart of the mutex as SVG.
pub(crate) fn chart(all: &[(Service, Results)]) -> String {
    let line = |pair: &Pair| {
        let point = |clients| {
            let work = if clients == 1 { Work::Alone } else { Work::Contended(clients) };
            Some((clients, Spread::of(pair.ratios(all, work)?)))
        };
        Line {
            name: pair.title.to_owned(),
            points: [1, 2, 8, 32, 128].into_iter().filter_map(point).collect(),
        }
    };
    let lines: Vec<_> = PAIRS.iter().filter(|pair| pair.ours == "leasehold").map(line).collect();
    chart::svg("leasehold's acquisitions a second, as a multiple of the other client's", "contenders", &lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_within_the_noise_is_level() {
        assert_eq!(cell(&[1.05, 1.06, 1.07]), "level");
        assert_eq!(cell(&[0.8, 0.9, 1.4, 1.5, 1.6]), "level");
        assert_eq!(cell(&[0.9, 1.3, 1.4, 1.5, 1.6]), "**1.4×**");
        assert_eq!(cell(&[0.4, 0.5, 0.6]), "0.5×");
    }

    #[test]
    fn only_samples_of_the_same_run_are_compared() {
        let ratios = |their_run| {
            let samples =
                [(1, "leasehold, guard dropped", 1.0), (1, "leasehold", 2.0), (their_run, "Curator 5", 3.0)];
            let samples = samples.map(|(run, who, time)| {
                let values = vec![("µs".into(), time)];
                Sample { run, setting: Setting::Network, work: Work::Alone, who: who.into(), values }
            });
            let results = Results { samples: samples.into(), ..Results::default() };
            PAIRS[1].ratios(&[(Service::ZooKeeper, results)], Work::Alone)
        };
        assert_eq!((ratios(1), ratios(2)), (Some(vec![1.5]), None));
    }
}
