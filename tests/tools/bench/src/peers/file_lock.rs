//! A bare `flock`, which has no order, no token and no TTL.

use std::fs::File;
use std::path::PathBuf;

use async_trait::async_trait;

use super::{Client, Release};
use crate::Failure;

pub(super) struct FileLock(PathBuf);

pub(super) fn connect(directory: &str) -> FileLock {
    FileLock(directory.into())
}

#[async_trait]
impl Client for FileLock {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let file = File::options().create(true).append(true).open(self.0.join(name))?;
        file.lock()?;
        Ok(Box::pin(async move { Ok(file.unlock()?) }))
    }
}
