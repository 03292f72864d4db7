//! Helpers for the examples.

pub mod child_process;
pub mod lines;
pub mod node_thread;

use std::time::{SystemTime, UNIX_EPOCH};

use lexopt::prelude::*;

/// Returns the variable `LEASEHOLD_<SERVICE>_URL`, which `ci/with-servers.sh` sets for `etcd`,
/// `zookeeper` and `redis`.
pub fn url_from_environment(service: &str) -> Option<String> {
    std::env::var(format!("LEASEHOLD_{}_URL", service.to_uppercase())).ok()
}

/// Returns the value of `--url`, or `memory://` by default.
///
/// # Errors
/// Fails on an unknown or incomplete argument.
pub fn url_argument() -> Result<String, lexopt::Error> {
    let mut url = "memory://".to_owned();
    let mut arguments = lexopt::Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            Long("url") => url = arguments.value()?.string()?,
            _ => return Err(argument.unexpected()),
        }
    }
    Ok(url)
}

/// Returns a unique name, for data that stays in the service after a run.
pub fn fresh_name(what: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{what} {}-{}", now.as_millis(), std::process::id())
}
