//! etcd's built-in lock, called through the etcd-client crate.

use std::time::Duration;

use async_trait::async_trait;
use etcd_client::{Client, LockOptions};

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};

/// Longer than any run, so the lease needs no renewal.
const TTL: i64 = 3_600;

pub(crate) struct EtcdLock {
    endpoint: String,
    nodes: Vec<Node>,
}

impl EtcdLock {
    pub(crate) async fn connect(endpoint: &str) -> Result<Self, Failure> {
        Ok(Self { endpoint: endpoint.to_owned(), nodes: vec![Node::connect(endpoint).await?] })
    }

    /// Acquires a lock in a new session.
    pub(crate) async fn acquire(endpoint: &str, name: String, ttl: Duration) -> Result<Hold, Failure> {
        let mut client = Client::connect([endpoint], None).await?;
        let lease = client.lease_grant(ttl.as_secs().try_into()?, None).await?.id();
        let (mut renewals, replies) = client.lease_keep_alive(lease).await?;
        tokio::spawn(async move {
            // The same period as in Go's client.
            while renewals.keep_alive().await.is_ok() {
                tokio::time::sleep(ttl / 3).await;
            }
        });
        client.lock(name, Some(LockOptions::new().with_lease(lease))).await?;
        Ok(Box::new((client, replies)))
    }
}

#[async_trait]
impl Peer for EtcdLock {
    fn name(&self) -> String {
        "etcd's lock call".to_owned()
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        Some(Holder::EtcdLock.command(&self.endpoint))
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        let nodes = (0..locks).map(|lock| self.nodes[0].on(format!("lock call: {lock:06}")));
        measure::at_once(nodes.collect()).await.map(Some)
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let alone = self.nodes[0].on("lock call: alone".to_owned());
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            alone.lock_and_release(|| {}).await?;
        }
        started.cost()
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        while self.nodes.len() < contenders {
            self.nodes.push(Node::connect(&self.endpoint).await?);
        }
        Ok(())
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let nodes = self.nodes.iter().take(contenders);
        let nodes = nodes.map(|node| node.on(format!("lock call: of {contenders}"))).collect();
        measure::contend(nodes, time).await
    }
}

struct Node {
    client: Client,
    lease: i64,
    name: String,
}

impl Node {
    async fn connect(endpoint: &str) -> Result<Self, Failure> {
        let mut client = Client::connect([endpoint], None).await?;
        let lease = client.lease_grant(TTL, None).await?.id();
        Ok(Self { client, lease, name: String::new() })
    }

    fn on(&self, name: String) -> Self {
        Self { client: self.client.clone(), lease: self.lease, name }
    }
}

impl Contender for Node {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let mut client = self.client.clone();
        let options = LockOptions::new().with_lease(self.lease);
        let held = client.lock(self.name.as_str(), Some(options)).await?;
        inside();
        client.unlock(held.key()).await?;
        Ok(())
    }
}
