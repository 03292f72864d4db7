//! A run: the peers take turns on the same server, so background load affects them all.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use leasehold_fixtures::servers::{self, Server, Storage};
use tokio::time::sleep;

use crate::measure::{ContentionResult, Cost};
use crate::options::{Options, Service};
use crate::peers::{Leasehold, OneCohort, Peer};
use crate::process::ServerUsage;
use crate::results::{MissingPeer, Results, Run, Sample, Work};
use crate::{Failure, etcd, machine, postgres, process, redis, zookeeper};

/// The duration of idle holds as a multiple of the contention time: two TTLs by default.
const HELD: u32 = 15;

/// The delay before measuring idle holds, in the same unit. A session watches a queue for some
/// seconds after use.
const SETTLED: u32 = 4;

/// The extra delay for each held lock, in which its watch opens.
const SETTLED_PER_LOCK: Duration = Duration::from_micros(600);

/// The counter of requests that open or cancel a watch. Only etcd has this counter.
pub(crate) const WATCHES_OPENED: &str = "watches opened";

/// More clients than this contend four times as long, because their first turns take a while.
const FEW: usize = 8;

/// The server under test.
#[async_trait]
pub(crate) trait Target: Send + Sync {
    /// Returns the server's counters relevant to this client.
    async fn counts(&self, client: &dyn Peer) -> Result<Counts, Failure>;
}

/// Named monotonic counters.
pub(crate) type Counts = Vec<(&'static str, f64)>;

/// A server and its peers. The first peer is the floor.
pub(crate) struct Setup {
    target: Box<dyn Target>,
    /// The server's actual storage medium.
    storage: Storage,
    pid: u32,
    server_facts: machine::Facts,
    pub(crate) peers: Vec<Box<dyn Peer>>,
    missing: Vec<MissingPeer>,
    /// The pause before each contention, in which the load of the previous peer ends.
    pub(crate) rest: Duration,
}

impl Setup {
    pub(crate) fn new<S: servers::Service>(server: Server<S>, server_facts: machine::Facts) -> Self
    where
        Server<S>: Target,
    {
        Self::with_target(server, server_facts, |server| server)
    }

    /// Like `new`, for counters that need more than the server. `wrap` creates the target.
    pub(crate) fn with_target<S: servers::Service, T: Target + 'static>(
        server: Server<S>,
        server_facts: machine::Facts,
        wrap: impl FnOnce(Server<S>) -> T,
    ) -> Self {
        let (storage, pid) = (server.storage(), server.pid().expect("the server runs"));
        let (target, peers, missing) = (Box::new(wrap(server)), Vec::new(), Vec::new());
        Self { target, storage, pid, server_facts, peers, missing, rest: Duration::ZERO }
    }

    /// Adds all variants of leasehold.
    pub(crate) async fn add_leasehold(&mut self, url: &str) -> Result<(), Failure> {
        self.peers.push(Box::new(Leasehold::connect(url).await?));
        self.peers.push(Box::new(Leasehold::on_this_runtime(url).await?));
        self.peers.push(Box::new(Leasehold::in_one_process(url).await?));
        self.peers.push(Box::new(OneCohort::connect(url).await?));
        Ok(())
    }

    /// Adds a peer, or records why it is missing.
    pub(crate) fn add(&mut self, name: &str, peer: Result<impl Peer + 'static, Failure>) {
        match peer {
            Ok(peer) => self.peers.push(Box::new(peer)),
            Err(error) => self.missing.push(MissingPeer { name: name.to_owned(), why: error.to_string() }),
        }
    }
}

/// Measures everything on one server.
pub(crate) async fn run(options: &Options, service: Service, storage: Storage) -> Result<Results, Failure> {
    let watch = machine::LoadMonitor::begin();
    let Setup { target, storage, pid, server_facts, mut peers, missing, rest } = match service {
        Service::Redis => redis::set_up(storage).await?,
        Service::Etcd => etcd::set_up(storage).await?,
        Service::ZooKeeper => zookeeper::set_up(storage, options.warm).await?,
        Service::Postgres => postgres::set_up(storage).await?,
    };
    for only in &options.only {
        if !peers.iter().any(|peer| peer.name() == *only) {
            let names: Vec<_> = peers.iter().map(|peer| peer.name()).collect();
            return Err(format!("unknown peer {only:?}; expected one of {}", names.join("; ")).into());
        }
    }
    if !options.only.is_empty() {
        let chosen = peers.iter().filter(|peer| options.only.contains(&peer.name()));
        let mut kept: Vec<_> = chosen.filter_map(|peer| peer.own_floor().map(str::to_owned)).collect();
        kept.push(peers[0].name());
        peers.retain(|peer| kept.contains(&peer.name()) || options.only.contains(&peer.name()));
    }
    let storage = match storage {
        Storage::Disk => "disk",
        Storage::Tmpfs | Storage::Small(_) => "tmpfs",
    };
    let id = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let mut run =
        Runner { options, target: &*target, server_pid: pid, run: id, storage, samples: Vec::new() };
    run.uncontended(&mut peers).await?;
    run.at_once(&mut peers).await?;
    run.held(&mut peers).await?;
    run.contended(&mut peers, rest).await?;
    let samples = run.samples;
    let mut facts = machine::facts();
    facts.extend(server_facts);
    facts.push(("command", command_line()));
    facts.extend(watch.end());
    let facts = facts.into_iter().map(|(name, fact)| (name.to_owned(), fact)).collect();
    let runs = vec![Run { id, storage: storage.to_owned(), facts }];
    Ok(Results { runs, samples, missing: if options.only.is_empty() { missing } else { Vec::new() } })
}

fn command_line() -> String {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let quoted = arguments.iter().map(|a| if a.contains(' ') { format!("'{a}'") } else { a.clone() });
    quoted.collect::<Vec<_>>().join(" ")
}

struct Runner<'a> {
    options: &'a Options,
    target: &'a dyn Target,
    server_pid: u32,
    run: u64,
    storage: &'static str,
    samples: Vec<Sample>,
}

struct CounterSnapshot {
    counts: Counts,
    server: ServerUsage,
    client: Duration,
}

impl Runner<'_> {
    async fn uncontended(&mut self, peers: &mut [Box<dyn Peer>]) -> Result<(), Failure> {
        let rounds = self.options.rounds;
        if self.options.repetitions == 0 {
            return Ok(());
        }
        // Repetition 0 only warms up connections and scripts.
        for repetition in 0..=self.options.repetitions {
            let mut turn: Vec<(f64, Vec<(String, f64)>)> = vec![Default::default(); peers.len()];
            // Shuffle, because the machine's speed depends on its previous work.
            let mut order: Vec<usize> = (0..peers.len()).collect();
            fastrand::shuffle(&mut order);
            for at in order {
                let peer = &mut *peers[at];
                let before = self.read(peer).await?;
                let Cost { time, wake_ups } = peer.uncontended(rounds).await?;
                let mut values = self.since(&before, peer, rounds as f64).await?;
                values.push(("wake-ups".into(), wake_ups as f64 / rounds as f64));
                turn[at] = (time.as_secs_f64() * 1e6 / rounds as f64, values);
            }
            if repetition == 0 {
                continue;
            }
            let floors = peers.iter().map(|peer| {
                let own = peer.own_floor().and_then(|name| peers.iter().position(|peer| peer.name() == name));
                turn[own.unwrap_or(0)].0
            });
            let floors: Vec<f64> = floors.collect();
            for ((peer, floor), (micros, mut values)) in peers.iter().zip(floors).zip(turn) {
                values.insert(0, ("µs".into(), micros));
                values.insert(1, ("of the floor's speed".into(), floor / micros));
                self.record_sample(Work::Alone, &peer.name(), values);
            }
        }
        Ok(())
    }

    async fn at_once(&mut self, peers: &mut [Box<dyn Peer>]) -> Result<(), Failure> {
        for _ in 0..self.options.contentions {
            for &locks in &self.options.locks {
                let mut floor = None;
                for peer in peers.iter_mut() {
                    let before = self.read(&**peer).await?;
                    let Some(Cost { time, wake_ups }) = peer.at_once(locks).await? else { continue };
                    let counted = self.since(&before, &**peer, locks as f64).await?;
                    let (name, speed) = (peer.name(), locks as f64 / time.as_secs_f64());
                    eprintln!("{locks} locks at once: {name}: {speed:.0} a second");
                    let mut values = vec![
                        ("locks/s".into(), speed),
                        ("of the floor's speed".into(), speed / *floor.get_or_insert(speed)),
                    ];
                    values.extend(counted);
                    values.push(("wake-ups".into(), wake_ups as f64 / locks as f64));
                    self.record_sample(Work::AtOnce(locks), &name, values);
                }
            }
        }
        Ok(())
    }

    async fn held(&mut self, peers: &mut [Box<dyn Peer>]) -> Result<(), Failure> {
        let time = self.options.time * HELD;
        for &number in &self.options.held {
            for peer in peers.iter_mut() {
                let memory = process::server_memory(self.server_pid)?;
                let Some(held) = peer.hold(number).await? else { continue };
                sleep(self.options.time * SETTLED + SETTLED_PER_LOCK * u32::try_from(number)?).await;
                self.wait_for_watches(&**peer).await?;
                let memory = process::server_memory(self.server_pid)?.saturating_sub(memory);
                let before = self.read(&**peer).await?;
                sleep(time).await;
                let mut values = self.since(&before, &**peer, time.as_secs_f64() / 60.0).await?;
                values.push(("server kB".into(), memory as f64));
                held.end().await?;
                eprintln!("{number} locks held: {}", peer.name());
                self.record_sample(Work::Held(number), &peer.name(), values);
            }
        }
        Ok(())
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

    async fn contended(&mut self, peers: &mut [Box<dyn Peer>], rest: Duration) -> Result<(), Failure> {
        for repetition in 1..=self.options.contentions {
            for &contenders in &self.options.contenders {
                let mut turn: Vec<_> = peers.iter_mut().filter(|peer| peer.contends(contenders)).collect();
                // The first turn sets the order of the rows.
                if repetition > 1 {
                    fastrand::shuffle(&mut turn);
                }
                for peer in turn {
                    let name = peer.name();
                    peer.prepare(contenders).await?;
                    sleep(rest).await;
                    let before = self.read(&**peer).await?;
                    let time = if contenders > FEW { self.options.time * 4 } else { self.options.time };
                    let contended = peer.contend(contenders, time).await?;
                    let mut values =
                        self.since(&before, &**peer, contended.acquisitions.max(1) as f64).await?;
                    eprintln!(
                        "{contenders} contenders, {repetition} of {}: {name}: {:.0} a second",
                        self.options.contentions,
                        contended.per_second(contended.granted()),
                    );
                    values.splice(0..0, contention_metrics(&contended));
                    let wake_ups = contended.wake_ups as f64 / contended.acquisitions.max(1) as f64;
                    values.push(("wake-ups".into(), wake_ups));
                    self.record_sample(Work::Contended(contenders), &name, values);
                }
            }
        }
        Ok(())
    }

    async fn read(&self, peer: &dyn Peer) -> Result<CounterSnapshot, Failure> {
        Ok(CounterSnapshot {
            counts: self.target.counts(peer).await?,
            server: ServerUsage::read(self.server_pid)?,
            client: client_time(peer)?,
        })
    }

    /// Returns the counters' increases since `before`, divided by `number`.
    async fn since(
        &self,
        before: &CounterSnapshot,
        peer: &dyn Peer,
        number: f64,
    ) -> Result<Vec<(String, f64)>, Failure> {
        // The reverse order of `read`, so the times exclude the requests for the counters.
        let after = CounterSnapshot {
            client: client_time(peer)?,
            server: ServerUsage::read(self.server_pid)?,
            counts: self.target.counts(peer).await?,
        };
        let each = |total: f64| total / number;
        let counted = before.counts.iter().zip(&after.counts);
        let mut values: Vec<(String, f64)> =
            counted.map(|((name, before), (_, after))| ((*name).to_owned(), each(after - before))).collect();
        let server = after.server.since(&before.server);
        for (name, time) in
            [("client µs", after.client.saturating_sub(before.client)), ("server µs", server.time)]
        {
            values.push((name.into(), each(time.as_secs_f64() * 1e6)));
        }
        values.push(("server wake-ups".into(), each(server.wake_ups as f64)));
        Ok(values)
    }

    fn record_sample(&mut self, work: Work, name: &str, values: Vec<(String, f64)>) {
        // Four decimals are enough.
        let values = values.into_iter().map(|(name, value)| (name, (value * 1e4).round() / 1e4)).collect();
        let storage = self.storage.to_owned();
        self.samples.push(Sample { run: self.run, storage, work, who: name.to_owned(), values });
    }
}

fn client_time(peer: &dyn Peer) -> Result<Duration, Failure> {
    process::processor_time(peer.pid().unwrap_or_else(std::process::id))
}

fn contention_metrics(contended: &ContentionResult) -> [(String, f64); 5] {
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    // A contender without grants is shown as 1e6 instead of infinity.
    let unfairness = contended.unfairness().min(1e6);
    [
        ("acquisitions/s".into(), contended.per_second(contended.granted())),
        ("owner changes/s".into(), contended.per_second(contended.changes)),
        ("most/least".into(), unfairness),
        ("ms waited".into(), millis(contended.waits.median)),
        ("p99".into(), millis(contended.waits.p99)),
    ]
}
