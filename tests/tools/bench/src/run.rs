//! A run: the peers take turns on the same server, so background load affects them all.
//!
//! A peer connects before each contention and closes its sessions afterwards, so its renewals and
//! watches never count for the next peer.

use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use tokio::time::sleep;

use crate::contest::{Contest, Recipe, USUAL_CLIENTS};
use crate::options::{Measurement, Options, Service};
use crate::peers::Peer;
use crate::process::{self, ServerUsage};
use crate::results::{Row, Run, Sample, Values, Work};
use crate::services::{Counts, Setup, WATCHES_OPENED};
use crate::takeover::{Takeover, restart};
use crate::{Failure, machine};

/// The factor for the turns of measurements that take only a moment, and vary more.
const SHORT_TURNS: usize = 4;

/// The number of turns for contention benchmarks with more clients than usual, which are slow to
/// start and stop.
const MAX_TURNS_OF_MANY: usize = 2;

/// The shares of new names in `at-once-new`, in percent.
pub(crate) const NEW_NAME_PERCENTAGES: [usize; 2] = [10, 100];

pub(crate) async fn run(options: &Options) -> Result<Run, Failure> {
    let monitor = machine::LoadMonitor::begin();
    let (setup, mut peers) = Setup::start(options).await?;

    let names: Vec<_> = peers.iter().map(|peer| peer.name()).collect();
    if let Some(only) = options.only.iter().find(|only| !names.contains(&only.as_str())) {
        return Err(format!("unknown peer {only:?}; expected one of {}", names.join("; ")).into());
    }
    peers.retain(|peer| options.only.is_empty() || options.only.iter().any(|only| only == peer.name()));

    let mut runner = Runner { options, setup: &setup, samples: Vec::new() };
    for &measurement in &options.measure {
        for work in workloads(options, measurement) {
            let chosen = peers.iter_mut().filter(|peer| peer.supports(work));
            runner.measure(work, &mut chosen.collect::<Vec<_>>()).await?;
        }
    }

    let mut samples = runner.samples;
    samples.sort_by_key(|sample| names.iter().position(|name| *name == sample.peer));

    let mut facts = setup.facts.clone();
    facts.extend(peers.iter().filter_map(|peer| Some((peer.name(), peer.version()?))));
    facts.extend(machine::facts());
    facts.extend(monitor.end());
    let facts = facts.into_iter().map(|(name, fact)| (name.to_owned(), fact)).collect();

    Ok(Run { setting: setup.setting, facts, rows: Row::from_samples(&samples) })
}

fn workloads(options: &Options, measurement: Measurement) -> Vec<Work> {
    let sizes = |sizes: &[usize], work: fn(usize) -> Work| sizes.iter().copied().map(work).collect();
    let contests = |recipe, clients| {
        options.work.iter().map(move |&work_ms| Work::Contended(Contest::new(recipe, work_ms, clients)))
    };
    match measurement {
        Measurement::Free => vec![Work::Free],
        Measurement::NewNames => vec![Work::NewNames],
        Measurement::Contention => {
            options.contenders.iter().flat_map(|&n| contests(Recipe::Mutex, n)).collect()
        }
        Measurement::Recipes => Recipe::OTHERS.iter().flat_map(|&r| contests(r, USUAL_CLIENTS)).collect(),
        Measurement::Permits => vec![Work::Contended(options.semaphore())],
        Measurement::Handoff => vec![Work::Handoff],
        Measurement::Takeover => vec![Work::Takeover, Work::Restart],
        Measurement::AtOnce => sizes(&options.locks, Work::AtOnce),
        Measurement::AtOnceNew => {
            let with_share =
                |percent| options.locks.iter().map(move |&locks| Work::AtOnceNew { percent, locks });
            NEW_NAME_PERCENTAGES.into_iter().flat_map(with_share).collect()
        }
        Measurement::Group => sizes(&options.members, Work::Join),
        Measurement::Sessions => sizes(&options.sessions, Work::Sessions),
        Measurement::Held => sizes(&options.held, Work::Held),
    }
}

type Peers<'a> = [&'a mut Box<dyn Peer>];

struct Runner<'a> {
    options: &'a Options,
    setup: &'a Setup,
    samples: Vec<Sample>,
}

struct Snapshot {
    counts: Counts,
    server: ServerUsage,
    client: Duration,
}

impl Runner<'_> {
    async fn measure(&mut self, work: Work, peers: &mut Peers<'_>) -> Result<(), Failure> {
        let turns = match work {
            Work::Free | Work::NewNames | Work::AtOnce(_) | Work::AtOnceNew { .. } => {
                return self.short_turns(work, peers).await;
            }
            Work::Takeover => return self.takeovers(peers).await,
            Work::Contended(contest) if contest.clients > USUAL_CLIENTS => {
                self.options.turns.min(MAX_TURNS_OF_MANY)
            }
            Work::Contended(_) | Work::Handoff => self.options.turns,
            _ => 1,
        };

        for _ in 0..turns {
            // The machine's speed depends on its previous work.
            fastrand::shuffle(peers);
            for peer in peers.iter_mut() {
                let peer = peer.as_mut();
                match work {
                    Work::Contended(contest) => self.contend(peer, contest).await?,
                    Work::Handoff => self.hand_over(peer).await?,
                    Work::Restart => self.restarts(peer).await?,
                    Work::Join(members) => self.group(peer, members).await?,
                    Work::Sessions(sessions) => self.hold(peer, work, sessions, sessions).await?,
                    Work::Held(locks) => {
                        self.hold(peer, work, locks, locks.div_ceil(self.setup.locks_per_session)).await?;
                    }
                    _ => unreachable!("{work:?} has no turns of its own"),
                }
                peer.connect(0).await?;
            }
        }

        Ok(())
    }

    /// Measures an uncontended lock, or many locks at once. Each peer keeps its client for all
    /// turns.
    async fn short_turns(&mut self, work: Work, peers: &mut Peers<'_>) -> Result<(), Failure> {
        try_join_all(peers.iter_mut().map(|peer| peer.connect(1))).await?;

        for turn in 0..=self.options.turns * SHORT_TURNS {
            fastrand::shuffle(peers);
            for peer in peers.iter_mut() {
                let peer = peer.as_mut();
                let rounds = self.options.rounds;
                let per_round = |time: Duration| ("ms", time.as_secs_f64() * 1e3 / rounds as f64);
                let rate = |locks: usize, time: Duration| ("locks/s", locks as f64 / time.as_secs_f64());

                let before = self.read(peer).await?;
                let (figure, number) = match work {
                    Work::AtOnce(locks) => (rate(locks, peer.at_once(locks, 0).await?), locks),
                    Work::AtOnceNew { percent, locks } => {
                        (rate(locks, peer.at_once(locks, percent).await?), locks)
                    }
                    Work::NewNames => (per_round(peer.new_names(rounds).await?), rounds),
                    _ => (per_round(peer.free(rounds).await?), rounds),
                };
                let counts = self.since(&before, peer, number as f64).await?;

                // The first turn only creates threads, connections, scripts and directories.
                if turn > 0 {
                    self.record(work, peer, &[figure], counts);
                }
            }
        }

        try_join_all(peers.iter_mut().map(|peer| peer.connect(0))).await.map(drop)
    }

    async fn contend(&mut self, peer: &mut dyn Peer, contest: Contest) -> Result<(), Failure> {
        let time = self.options.time;
        let round_trip = self.setup.round_trip;
        peer.connect(contest.clients).await?;
        // The first acquisition of a session opens streams and creates directories.
        peer.contend(Contest { work_ms: 0, tasks: contest.clients, ..contest }, Duration::ZERO).await?;

        let before = self.read(peer).await?;
        let grants = peer.contend(contest, contest.warm_up(time, round_trip) + time).await?;
        let counts = self.since(&before, peer, grants.len() as f64).await?;

        let figures = contest.evaluate(grants, time, round_trip)?;
        self.record(Work::Contended(contest), peer, &[], [figures, counts].concat());
        Ok(())
    }

    async fn hand_over(&mut self, peer: &dyn Peer) -> Result<(), Failure> {
        // client-go polls, so each release must fall on a random moment between two polls.
        let (rounds, max_hold) = match self.options.service {
            Service::Kubernetes => (self.options.rounds.div_ceil(20), self.options.ttl() / 4),
            _ => (self.options.rounds, Duration::ZERO),
        };
        let pair = Takeover::prepare(&peer.holder_command(None)).await;
        let (time, load) = pair.hand_over(rounds, max_hold, self.options.ttl()).await?;
        let figures = [("ms", time * 1e3), ("waiter's % of a core", load * 100.0)];
        self.record(Work::Handoff, peer, &figures, Vec::new());
        Ok(())
    }

    /// Returns the holders' ages at their kills. The time since the last renewal decides, so the
    /// kills are spread over a period of renewals.
    fn ages(&self) -> impl Iterator<Item = Duration> + use<> {
        let kills = self.options.turns;
        let period = self.options.ttl() / 3;
        (0..kills).map(move |kill| period.mul_f64((kill as f64 + 0.5) / kills as f64))
    }

    /// Kills all holders in the same period, because the waiters are nearly idle.
    async fn takeovers(&mut self, peers: &Peers<'_>) -> Result<(), Failure> {
        let mut takeovers = Vec::new();
        for peer in peers {
            for age in self.ages() {
                let pair = Takeover::prepare(&peer.holder_command(None)).await;
                let measured = pair.measure(takeovers.len(), self.options.ttl(), age);
                takeovers.push(async move { Ok::<_, Failure>((peer, measured.await?)) });
            }
        }
        for (peer, time) in try_join_all(takeovers).await? {
            self.record(Work::Takeover, &***peer, &[("seconds", time.as_secs_f64())], Vec::new());
        }
        Ok(())
    }

    /// Restarts the holders of a single peer, because the start of a process needs the CPU.
    async fn restarts(&mut self, peer: &dyn Peer) -> Result<(), Failure> {
        let ttl = self.options.ttl();
        let directory = tempfile::tempdir()?;
        let command = peer.holder_command(Some(&directory.path().join("recovery")));
        for time in join_all(self.ages().map(|age| restart(&command, ttl, age))).await {
            self.record(Work::Restart, peer, &[("seconds", time.as_secs_f64())], Vec::new());
        }
        Ok(())
    }

    async fn hold(
        &mut self,
        peer: &mut dyn Peer,
        work: Work,
        locks: usize,
        sessions: usize,
    ) -> Result<(), Failure> {
        /// The time for each idle lock to open its watch.
        const SETTLE_TIME: Duration = Duration::from_micros(600);
        let time = self.options.ttl();
        let memory = process::server_memory(&self.setup.pids)?;
        peer.connect(sessions).await?;
        peer.hold(locks).await?;
        // A session watches a queue for some seconds after use.
        sleep(time / 2 + SETTLE_TIME * u32::try_from(locks)?).await;
        self.wait_for_watches(peer).await?;
        let memory = process::server_memory(&self.setup.pids)?.saturating_sub(memory);
        let before = self.read(peer).await?;
        sleep(time).await;
        let counts = self.since(&before, peer, time.as_secs_f64() / 60.0).await?;
        self.record(work, peer, &[("server MB", memory as f64 / 1e3)], counts);
        peer.hold(0).await
    }

    /// Waits until the server opens no more watches, if the server counts them.
    async fn wait_for_watches(&self, peer: &dyn Peer) -> Result<(), Failure> {
        const MAX_CHECKS: usize = 300;
        for _ in 0..MAX_CHECKS {
            let before = self.read(peer).await?;
            sleep(self.options.time).await;
            let counted = self.since(&before, peer, 1.0).await?;
            if !counted.iter().any(|(name, count)| name == WATCHES_OPENED && *count > 0.0) {
                return Ok(());
            }
        }
        Err("the watches of the held locks keep opening".into())
    }

    async fn group(&mut self, peer: &mut dyn Peer, members: usize) -> Result<(), Failure> {
        /// The time for the requests that follow a join.
        const JOIN_SETTLE_TIME: Duration = Duration::from_millis(100);
        let time = self.options.ttl();
        let kilobytes = || Ok::<_, Failure>(process::loopback_bytes()? as f64 / 1e3);

        peer.connect(members + 1).await?;
        peer.resize_group(members).await?;
        for _ in 0..self.options.turns {
            // A session watches a queue for some seconds after use.
            sleep(time / 2).await;

            let before = self.read(peer).await?;
            let sent = kilobytes()?;
            let began = Instant::now();
            peer.resize_group(members + 1).await?;
            let millis = began.elapsed().as_secs_f64() * 1e3;

            sleep(JOIN_SETTLE_TIME).await;
            let figures = [("ms", millis), ("kB", kilobytes()? - sent)];
            self.record(Work::Join(members), peer, &figures, self.since(&before, peer, 1.0).await?);
            peer.resize_group(members).await?;
        }

        sleep(time / 2).await;
        let before = self.read(peer).await?;
        let sent = kilobytes()?;
        let each = time.as_secs_f64() * members as f64;
        sleep(time).await;
        let figures = [("kB", (kilobytes()? - sent) / each)];
        self.record(Work::IdleGroup(members), peer, &figures, self.since(&before, peer, each).await?);

        peer.resize_group(0).await
    }

    async fn read(&self, peer: &dyn Peer) -> Result<Snapshot, Failure> {
        Ok(Snapshot {
            counts: self.setup.counters.read(peer.name()).await?,
            server: ServerUsage::read(&self.setup.pids)?,
            client: process::processor_time(peer.pid())?,
        })
    }

    /// Returns the counters' increases since `before`, divided by `number`.
    async fn since(&self, before: &Snapshot, peer: &dyn Peer, number: f64) -> Result<Values, Failure> {
        // The reverse order of `read`, so the times exclude the requests for the counters.
        let client = process::processor_time(peer.pid())?.saturating_sub(before.client);
        let server = ServerUsage::read(&self.setup.pids)?.since(&before.server);
        let counts = self.setup.counters.read(peer.name()).await?;
        let mut totals: Counts =
            counts.iter().zip(&before.counts).map(|(a, b)| (a.0, (a.1 - b.1).max(0.0))).collect();
        totals.push(("client CPU ms", client.as_secs_f64() * 1e3));
        totals.extend(self.setup.pids.first().map(|_| ("server CPU ms", server.as_secs_f64() * 1e3)));
        Ok(totals.into_iter().map(|(name, total)| (name.to_owned(), total / number)).collect())
    }

    fn record(&mut self, work: Work, peer: &dyn Peer, figures: &[(&str, f64)], further: Values) {
        let figures = figures.iter().map(|(name, value)| ((*name).to_owned(), *value));
        let values: Values = figures.chain(further).collect();
        eprintln!("{work:?}: {}: {:.2} {}", peer.name(), values[0].1, values[0].0);
        self.samples.push(Sample { work, peer: peer.name().to_owned(), values });
    }
}
