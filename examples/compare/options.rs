//! Command-line parsing.

use std::error::Error;

pub(crate) const HELP: &str = "\
compare [--etcd URL] [--zookeeper URL] [--redis URL] [--postgres URL] [--sqlite URL]
        [--workers N] [--rounds N]

Measures the in-memory backend and every service specified by an option or by LEASEHOLD_ETCD_URL,
LEASEHOLD_ZOOKEEPER_URL, LEASEHOLD_REDIS_URL, LEASEHOLD_POSTGRES_URL and LEASEHOLD_SQLITE_URL
(ci/with-servers.sh sets them).

  --workers N   number of contending nodes (default 8)
  --rounds N    total rounds of each measurement (default 2000)";

/// Which services to measure, and with how many workers and rounds.
pub(crate) struct Options {
    pub(crate) services: Vec<(&'static str, String)>,
    pub(crate) workers: usize,
    pub(crate) rounds: usize,
}

/// The action that the command line asks for.
pub(crate) enum Request {
    /// Measure the services.
    Measure(Options),
    /// Only print the help.
    Help,
}

impl Request {
    /// Parses the command line.
    pub(crate) fn read() -> Result<Self, Box<dyn Error>> {
        let default_url = |service: &str| std::env::var(format!("LEASEHOLD_{service}_URL")).ok();
        let mut etcd = default_url("ETCD");
        let mut zookeeper = default_url("ZOOKEEPER");
        let mut redis = default_url("REDIS");
        let mut postgres = default_url("POSTGRES");
        let mut sqlite = default_url("SQLITE");
        let mut workers = 8;
        let mut rounds = 2000;

        let mut arguments = std::env::args().skip(1);
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
            match argument.as_str() {
                "--etcd" => etcd = Some(value()?),
                "--zookeeper" => zookeeper = Some(value()?),
                "--redis" => redis = Some(value()?),
                "--postgres" => postgres = Some(value()?),
                "--sqlite" => sqlite = Some(value()?),
                "--workers" => workers = value()?.parse()?,
                "--rounds" => rounds = value()?.parse()?,
                "--help" | "-h" => return Ok(Self::Help),
                _ => return Err(format!("unknown option {argument}; see --help").into()),
            }
        }

        if workers == 0 || rounds == 0 {
            return Err("--workers and --rounds must be at least 1".into());
        }

        let memory = Some("memory://compare".to_owned());
        let services = [
            ("memory", memory),
            ("sqlite", sqlite),
            ("etcd", etcd),
            ("zookeeper", zookeeper),
            ("redis", redis),
            ("postgres", postgres),
        ];
        let services = services.into_iter().filter_map(|(name, url)| url.map(|url| (name, url))).collect();
        Ok(Self::Measure(Options { services, workers, rounds }))
    }
}
