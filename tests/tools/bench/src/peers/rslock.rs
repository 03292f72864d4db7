//! The rslock crate: RedLock, here with a single server and the default retry delay.

use std::time::Duration;

use async_trait::async_trait;
use rslock::LockManager;

use super::{Client, Release};
use crate::Failure;

pub(super) struct Rslock {
    manager: LockManager,
    ttl: Duration,
}

/// Returns a client that connects at its first acquisition.
pub(super) fn connect(url: &str, ttl: Duration) -> Rslock {
    Rslock { manager: LockManager::new(vec![url]), ttl }
}

#[async_trait]
impl Client for Rslock {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let guard = self.manager.acquire(format!("rslock: {name}").as_bytes(), self.ttl).await?;
        Ok(Box::pin(async {
            guard.release().await;
            Ok(())
        }))
    }
}
