//! Two prepared SQL statements on PostgreSQL: the server's advisory lock, and the floor.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio_postgres::{Client, Statement};

use super::Peer;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};
use crate::{Failure, postgres};

const ADVISORY: [&str; 2] = ["SELECT pg_advisory_lock($1)", "SELECT pg_advisory_unlock($1)"];

/// A lock in a table needs at least these two commits. The statements cannot wait for a holder.
const FLOOR: [&str; 2] = ["INSERT INTO floor VALUES ($1)", "DELETE FROM floor WHERE id = $1"];

pub(crate) struct SqlLock {
    name: &'static str,
    statements: [&'static str; 2],
    can_wait: bool,
    endpoint: String,
    nodes: Vec<Node>,
}

impl SqlLock {
    pub(crate) async fn advisory(endpoint: &str) -> Result<Self, Failure> {
        Self::connect("pg_advisory_lock", ADVISORY, endpoint).await
    }

    pub(crate) async fn floor(endpoint: &str) -> Result<Self, Failure> {
        postgres::connect(endpoint)
            .await?
            .batch_execute("CREATE TABLE floor (id bigint PRIMARY KEY)")
            .await?;
        Ok(Self { can_wait: false, ..Self::connect("the floor", FLOOR, endpoint).await? })
    }

    async fn connect(
        name: &'static str,
        statements: [&'static str; 2],
        endpoint: &str,
    ) -> Result<Self, Failure> {
        let mut peer =
            Self { name, statements, can_wait: true, endpoint: endpoint.to_owned(), nodes: Vec::new() };
        peer.prepare(1).await?;
        Ok(peer)
    }

    /// Acquires an advisory lock over a new connection. It has no TTL.
    pub(crate) async fn acquire(endpoint: &str, key: i64) -> Result<Hold, Failure> {
        let client = postgres::connect(endpoint).await?;
        client.execute(ADVISORY[0], &[&key]).await?;
        Ok(Box::new(client))
    }
}

#[async_trait]
impl Peer for SqlLock {
    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn contends(&self, _contenders: usize) -> bool {
        self.can_wait
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        self.can_wait.then(|| Holder::AdvisoryLock.command(&self.endpoint))
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            self.nodes[0].lock_and_release(|| {}).await?;
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        let nodes = (0..).take(locks).map(|key| Node { key, ..self.nodes[0].clone() });
        measure::at_once(nodes.collect()).await.map(Some)
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        while self.nodes.len() < contenders {
            let client = Arc::new(postgres::connect(&self.endpoint).await?);
            let [lock, release] = self.statements;
            let (lock, release) = (client.prepare(lock).await?, client.prepare(release).await?);
            self.nodes.push(Node { client, lock, release, key: 0 });
        }
        Ok(())
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        measure::contend(self.nodes[..contenders].to_vec(), time).await
    }
}

#[derive(Clone)]
struct Node {
    client: Arc<Client>,
    lock: Statement,
    release: Statement,
    key: i64,
}

impl Contender for Node {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        self.client.execute(&self.lock, &[&self.key]).await?;
        inside();
        self.client.execute(&self.release, &[&self.key]).await?;
        Ok(())
    }
}
