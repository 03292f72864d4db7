//! The servers, with the peers and the counters of each service.

mod etcd;
mod kubernetes;
pub(crate) mod postgres;
mod redis;
mod sqlite;
mod zookeeper;

use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::{self, Cluster, Server, ServerOptions};

use crate::Failure;
use crate::machine::Facts;
use crate::options::{Options, Service, Setting};
use crate::peers::Peer;
use crate::relay::Relay;

/// The counter of requests that open or cancel a watch. Only etcd has this counter.
pub(crate) const WATCHES_OPENED: &str = "watches opened";

/// The name of the fact with the server's name and version.
pub(crate) const SERVER: &str = "server";

/// The name of the fact with the measured round trip.
pub(crate) const ROUND_TRIP: &str = "round trip";

/// Named monotonic counters.
pub(crate) type Counts = Vec<(&'static str, f64)>;

type Started = (Setup, Vec<Box<dyn Peer>>);

/// The counters of the servers. Dropping the value stops the servers.
#[async_trait(?Send)]
pub(crate) trait Counters {
    /// Returns the counters that apply to the named peer.
    async fn read(&self, peer: &str) -> Result<Counts, Failure>;
}

/// The running servers of a run.
pub(crate) struct Setup {
    pub(crate) counters: Box<dyn Counters>,
    pub(crate) setting: Setting,
    pub(crate) pids: Vec<u32>,
    pub(crate) facts: Facts,
    /// The measured round trip of the relay. Zero without a relay.
    pub(crate) round_trip: Duration,
    /// The most idle locks that a session can watch.
    pub(crate) locks_per_session: usize,
    /// The `host:port` for the peers: the relay, or on loopback the server.
    endpoint: String,
    _relay: Option<Relay>,
}

impl Setup {
    /// Starts the servers and the peers.
    pub(crate) async fn start(options: &Options) -> Result<Started, Failure> {
        match options.service {
            Service::Etcd => etcd::start(options).await,
            Service::ZooKeeper => zookeeper::start(options).await,
            _ if options.setting == Setting::Cluster => Err("only etcd and zookeeper have a cluster".into()),
            _ if options.setting == Setting::Packets => {
                Err("only etcd and zookeeper have delayed packets".into())
            }
            Service::Postgres => postgres::start(options).await,
            Service::Redis => redis::start(options).await,
            Service::Sqlite => sqlite::start(options),
            Service::Kubernetes => kubernetes::start(options).await,
        }
    }

    /// Puts a relay in front of the `endpoint`, except on loopback.
    async fn new(
        options: &Options,
        endpoint: String,
        pids: impl IntoIterator<Item = Option<u32>>,
        mut facts: Facts,
        counters: impl Counters + 'static,
    ) -> Result<Self, Failure> {
        let setting = options.setting;
        let relay = match setting {
            Setting::Loopback => None,
            _ => Some(Relay::start(&endpoint, options.packet_round_trip()).await?),
        };
        let round_trip = relay.as_ref().map(|relay| relay.round_trip);
        facts.extend(round_trip.map(|time| (ROUND_TRIP, format!("{} µs", time.as_micros()))));

        Ok(Self {
            counters: Box::new(counters),
            setting,
            pids: pids.into_iter().collect::<Option<_>>().ok_or("a server has ended")?,
            facts,
            round_trip: round_trip.unwrap_or_default(),
            locks_per_session: usize::MAX,
            endpoint: relay.as_ref().map_or(endpoint, |relay| relay.endpoint.clone()),
            _relay: relay,
        })
    }
}

/// A single server, or a cluster with the index of a follower.
///
/// Every client gets the same follower as its only endpoint, because clients differ in how they
/// choose among endpoints, and one that picks the leader saves a hop.
enum Members<S> {
    One(Box<Server<S>>),
    Three(Cluster<S>, usize),
}

impl<S: servers::Service> Members<S> {
    async fn start(setting: Setting, options: ServerOptions) -> Result<Self, Failure> {
        if setting != Setting::Cluster {
            return Ok(Self::One(Server::try_start(options).await?.into()));
        }
        let cluster = Cluster::start(options).await;
        let follower = usize::from(cluster.leader().await == 0);
        Ok(Self::Three(cluster, follower))
    }

    /// Returns the server that the clients connect to.
    fn entry(&self) -> &Server<S> {
        match self {
            Self::One(server) => server,
            Self::Three(cluster, follower) => cluster.node(*follower),
        }
    }

    fn pids(&self) -> Vec<Option<u32>> {
        match self {
            Self::One(server) => vec![server.pid()],
            Self::Three(cluster, _) => cluster.nodes().iter().map(Server::pid).collect(),
        }
    }

    /// Fails if an election has made the clients' follower the leader.
    fn check_role(&self, is_leader: bool) -> Result<(), Failure> {
        if is_leader && matches!(self, Self::Three(..)) {
            return Err("the clients' follower has become the leader; repeat the run".into());
        }
        Ok(())
    }
}
