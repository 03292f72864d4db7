//! The peers on a file.

use std::time::Duration;

use async_trait::async_trait;
use tempfile::TempDir;

use super::{Counters, Counts, Setup, Started};
use crate::Failure;
use crate::options::{Options, Setting};
use crate::peers::{Library, Native};

pub(super) fn start(options: &Options) -> Result<Started, Failure> {
    // The usual temporary directory may be in memory.
    let directory =
        tempfile::tempdir_in(std::env::var_os("LEASEHOLD_DISK_DIR").unwrap_or("/var/tmp".into()))?;
    let path = directory.path().display().to_string();

    let ttl = options.ttl();
    let peers = vec![
        Native::boxed(Library::Leasehold, &format!("sqlite://{path}/locks.db"), ttl),
        Native::boxed(Library::FileLock, &path, ttl),
        Native::boxed(Library::SqliteBaseline, &path, ttl),
    ];

    let setup = Setup {
        counters: Box::new(directory),
        setting: Setting::File,
        pids: Vec::new(),
        facts: vec![("SQLite", rusqlite::version().to_owned())],
        round_trip: Duration::ZERO,
        locks_per_session: usize::MAX,
        endpoint: path,
        _relay: None,
    };
    Ok((setup, peers))
}

/// No server counts anything.
#[async_trait(?Send)]
impl Counters for TempDir {
    async fn read(&self, _peer: &str) -> Result<Counts, Failure> {
        Ok(Vec::new())
    }
}
