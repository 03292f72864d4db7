//! The command line.

use std::time::Duration;

use leasehold_examples::url_from_environment;
use lexopt::prelude::*;

use crate::worker::Job;

const HELP: &str = "\
paused_holder [--url URL]... [--ttl SECONDS]

Pauses the holder of a lock beyond its TTL and shows the effect of its late write
on a fenced and an unfenced store.

  --url URL       the service (default: memory://, LEASEHOLD_ETCD_URL,
                  LEASEHOLD_ZOOKEEPER_URL and LEASEHOLD_REDIS_URL, which
                  ci/with-servers.sh sets)
  --ttl SECONDS   the TTL of both holders (default 3)";

/// The role of this process.
pub(crate) enum Role {
    /// Pauses a holder and checks the outcome.
    Supervisor(Options),
    /// Acts as a holder.
    Worker(Job),
}

/// The supervisor's options.
pub(crate) struct Options {
    pub(crate) urls: Vec<String>,
    pub(crate) ttl: Duration,
}

impl Options {
    /// Parses the command line. Returns `None` after printing the help.
    pub(crate) fn read() -> Result<Option<Role>, lexopt::Error> {
        let (mut urls, mut ttl, mut worker) = (Vec::new(), 3, None);
        let mut arguments = lexopt::Parser::from_env();
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("url") => urls.push(arguments.value()?.string()?),
                Long("ttl") => ttl = arguments.value()?.parse()?,
                // Internal: the supervisor starts holders with this option.
                Long("worker") => {
                    let (lock, rounds) = (arguments.value()?.string()?, arguments.value()?.parse()?);
                    worker = Some((lock, rounds, arguments.value()?.parse()?));
                }
                Long("help") | Short('h') => {
                    println!("{HELP}");
                    return Ok(None);
                }
                _ => return Err(argument.unexpected()),
            }
        }
        if ttl == 0 {
            return Err("--ttl must be at least 1".into());
        }
        let ttl = Duration::from_secs(ttl);
        if let Some((lock, rounds, pauses)) = worker {
            let url = urls.pop().ok_or("--worker requires --url")?;
            return Ok(Some(Role::Worker(Job { url, ttl, lock, rounds, pauses })));
        }
        if urls.is_empty() {
            urls.push("memory://paused_holder".into());
            urls.extend(["etcd", "zookeeper", "redis"].into_iter().filter_map(url_from_environment));
        }
        Ok(Some(Role::Supervisor(Options { urls, ttl })))
    }
}
