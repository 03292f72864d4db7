//! The command line.

use std::num::{NonZeroUsize, ParseIntError};
use std::path::PathBuf;
use std::time::Duration;

use leasehold_fixtures::servers::Storage;

use crate::Failure;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Redis,
    Etcd,
    ZooKeeper,
    Postgres,
}

impl Service {
    const ALL: [Self; 4] = [Self::Redis, Self::Etcd, Self::ZooKeeper, Self::Postgres];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Service::Redis => "redis",
            Service::Etcd => "etcd",
            Service::ZooKeeper => "zookeeper",
            Service::Postgres => "postgres",
        }
    }
}

/// An alias, so that clap parses the whole list as a single value.
type Numbers = Vec<usize>;

/// Starts a server, measures all peers on it, and prints a page. Writes the page to
/// `results/<service>.md`, with its chart and samples. A partial run replaces only its results.
#[derive(clap::Parser)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    #[arg(value_name = "COMMAND", value_parser = ["run"])]
    _command: String,
    /// `all` measures each service, in memory and on disk
    #[arg(value_parser = ["redis", "etcd", "zookeeper", "postgres", "all"])]
    service: String,
    /// Store the server's data on disk instead of in memory
    #[arg(long)]
    disk: bool,
    /// Uncontended measurements per peer; 0 skips them
    #[arg(long, default_value = "15")]
    pub(crate) repetitions: usize,
    /// Acquisitions per uncontended measurement
    #[arg(long, default_value = "400", value_parser = positive)]
    pub(crate) rounds: usize,
    /// Locks acquired at once by tasks of one process, or `none`
    #[arg(long, default_value = "100,10000", value_parser = numbers)]
    pub(crate) locks: Numbers,
    /// Idle locks, held with a session each and with shared sessions, or `none`
    #[arg(long, default_value = "500", value_parser = numbers)]
    pub(crate) held: Numbers,
    /// Contenders for one lock, or `none`
    #[arg(long, default_value = "2,8,32,128", value_parser = numbers)]
    pub(crate) contenders: Numbers,
    /// Measurements per number of locks or contenders
    #[arg(long, default_value = "3", value_parser = positive)]
    pub(crate) contentions: usize,
    /// Duration of a contention; 4 times as long with more than 8 contenders; idle locks are held
    /// 15 times as long
    #[arg(long = "seconds", default_value = "2", value_parser = seconds)]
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
}

impl Options {
    /// Returns the selected runs. Each run gets its own server.
    pub(crate) fn runs(&self) -> Vec<(Service, Storage)> {
        match Service::ALL.into_iter().find(|service| service.name() == self.service) {
            Some(service) => vec![(service, if self.disk { Storage::Disk } else { Storage::Tmpfs })],
            None => {
                Service::ALL.map(|service| [(service, Storage::Tmpfs), (service, Storage::Disk)]).concat()
            }
        }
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
