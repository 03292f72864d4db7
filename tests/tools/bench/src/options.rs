//! The command line.

use std::net::SocketAddr;
use std::num::{NonZeroUsize, ParseIntError};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, ValueEnum};
use leasehold_fixtures::servers::{ServerOptions, Storage};
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::contest::Contest;
use crate::peers::Library;

pub(crate) const RESULTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/results");

#[derive(clap::Parser)]
pub(crate) enum Command {
    Run(Box<Options>),
    /// Generates all pages and charts from the stored results, without measuring anything
    Summarize {
        /// The directory with the results of all runs
        #[arg(long, default_value = RESULTS)]
        results: PathBuf,
    },
    #[command(hide = true)]
    Relay {
        server: SocketAddr,
        /// Delay packets instead of bytes, for a round trip of this many milliseconds
        #[arg(long)]
        packets: Option<u64>,
    },
    #[command(hide = true)]
    Hold {
        library: Library,
        address: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "lower")]
pub(crate) enum Service {
    Etcd,
    ZooKeeper,
    Postgres,
    Redis,
    Sqlite,
    Kubernetes,
}

/// The conditions of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Setting {
    /// A round trip of 1 ms, and data on disk
    Network,
    /// The same with three members; only for etcd and ZooKeeper
    Cluster,
    /// Delayed IP packets, and data on disk; only for etcd and ZooKeeper, and needs root
    Packets,
    /// No delay, and data in memory
    Loopback,
    #[value(skip)]
    File,
}

impl Setting {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Setting::Network => "One server, round trip of 1 ms, data on disk",
            Setting::Cluster => "Three members, round trip of 1 ms to a follower, data on disk",
            Setting::Packets => "One server, delayed packets, data on disk",
            Setting::Loopback => "One server on loopback, data in memory",
            Setting::File => "A file on disk, without a server",
        }
    }

    pub(crate) fn server_options(self) -> ServerOptions {
        ServerOptions::default().storage(if self == Setting::Loopback {
            Storage::Tmpfs
        } else {
            Storage::Disk
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Measurement {
    /// A single client acquires and releases a mutex
    Free,
    /// The same with a new name for each acquisition
    NewNames,
    /// Clients contend for a mutex
    Contention,
    /// Eight clients contend for a semaphore, a read/write lock and a leadership
    Recipes,
    /// Many tasks contend for a semaphore with many permits
    Permits,
    /// Two processes pass a lock back and forth
    Handoff,
    /// A holder is killed, with and without a restart
    Takeover,
    /// The tasks of a process acquire many locks
    AtOnce,
    /// The same with 10% new names, and with only new names
    AtOnceNew,
    /// The members of a group watch each other
    Group,
    /// Idle sessions hold a lock each
    Sessions,
    /// A process holds many idle locks
    Held,
}

/// An alias, so that clap parses the whole list as a single value.
type Numbers = Vec<usize>;

/// Starts a server, measures all peers on it, and prints a page. Writes the page to
/// `results/<service>.md`, and stores the results next to it. A partial run replaces only what it
/// has measured.
#[derive(clap::Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    pub(crate) service: Service,
    /// The conditions; SQLite ignores them
    #[arg(long, default_value = "network")]
    pub(crate) setting: Setting,
    /// The round trip of the setting `packets`, in milliseconds
    #[arg(long, default_value = "20", value_parser = clap::value_parser!(u64).range(1..=500))]
    round_trip: u64,
    /// The measurements, in the order of their execution
    #[arg(long, action = ArgAction::Set, value_delimiter = ',', default_value = "free,contention,takeover,at-once")]
    pub(crate) measure: Vec<Measurement>,
    /// Measure only this peer; may be repeated
    #[arg(long, value_name = "PEER")]
    pub(crate) only: Vec<String>,
    /// Turns per peer; four times as many for uncontended locks, at most 2 for over 8 clients
    #[arg(long, default_value = "5", value_parser = positive)]
    pub(crate) turns: usize,
    /// Acquisitions per turn of `free`, `new-names` and `handoff`
    #[arg(long, default_value = "100", value_parser = positive)]
    pub(crate) rounds: usize,
    /// Clients of `contention`
    #[arg(long, default_value = "2,8,32,128", value_parser = numbers)]
    pub(crate) contenders: Numbers,
    /// Milliseconds under a contended lock
    #[arg(long, action = ArgAction::Set, value_delimiter = ',', default_value = "0,5")]
    pub(crate) work: Vec<u64>,
    /// Permits of `permits`
    #[arg(long, default_value = "100", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) permits: u32,
    /// Tasks of `permits`, in all clients together
    #[arg(long, default_value = "256", value_parser = positive)]
    pub(crate) tasks: usize,
    /// Clients of `permits`
    #[arg(long, default_value = "8", value_parser = positive)]
    pub(crate) clients: usize,
    /// The mean hold of `permits`, in round trips; without a relay, in milliseconds
    #[arg(long, default_value = "20")]
    hold: u64,
    /// The measured part of a contention
    #[arg(long = "seconds", default_value = "1.5", value_parser = seconds)]
    pub(crate) time: Duration,
    /// Locks of `at-once` and `at-once-new`
    #[arg(long, default_value = "1000", value_parser = numbers)]
    pub(crate) locks: Numbers,
    /// Members of `group`
    #[arg(long, default_value = "100", value_parser = numbers)]
    pub(crate) members: Numbers,
    /// Sessions of `sessions`
    #[arg(long, default_value = "500", value_parser = numbers)]
    pub(crate) sessions: Numbers,
    /// Locks of `held`
    #[arg(long, default_value = "10000", value_parser = numbers)]
    pub(crate) held: Numbers,
    /// The TTL of all peers, and the duration of an idle measurement, in seconds. Only free and
    /// contended locks support more than 30
    #[arg(long, default_value = "15", value_parser = clap::value_parser!(u64).range(2..=900))]
    ttl: u64,
    /// Acquisitions to warm up the JVMs of ZooKeeper and Curator; the setting `packets` has none
    #[arg(long, default_value = "12000")]
    pub(crate) warm: usize,
    /// The output directory
    #[arg(long, default_value = RESULTS)]
    pub(crate) results: PathBuf,
}

impl Options {
    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl)
    }

    /// Returns the round trip in milliseconds, if the setting delays packets.
    pub(crate) fn packet_round_trip(&self) -> Option<u64> {
        (self.setting == Setting::Packets).then_some(self.round_trip)
    }

    /// Returns the scenario of the measurement `permits`.
    pub(crate) fn semaphore(&self) -> Contest {
        let work_ms = self.hold * self.packet_round_trip().unwrap_or(1);
        Contest::semaphore(self.permits, work_ms, self.tasks, self.clients)
    }
}

/// Returns the spelling of a value on the command line.
pub(crate) fn name(value: impl ValueEnum) -> String {
    value.to_possible_value().expect("the value is not skipped").get_name().to_owned()
}

fn positive(text: &str) -> Result<usize, ParseIntError> {
    text.parse().map(NonZeroUsize::get)
}

fn numbers(list: &str) -> Result<Numbers, ParseIntError> {
    list.split(',').map(positive).collect()
}

fn seconds(text: &str) -> Result<Duration, Failure> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    /// `all.sh` appends its caller's options to those of a part.
    #[test]
    fn later_list_replaces_an_earlier_one() {
        let line = "bench run etcd --measure free,held --work 0,5 --measure group,at-once --work 7";
        let Command::Run(options) = Command::parse_from(line.split(' ')) else { panic!("not a run") };
        assert_eq!(options.measure, [Measurement::Group, Measurement::AtOnce]);
        assert_eq!(options.work, [7]);
    }
}
