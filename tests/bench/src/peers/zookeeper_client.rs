//! The lock of zookeeper-client, the client crate that leasehold also uses.

use std::time::Duration;

use async_trait::async_trait;
use zookeeper_client::{Acls, Client, CreateMode, LockOptions, LockPrefix};

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};

/// The way a contender releases the lock.
#[derive(Clone, Copy)]
pub(crate) enum Release {
    /// The crate's own way: dropping the lock sends the deletion, and ignores the reply.
    Dropped,
    /// The contender waits for the reply to the deletion, like leasehold's `release`.
    Awaited,
}

pub(crate) struct ZooKeeperClient {
    endpoint: String,
    release: Release,
    nodes: Vec<Node>,
}

impl ZooKeeperClient {
    pub(crate) async fn connect(endpoint: &str, release: Release) -> Result<Self, Failure> {
        Ok(Self {
            endpoint: endpoint.to_owned(),
            release,
            nodes: vec![Node::connect(endpoint, release).await?],
        })
    }
}

#[async_trait]
impl Peer for ZooKeeperClient {
    fn name(&self) -> String {
        match self.release {
            Release::Dropped => "zookeeper-client".to_owned(),
            Release::Awaited => "zookeeper-client, release awaited".to_owned(),
        }
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let alone = self.nodes[0].on("/zookeeper-client/alone".to_owned());
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            alone.lock_and_release(|| {}).await?;
        }
        // A drop sends the release without a confirmation, so wait for a later request.
        alone.client.check_stat("/").await?;
        started.cost()
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        while self.nodes.len() < contenders {
            self.nodes.push(Node::connect(&self.endpoint, self.release).await?);
        }
        Ok(())
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let nodes = self.nodes.iter().take(contenders);
        let nodes = nodes.map(|node| node.on(format!("/zookeeper-client/of-{contenders}"))).collect();
        measure::contend(nodes, time).await
    }
}

struct Node {
    client: Client,
    release: Release,
    directory: String,
}

impl Node {
    async fn connect(endpoint: &str, release: Release) -> Result<Self, Failure> {
        Ok(Self { client: Client::connect(endpoint).await?, release, directory: String::new() })
    }

    fn on(&self, directory: String) -> Self {
        Self { client: self.client.clone(), release: self.release, directory }
    }
}

impl Contender for Node {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let prefix = LockPrefix::new_curator(&self.directory, "lock-")?;
        let parents = CreateMode::Container.with_acls(Acls::anyone_all());
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(parents)?;
        let held = self.client.lock(prefix, b"", options).await?;
        inside();
        match self.release {
            Release::Dropped => drop(held),
            Release::Awaited => {
                self.client.delete(held.lock_path(), None).await?;
                // A drop would send a second deletion. Only the path leaks.
                std::mem::forget(held);
            }
        }
        Ok(())
    }
}
