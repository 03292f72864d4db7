//! The lock of zookeeper-client, the client crate that leasehold also uses.

use std::time::Duration;

use async_trait::async_trait;
use zookeeper_client::{Acls, CreateMode, LockOptions, LockPrefix};

use super::{Client, Release};
use crate::Failure;

pub(super) async fn connect(endpoint: &str, ttl: Duration) -> Result<zookeeper_client::Client, Failure> {
    Ok(zookeeper_client::Client::connector().with_session_timeout(ttl).connect(endpoint).await?)
}

#[async_trait]
impl Client for zookeeper_client::Client {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let directory = format!("/zookeeper-client/{name}");
        let parents = CreateMode::Container.with_acls(Acls::anyone_all());
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(parents)?;
        let held = Self::lock(self, LockPrefix::new_curator(&directory, "lock-")?, b"", options).await?;
        let client = self.clone();
        let path = held.lock_path().to_owned();
        // The crate releases in a drop, which cannot wait for the reply. Only the path leaks.
        std::mem::forget(held);
        Ok(Box::pin(async move { Ok(client.delete(&path, None).await?) }))
    }
}
