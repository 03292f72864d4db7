//! etcd's built-in lock, called through the etcd-client crate.

use std::time::Duration;

use async_trait::async_trait;
use etcd_client::LockOptions;
use tokio::task::JoinHandle;

use super::{Client, Release};
use crate::Failure;

pub(super) struct EtcdLock {
    client: etcd_client::Client,
    lease: i64,
    renewals: JoinHandle<()>,
}

pub(super) async fn connect(endpoint: &str, ttl: Duration) -> Result<EtcdLock, Failure> {
    let mut client = etcd_client::Client::connect([endpoint], None).await?;
    let lease = client.lease_grant(ttl.as_secs().try_into()?, None).await?.id();
    let (mut requests, mut replies) = client.lease_keep_alive(lease).await?;
    let renewals = tokio::spawn(async move {
        while requests.keep_alive().await.is_ok() && replies.message().await.is_ok() {
            // The same period that the Go client uses.
            tokio::time::sleep(ttl / 3).await;
        }
    });
    Ok(EtcdLock { client, lease, renewals })
}

#[async_trait]
impl Client for EtcdLock {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let mut client = self.client.lock_client();
        let options = LockOptions::new().with_lease(self.lease);
        let held = client.lock(format!("lock call: {name}"), Some(options)).await?;
        Ok(Box::pin(async move { Ok(client.unlock(held.key()).await.map(drop)?) }))
    }

    async fn close(&self) -> Result<(), Failure> {
        self.renewals.abort();
        Ok(self.client.lease_client().revoke(self.lease).await.map(drop)?)
    }
}
