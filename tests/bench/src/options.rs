//! The command line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_testkit::servers::Storage;
use lexopt::prelude::*;

const HELP: &str = "\
leasehold-bench run redis|etcd|zookeeper [--disk] [--repetitions N] [--rounds N] [--locks N,N,…] [--held N,N,…]
                    [--contenders N,N,…] [--contentions N] [--seconds S] [--warm N] [--only PEER]… [--as SUFFIX]
                    [--results DIR | --no-page]
leasehold-bench run all [the same options, except --disk]

Starts a server, measures all peers on it, and prints a page. Writes the page to
results/<service>.md, with its charts and samples. A partial run replaces only its own results.
`run all` measures each service, in memory and on disk.

  --disk             store the server's data on disk instead of in memory
  --repetitions N    uncontended measurements per peer (15); 0 skips them
  --rounds N         acquisitions per uncontended measurement (400)
  --locks N,…        locks acquired at once by tasks of one process (100,10000), or none
  --held N,…         idle locks, held with a session each and with a shared session (500), or none
  --contenders N,…   contenders for one lock (2,8,32,128), or none
  --contentions N    measurements per number of locks or contenders (3)
  --seconds S        duration of a contention (2); 4 times as long with more than 8 contenders;
                     idle locks are held 15 times as long
  --warm N           acquisitions to warm up the JVMs of ZooKeeper and Curator (12000)
  --only PEER        measure only this peer and the floor; may be repeated
  --as SUFFIX        append SUFFIX to the peers' names, for a run of another build
  --results DIR      the output directory
  --no-page          write no files";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Service {
    Redis,
    Etcd,
    ZooKeeper,
}

impl Service {
    const ALL: [Self; 3] = [Self::Redis, Self::Etcd, Self::ZooKeeper];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Service::Redis => "redis",
            Service::Etcd => "etcd",
            Service::ZooKeeper => "zookeeper",
        }
    }
}

pub(crate) struct Options {
    /// Each run gets its own server.
    pub(crate) runs: Vec<(Service, Storage)>,
    pub(crate) repetitions: usize,
    pub(crate) rounds: usize,
    pub(crate) locks: Vec<usize>,
    pub(crate) held: Vec<usize>,
    pub(crate) contenders: Vec<usize>,
    pub(crate) contentions: usize,
    pub(crate) time: Duration,
    pub(crate) warm: usize,
    pub(crate) only: Vec<String>,
    pub(crate) how: Option<String>,
    /// The output directory; `None` with `--no-page`.
    pub(crate) results: Option<PathBuf>,
}

impl Options {
    /// Parses the command line. Returns `None` after printing the help.
    pub(crate) fn read() -> Result<Option<Self>, lexopt::Error> {
        let mut arguments = lexopt::Parser::from_env();
        let mut words = Vec::new();
        let (mut repetitions, mut rounds, mut contenders) = (15, 400, vec![2, 8, 32, 128]);
        let (mut locks, mut held) = (vec![100, 10_000], vec![500]);
        let (mut contentions, mut seconds, mut storage) = (3, 2.0, Storage::Tmpfs);
        let (mut warm, mut only, mut how, mut writes) = (12_000, Vec::new(), None, true);
        let mut results = Path::new(env!("CARGO_MANIFEST_DIR")).join("results");
        while let Some(argument) = arguments.next()? {
            match argument {
                Value(word) => words.push(word.string()?),
                Long("repetitions") => repetitions = arguments.value()?.parse()?,
                Long("rounds") => rounds = arguments.value()?.parse()?,
                Long("locks") => locks = numbers("--locks", &arguments.value()?.string()?)?,
                Long("held") => held = numbers("--held", &arguments.value()?.string()?)?,
                Long("contenders") => contenders = numbers("--contenders", &arguments.value()?.string()?)?,
                Long("contentions") => contentions = arguments.value()?.parse()?,
                Long("seconds") => seconds = arguments.value()?.parse()?,
                Long("warm") => warm = arguments.value()?.parse()?,
                Long("only") => only.push(arguments.value()?.string()?),
                Long("as") => how = Some(arguments.value()?.string()?),
                Long("disk") => storage = Storage::Disk,
                Long("results") => results = PathBuf::from(arguments.value()?),
                Long("no-page") => writes = false,
                Long("help") | Short('h') => {
                    println!("{HELP}");
                    return Ok(None);
                }
                _ => return Err(argument.unexpected()),
            }
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let runs = match words.as_slice() {
            ["run", "all"] => Service::ALL
                .into_iter()
                .flat_map(|service| [(service, Storage::Tmpfs), (service, Storage::Disk)])
                .collect(),
            ["run", name] => {
                let service = Service::ALL.into_iter().find(|service| service.name() == *name);
                vec![(service.ok_or_else(|| format!("unknown service {name:?}"))?, storage)]
            }
            _ => return Err("nothing to do: run redis, etcd, zookeeper or all".into()),
        };
        let numbers = [&locks, &held, &contenders].into_iter().flatten();
        if numbers.chain([&rounds, &contentions]).any(|number| *number == 0) {
            return Err("all numbers except --repetitions must be at least 1".into());
        }
        let time = Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())?;
        let results = writes.then_some(results);
        Ok(Some(Self {
            runs,
            repetitions,
            rounds,
            locks,
            held,
            contenders,
            contentions,
            time,
            warm,
            only,
            how,
            results,
        }))
    }
}

fn numbers(option: &str, list: &str) -> Result<Vec<usize>, String> {
    if list == "none" {
        return Ok(Vec::new());
    }
    let numbers: Result<_, _> = list.split(',').map(str::parse).collect();
    numbers.map_err(|_| format!("{option} takes comma-separated numbers or `none`, not {list:?}"))
}
