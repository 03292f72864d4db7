//! The lock of zookeeper-client, the client crate that leasehold also uses.

use std::time::Duration;

use async_trait::async_trait;
use zookeeper_client::{Acls, Client, CreateMode, LockClient, LockOptions, LockPrefix};

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};

/// The way a contender releases the lock.
#[derive(Clone, Copy, PartialEq, Eq)]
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

    /// Acquires a lock in a new session.
    pub(crate) async fn acquire(endpoint: &str, name: String, ttl: Duration) -> Result<Hold, Failure> {
        let client = Client::connector().with_session_timeout(ttl).connect(endpoint).await?;
        Ok(Box::new(lock(&client, &format!("/zookeeper-client/{name}")).await?.into_owned()))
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

    fn holder_command(&self) -> Option<Vec<String>> {
        (self.release == Release::Dropped).then(|| Holder::ZooKeeperClient.command(&self.endpoint))
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        // Dropped locks would still be held at the end of the measurement.
        if self.release == Release::Dropped {
            return Ok(None);
        }
        let nodes = (0..locks).map(|lock| self.nodes[0].on(&format!("{lock:06}")));
        measure::at_once(nodes.collect()).await.map(Some)
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let alone = self.nodes[0].on("alone");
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
        let nodes = nodes.map(|node| node.on(&format!("of-{contenders}"))).collect();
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

    fn on(&self, name: &str) -> Self {
        let directory = format!("/zookeeper-client/{}-{name}", self.release as u8);
        Self { client: self.client.clone(), release: self.release, directory }
    }
}

async fn lock<'a>(client: &'a Client, directory: &str) -> Result<LockClient<'a>, Failure> {
    let parents = CreateMode::Container.with_acls(Acls::anyone_all());
    let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(parents)?;
    Ok(client.lock(LockPrefix::new_curator(directory, "lock-")?, b"", options).await?)
}

impl Contender for Node {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let held = lock(&self.client, &self.directory).await?;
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
