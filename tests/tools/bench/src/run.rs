//! A run: the peers take turns on the same server, so background load affects them all.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use futures::future::{join_all, try_join_all};
use leasehold_fixtures::servers::{self, Server};
use tokio::time::sleep;

use crate::measure::{ContentionResult, Cost};
use crate::options::{Options, Service, Setting};
use crate::peers::{Leasehold, OneCohort, Peer, Variant};
use crate::process::ServerUsage;
use crate::relay::Relay;
use crate::results::{MissingPeer, Results, Run, Sample, Work};
use crate::takeover::{Takeover, restart};
use crate::{Failure, etcd, kubernetes, machine, postgres, process, redis, sqlite, zookeeper};

/// The time for each idle lock to open its watch, before the measurement.
const SETTLED_PER_LOCK: Duration = Duration::from_micros(600);

/// The counter of requests that open or cancel a watch. Only etcd has this counter.
pub(crate) const WATCHES_OPENED: &str = "watches opened";

/// Contentions of more clients than this take long to start and to end, so they get fewer turns.
const FEW: usize = 32;
const MAX_TURNS_OF_MANY: usize = 2;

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
    setting: Setting,
    /// The `host:port` for the peers: the relay, or on loopback the server.
    pub(crate) endpoint: String,
    relay: Option<Relay>,
    pid: Option<u32>,
    server_facts: machine::Facts,
    pub(crate) peers: Vec<Box<dyn Peer>>,
    missing: Vec<MissingPeer>,
    /// The pause after the contention of a peer that [lingers](Peer::lingers).
    pub(crate) rest: Duration,
}

impl Setup {
    /// `wrap` turns the server into the source of the counters.
    pub(crate) async fn new<S: servers::Service, T: Target + 'static>(
        setting: Setting,
        server: Server<S>,
        mut server_facts: machine::Facts,
        wrap: impl FnOnce(Server<S>) -> T,
    ) -> Result<Self, Failure> {
        let relay = match setting {
            Setting::Network => Some(Relay::start(&server.endpoint()).await?),
            Setting::Loopback | Setting::File => None,
        };
        server_facts.push(("storage", format!("{:?}", server.storage())));
        server_facts.extend(relay.as_ref().map(|relay| ("round trip", relay.round_trip.clone())));
        let endpoint = relay.as_ref().map_or_else(|| server.endpoint(), |relay| relay.endpoint.clone());
        let pid = Some(server.pid().expect("the server runs"));
        Ok(Self { endpoint, pid, setting, relay, ..Self::without_server(wrap(server), server_facts) })
    }

    pub(crate) fn without_server(target: impl Target + 'static, server_facts: machine::Facts) -> Self {
        Self {
            endpoint: String::new(),
            pid: None,
            target: Box::new(target),
            setting: Setting::File,
            relay: None,
            server_facts,
            peers: Vec::new(),
            missing: Vec::new(),
            rest: Duration::ZERO,
        }
    }

    /// Adds the variants of leasehold. Two of them show only CPU time, and run only on loopback.
    pub(crate) async fn add_leasehold(&mut self, url: &str) -> Result<(), Failure> {
        for variant in [Variant::Default, Variant::GuardDropped, Variant::OneProcess] {
            self.peers.push(Box::new(Leasehold::connect(url, variant).await?));
        }
        if self.setting == Setting::Loopback {
            self.peers.push(Box::new(Leasehold::connect(url, Variant::ThisRuntime).await?));
            self.peers.push(Box::new(OneCohort::connect(url).await?));
        }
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
pub(crate) async fn run(options: &Options, service: Service) -> Result<Results, Failure> {
    let watch = machine::LoadMonitor::begin();
    let setting = options.setting(service);
    let Setup { target, relay: _relay, pid, server_facts, mut peers, missing, rest, .. } = match service {
        Service::Redis => redis::set_up(setting).await?,
        Service::Etcd => etcd::set_up(setting).await?,
        Service::ZooKeeper => zookeeper::set_up(setting, options.warm).await?,
        Service::Postgres => postgres::set_up(setting).await?,
        Service::Sqlite => sqlite::set_up().await?,
        Service::Kubernetes => kubernetes::set_up(setting).await?,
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
    let id = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let mut run =
        Runner { options, setting, target: &*target, server_pid: pid, run: id, samples: Vec::new() };
    // An election is the last peer.
    let locks = ..peers.iter().take_while(|peer| !peer.is_election()).count();
    run.uncontended(&mut peers[locks]).await?;
    run.held(&mut peers[locks]).await?;
    run.groups(&mut peers[locks]).await?;
    if matches!(service, Service::Sqlite | Service::Kubernetes) && options.repetitions > 0 {
        run.handoffs(&peers, service == Service::Kubernetes).await?;
    }
    run.contended(&mut peers[locks], rest).await?;
    run.takeovers(&peers).await?;
    run.restarts(&peers).await?;
    // Last, because it leaves thousands of threads, connections and directories.
    run.at_once(&mut peers[locks]).await?;
    let mut samples = run.samples;
    if service == Service::Kubernetes {
        samples.iter_mut().for_each(|sample| sample.values.retain(|(name, _)| !name.contains("floor")));
    }
    let mut facts = machine::facts();
    facts.extend(server_facts);
    facts.push(("command", command_line()));
    facts.extend(watch.end());
    let facts = facts.into_iter().map(|(name, fact)| (name.to_owned(), fact)).collect();
    let runs = vec![Run { id, setting, facts }];
    Ok(Results { runs, samples, missing: if options.only.is_empty() { missing } else { Vec::new() } })
}

fn command_line() -> String {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let quoted = arguments.iter().map(|a| if a.contains(' ') { format!("'{a}'") } else { a.clone() });
    quoted.collect::<Vec<_>>().join(" ")
}

struct Runner<'a> {
    options: &'a Options,
    setting: Setting,
    target: &'a dyn Target,
    server_pid: Option<u32>,
    run: u64,
    samples: Vec<Sample>,
}

struct CounterSnapshot {
    counts: Counts,
    server: Option<ServerUsage>,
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
                let mut turn: Vec<_> = peers.iter_mut().collect();
                // The floor stays first.
                fastrand::shuffle(&mut turn[1..]);
                for peer in turn {
                    // The first burst creates threads, connections and directories.
                    peer.at_once(locks).await?;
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

    /// Passes a lock between two processes. With a server, separate connections show the same.
    async fn handoffs(&mut self, peers: &[Box<dyn Peer>], has_polling_peer: bool) -> Result<(), Failure> {
        // Each release must fall on a random moment between two polls.
        let (rounds, max_hold) = match has_polling_peer {
            true => (self.options.rounds.div_ceil(20), self.options.ttl() / 4),
            false => (self.options.rounds, Duration::ZERO),
        };
        for _ in 0..self.options.contentions {
            for peer in peers {
                let Some(command) = peer.holder_command() else { continue };
                let pair = Takeover::prepare(&command).await;
                let (time, load) = pair.hand_over(rounds, max_hold, self.options.ttl()).await?;
                let values = vec![("ms".into(), time * 1e3), ("waiter's % of a core".into(), load * 100.0)];
                self.record_sample(Work::Handoff, &peer.name(), values);
            }
        }
        Ok(())
    }

    /// Kills all holders in the same period, because the waiters are nearly idle.
    async fn takeovers(&mut self, peers: &[Box<dyn Peer>]) -> Result<(), Failure> {
        let (kills, ttl) = (self.options.kills, self.options.ttl());
        let mut takeovers = Vec::new();
        for peer in peers {
            let Some(command) = peer.holder_command() else { continue };
            for kill in 0..kills {
                // The time since the last renewal decides, so the kills are spread over a period.
                let age = ttl / 3 * (2 * kill + 1) / (2 * kills);
                let measured = Takeover::prepare(&command).await.measure(takeovers.len(), ttl, age);
                takeovers.push(async { Ok::<_, Failure>((peer.name(), measured.await?)) });
            }
        }
        for (name, time) in try_join_all(takeovers).await? {
            let values = vec![("seconds".into(), time.as_secs_f64()), ("TTL".into(), ttl.as_secs_f64())];
            self.record_sample(Work::Takeover, &name, values);
        }
        Ok(())
    }

    /// Restarts the holders of one peer at a time, because the start of a process needs the CPU.
    async fn restarts(&mut self, peers: &[Box<dyn Peer>]) -> Result<(), Failure> {
        let (kills, ttl, directory) = (self.options.kills, self.options.ttl(), tempfile::tempdir()?);
        for peer in peers {
            let Some(command) = peer.restart_command(&directory.path().join("recovery")) else { continue };
            let ages = (0..kills).map(|kill| ttl / 3 * (2 * kill + 1) / (2 * kills));
            for time in join_all(ages.map(|age| restart(&command, ttl, age))).await {
                let values = vec![("seconds".into(), time.as_secs_f64()), ("TTL".into(), ttl.as_secs_f64())];
                self.record_sample(Work::Restart, &peer.name(), values);
            }
        }
        Ok(())
    }

    async fn held(&mut self, peers: &mut [Box<dyn Peer>]) -> Result<(), Failure> {
        let time = self.options.ttl();
        for &number in &self.options.held {
            for peer in peers.iter_mut() {
                let memory = self.server_pid.map_or(Ok(0), process::server_memory)?;
                let Some(held) = peer.hold(number).await? else { continue };
                // A session watches a queue for some seconds after use.
                sleep(time / 2 + SETTLED_PER_LOCK * u32::try_from(number)?).await;
                self.wait_for_watches(&**peer).await?;
                let memory = self.server_pid.map_or(Ok(0), process::server_memory)?.saturating_sub(memory);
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

    async fn groups(&mut self, peers: &mut [Box<dyn Peer>]) -> Result<(), Failure> {
        /// The time for the requests that follow a join.
        const AFTERMATH: Duration = Duration::from_millis(100);
        let time = self.options.ttl();
        for &members in &self.options.members {
            for peer in peers.iter_mut() {
                if !peer.resize_group(0).await? {
                    continue;
                }
                peer.prepare(members + 1).await?;
                peer.resize_group(members).await?;
                sleep(time / 2).await;
                let (before, bytes) = (self.read(&**peer).await?, process::loopback_bytes()?);
                sleep(time).await;
                let each = time.as_secs_f64() * members as f64;
                let mut values =
                    vec![("kB".into(), (process::loopback_bytes()? - bytes) as f64 / 1e3 / each)];
                values.extend(self.since(&before, &**peer, each).await?);
                self.record_sample(Work::IdleGroup(members), &peer.name(), values);
                for _ in 0..self.options.contentions {
                    let (before, bytes) = (self.read(&**peer).await?, process::loopback_bytes()?);
                    peer.resize_group(members + 1).await?;
                    sleep(AFTERMATH).await;
                    let mut values = vec![("kB".into(), (process::loopback_bytes()? - bytes) as f64 / 1e3)];
                    values.extend(self.since(&before, &**peer, 1.0).await?);
                    self.record_sample(Work::Join(members), &peer.name(), values);
                    peer.resize_group(members).await?;
                    sleep(time / 2).await;
                }
                peer.resize_group(0).await?;
                peer.disconnect().await?;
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
                if contenders > FEW && repetition > MAX_TURNS_OF_MANY {
                    continue;
                }
                let mut turn: Vec<_> = peers.iter_mut().filter(|peer| peer.contends(contenders)).collect();
                // The first turn sets the order of the rows.
                if repetition > 1 {
                    fastrand::shuffle(&mut turn);
                }
                for peer in turn {
                    let name = peer.name();
                    peer.prepare(contenders).await?;
                    let before = self.read(&**peer).await?;
                    let contended = peer.contend(contenders, self.options.time).await?;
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
                    if peer.lingers() {
                        sleep(rest).await;
                    }
                }
            }
        }
        Ok(())
    }

    async fn read(&self, peer: &dyn Peer) -> Result<CounterSnapshot, Failure> {
        Ok(CounterSnapshot {
            counts: self.target.counts(peer).await?,
            server: self.server_pid.map(ServerUsage::read).transpose()?,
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
            server: self.server_pid.map(ServerUsage::read).transpose()?,
            counts: self.target.counts(peer).await?,
        };
        let each = |total: f64| total / number;
        let counted = before.counts.iter().zip(&after.counts);
        let mut values: Vec<(String, f64)> =
            counted.map(|((name, before), (_, after))| ((*name).to_owned(), each(after - before))).collect();
        values
            .push(("client µs".into(), each(after.client.saturating_sub(before.client).as_secs_f64() * 1e6)));
        if let (Some(before), Some(after)) = (&before.server, &after.server) {
            let server = after.since(before);
            values.push(("server µs".into(), each(server.time.as_secs_f64() * 1e6)));
            values.push(("server wake-ups".into(), each(server.wake_ups as f64)));
        }
        Ok(values)
    }

    fn record_sample(&mut self, work: Work, name: &str, values: Vec<(String, f64)>) {
        // Four decimals are enough.
        let values = values.into_iter().map(|(name, value)| (name, (value * 1e4).round() / 1e4)).collect();
        self.samples.push(Sample {
            run: self.run,
            setting: self.setting,
            work,
            who: name.to_owned(),
            values,
        });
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
