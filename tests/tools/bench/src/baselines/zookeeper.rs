//! A creation and a listing, sent together on a bare socket, and a deletion.

use std::sync::Arc;

use async_trait::async_trait;
use leasehold_fixtures::zookeeper_wire::RawClient;
use tokio::sync::Mutex;

use super::VALUE;
use crate::Failure;
use crate::peers::{Client, Release};

pub(crate) struct ZooKeeperBaseline(Arc<Mutex<RawClient>>);

pub(crate) async fn connect(endpoint: &str) -> Result<ZooKeeperBaseline, Failure> {
    let mut connection = RawClient::connect(endpoint).await?;
    connection.create("/floor", b"").await?;
    Ok(ZooKeeperBaseline(Arc::new(connection.into())))
}

#[async_trait]
impl Client for ZooKeeperBaseline {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let mut connection = self.0.clone().lock_owned().await;
        connection.push_create_sequential(&format!("/floor/{name}-"), VALUE);
        connection.push_children("/floor");
        connection.send().await?;
        let path = connection.expect_created().await?;
        connection.expect_success().await?;
        Ok(Box::pin(async move {
            connection.push_delete(&path);
            connection.send().await?;
            Ok(connection.expect_success().await.map(drop)?)
        }))
    }
}
