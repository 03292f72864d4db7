//! The command line.

use std::net::SocketAddr;
use std::num::{NonZeroUsize, ParseIntError};
use std::path::PathBuf;
use std::time::Duration;

use leasehold_fixtures::servers::{ServerOptions, Storage};
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::takeover::Holder;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Redis,
    Etcd,
    ZooKeeper,
    Postgres,
    Sqlite,
    Kubernetes,
}

impl Service {
    /// Without Kubernetes, which needs other options and further programs.
    pub(crate) const ALL: [Self; 5] =
        [Self::Redis, Self::Etcd, Self::ZooKeeper, Self::Postgres, Self::Sqlite];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Service::Redis => "redis",
            Service::Etcd => "etcd",
            Service::ZooKeeper => "zookeeper",
            Service::Postgres => "postgres",
            Service::Sqlite => "sqlite",
            Service::Kubernetes => "kubernetes",
        }
    }
}

/// The conditions of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Setting {
    /// As in production, where round trips and commits decide.
    Network,
    /// Shows the cost in CPU time.
    Loopback,
    /// The only setting of SQLite.
    File,
}

impl Setting {
    pub(crate) const ALL: [Self; 3] = [Self::Network, Self::Loopback, Self::File];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Setting::Network => "Round trip of 1 ms, data on disk",
            Setting::Loopback => "Loopback, data in memory",
            Setting::File => "A file on disk, without a server",
        }
    }

    pub(crate) fn server_options(self) -> ServerOptions {
        ServerOptions::default().storage(if self == Setting::Network {
            Storage::Disk
        } else {
            Storage::Tmpfs
        })
    }
}

#[derive(clap::Parser)]
pub(crate) enum Command {
    Run(Box<Options>),
    #[command(hide = true)]
    Relay {
        server: SocketAddr,
    },
    #[command(hide = true)]
    Hold {
        holder: Holder,
        address: String,
    },
}

/// An alias, so that clap parses the whole list as a single value.
type Numbers = Vec<usize>;

/// Starts a server, measures all peers on it, and prints a page. Writes the page to
/// `results/<service>.md`, with its chart and samples. A partial run replaces only its results.
#[derive(clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// The service to measure; `all` leaves Kubernetes out
    #[arg(value_parser = ["redis", "etcd", "zookeeper", "postgres", "sqlite", "kubernetes", "all"])]
    service: String,
    /// Measure on loopback with data in memory, instead of a round trip of 1 ms and data on disk
    #[arg(long)]
    loopback: bool,
    /// Uncontended measurements per peer; 0 skips them
    #[arg(long, default_value = "15")]
    pub(crate) repetitions: usize,
    /// Acquisitions per uncontended measurement
    #[arg(long, default_value = "100", value_parser = positive)]
    pub(crate) rounds: usize,
    /// Locks acquired at once by tasks of one process, or `none`
    #[arg(long, default_value = "1000", value_parser = numbers)]
    pub(crate) locks: Numbers,
    /// Idle locks, held with a session each and with shared sessions, or `none`
    #[arg(long, default_value = "none", value_parser = numbers)]
    pub(crate) held: Numbers,
    /// Members that watch their group, each with its own session, or `none`
    #[arg(long, default_value = "none", value_parser = numbers)]
    pub(crate) members: Numbers,
    /// Contenders for one lock, or `none`
    #[arg(long, default_value = "2,8,32,128", value_parser = numbers)]
    pub(crate) contenders: Numbers,
    /// Measurements per number of locks or contenders; at most 2 for over 32 contenders
    #[arg(long, default_value = "5", value_parser = positive)]
    pub(crate) contentions: usize,
    /// Killed holders per peer; 0 skips them
    #[arg(long, default_value = "5")]
    pub(crate) kills: u32,
    /// The TTL of the killed holders, and the duration of the idle holds, in seconds
    #[arg(long, default_value = "15", value_parser = clap::value_parser!(u64).range(2..=30))]
    ttl: u64,
    /// Duration of a contention
    #[arg(long = "seconds", default_value = "1.5", value_parser = seconds)]
    pub(crate) time: Duration,
    /// Acquisitions to warm up the JVMs of ZooKeeper and Curator
    #[arg(long, default_value = "12000")]
    pub(crate) warm: usize,
    /// Measure only this peer and the floor; may be repeated
    #[arg(long, value_name = "PEER")]
    pub(crate) only: Vec<String>,
    /// The output directory
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/results"))]
    pub(crate) results: PathBuf,
    /// Write the summary of all services into this Markdown file, and draw its chart
    #[arg(long, value_name = "FILE")]
    pub(crate) summary: Option<PathBuf>,
}

impl Options {
    pub(crate) fn services(&self) -> impl Iterator<Item = Service> {
        let is_in_all = |service| self.service == "all" && !(self.loopback && service == Service::Sqlite);
        let chosen = Service::ALL
            .into_iter()
            .filter(move |service| self.service == service.name() || is_in_all(*service));
        chosen.chain((self.service == "kubernetes").then_some(Service::Kubernetes))
    }

    pub(crate) fn setting(&self, service: Service) -> Setting {
        match service {
            Service::Sqlite => Setting::File,
            _ if self.loopback => Setting::Loopback,
            _ => Setting::Network,
        }
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl)
    }

    pub(crate) fn samples_file(&self, service: Service) -> PathBuf {
        self.results.join(format!("{}.jsonl", service.name()))
    }
}

fn positive(text: &str) -> Result<usize, ParseIntError> {
    text.parse().map(NonZeroUsize::get)
}

fn numbers(list: &str) -> Result<Numbers, ParseIntError> {
    if list == "none" { Ok(Vec::new()) } else { list.split(',').map(positive).collect() }
}

fn seconds(text: &str) -> Result<Duration, Failure> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}
