//! leasehold's `SingleKeyLock` on Redis. Like rslock, it has neither a queue nor a fencing token.

use std::time::Duration;

use async_trait::async_trait;
use leasehold::redis::SingleKeyClient;

use super::{Client, Release};
use crate::Failure;

pub(super) async fn connect(url: &str, ttl: Duration) -> Result<SingleKeyClient, Failure> {
    Ok(SingleKeyClient::from_url(url)?.ttl(ttl).connect().await?)
}

#[async_trait]
impl Client for SingleKeyClient {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let guard = SingleKeyClient::lock(self, format!("single key: {name}")).lock().await?;
        Ok(Box::pin(async { Ok(guard.release().await?) }))
    }
}
