//! A bare `flock`, which has no order, no token and no TTL.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;

use super::Peer;
use crate::Failure;
use crate::measure::{ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};

pub(crate) struct FileLock {
    directory: PathBuf,
}

impl FileLock {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    pub(crate) fn acquire(directory: &str, name: &str) -> Result<Hold, Failure> {
        let file = File::create(Path::new(directory).join(name))?;
        file.lock()?;
        Ok(Box::new((file, true)))
    }

    /// Releases the lock of [`Self::acquire`], or acquires the lock again.
    pub(crate) fn again(hold: &mut Hold) -> Result<(), Failure> {
        let (file, is_held) = hold.downcast_mut::<(File, bool)>().ok_or("a foreign hold")?;
        *is_held = !*is_held;
        Ok(if *is_held { file.lock() } else { file.unlock() }?)
    }
}

#[async_trait]
impl Peer for FileLock {
    fn name(&self) -> String {
        "a file lock".into()
    }

    fn contends(&self, _contenders: usize) -> bool {
        false
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        Some(Holder::FileLock.command(&self.directory.to_string_lossy()))
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let file = File::create(self.directory.join("alone"))?;
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            file.lock()?;
            file.unlock()?;
        }
        started.cost()
    }

    async fn contend(&mut self, _contenders: usize, _time: Duration) -> Result<ContentionResult, Failure> {
        Err("a file lock would block the benchmark's thread".into())
    }
}
