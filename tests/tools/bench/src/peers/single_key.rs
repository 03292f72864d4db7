//! leasehold's `SingleKeyLock` on Redis. Like rslock, it has neither a queue nor a fencing token.

use std::time::Duration;

use async_trait::async_trait;
use leasehold::redis::{SingleKeyClient, SingleKeyLock};

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};

pub(crate) struct SingleKey {
    url: String,
    clients: Vec<SingleKeyClient>,
}

impl SingleKey {
    pub(crate) async fn connect(url: String) -> Result<Self, Failure> {
        let mut peer = Self { url, clients: Vec::new() };
        peer.prepare(1).await?;
        Ok(peer)
    }

    /// Acquires a lock over a new connection.
    pub(crate) async fn acquire(url: &str, name: String, ttl: Duration) -> Result<Hold, Failure> {
        Ok(Box::new(SingleKeyClient::from_url(url)?.ttl(ttl).connect().await?.lock(name).lock().await?))
    }
}

#[async_trait]
impl Peer for SingleKey {
    fn name(&self) -> String {
        "SingleKeyLock".to_owned()
    }

    fn commands(&self) -> &'static [&'static str] {
        &["evalsha", "eval"]
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        Some(Holder::SingleKey.command(&self.url))
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        let nodes = (0..locks).map(|lock| self.clients[0].lock(format!("single key: {lock:06}")));
        measure::at_once(nodes.collect()).await.map(Some)
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let lock = self.clients[0].lock("single key: alone");
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            lock.lock_and_release(|| {}).await?;
        }
        started.cost()
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        while self.clients.len() < contenders {
            self.clients.push(SingleKeyClient::from_url(&self.url)?.connect().await?);
        }
        Ok(())
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let locks = self.clients[..contenders]
            .iter()
            .map(|client| client.lock(format!("single key: of {contenders}")));
        measure::contend(locks.collect(), time).await
    }
}

impl Contender for SingleKeyLock {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let guard = self.lock().await?;
        inside();
        Ok(guard.release().await?)
    }
}
