//! The command line.

use leasehold_examples::url_from_environment;
use lexopt::prelude::*;

use crate::worker::Job;

/// The role of this process.
pub(crate) enum Role {
    /// Starts and checks workers on each of these services.
    Supervisor(Vec<String>),
    /// Acts as a worker.
    Worker(Job),
}

impl Role {
    /// Reads the command line.
    pub(crate) fn read() -> Result<Self, lexopt::Error> {
        let (mut urls, mut election) = (Vec::new(), None);
        let mut arguments = lexopt::Parser::from_env();
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("url") => urls.push(arguments.value()?.string()?),
                // Internal: see `Job::arguments`.
                Long("worker") => election = Some(arguments.value()?.string()?),
                _ => return Err(argument.unexpected()),
            }
        }
        if let Some(election) = election {
            let url = urls.pop().ok_or("--worker requires --url")?;
            return Ok(Self::Worker(Job { url, election }));
        }
        if urls.is_empty() {
            urls.extend(["etcd", "zookeeper", "redis"].into_iter().filter_map(url_from_environment));
        }
        if urls.is_empty() {
            urls.push("memory://rolling_job".into());
        }
        Ok(Self::Supervisor(urls))
    }
}
