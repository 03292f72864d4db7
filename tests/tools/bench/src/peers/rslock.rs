//! The rslock crate: RedLock, here with a single server.

use std::time::Duration;

use async_trait::async_trait;
use rslock::LockManager;

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};

const TTL: Duration = Duration::from_secs(15);

pub(crate) struct Rslock {
    endpoint: String,
    alone: Node,
}

impl Rslock {
    pub(crate) fn new(endpoint: String) -> Self {
        let alone = Node::new(&endpoint, "rslock: alone".to_owned());
        Self { endpoint, alone }
    }

    /// Acquires a lock over a new connection. rslock does not renew it.
    pub(crate) async fn acquire(endpoint: &str, name: String, ttl: Duration) -> Result<Hold, Failure> {
        let Node { manager, key } = Node::new(endpoint, name);
        Ok(Box::new(manager.acquire(key.as_bytes(), ttl).await?))
    }
}

#[async_trait]
impl Peer for Rslock {
    fn name(&self) -> String {
        "rslock".to_owned()
    }

    fn commands(&self) -> &'static [&'static str] {
        &["set", "evalsha", "eval"]
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        Some(Holder::Rslock.command(&self.endpoint))
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        let nodes = (0..locks)
            .map(|lock| Node { manager: self.alone.manager.clone(), key: format!("rslock: {lock:06}") });
        measure::at_once(nodes.collect()).await.map(Some)
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            self.alone.lock_and_release(|| {}).await?;
        }
        started.cost()
    }

    /// rslock connects at the first acquisition.
    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let key = format!("rslock: of {contenders}");
        let nodes = (0..contenders).map(|_| Node::new(&self.endpoint, key.clone())).collect();
        measure::contend(nodes, time).await
    }
}

struct Node {
    manager: LockManager,
    key: String,
}

impl Node {
    /// Follows rslock's documentation, with the default retry delay.
    fn new(endpoint: &str, key: String) -> Self {
        Self { manager: LockManager::new(vec![format!("redis://{endpoint}")]), key }
    }
}

impl Contender for Node {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let guard = self.manager.acquire(self.key.as_bytes(), TTL).await?;
        inside();
        guard.release().await;
        Ok(())
    }
}
