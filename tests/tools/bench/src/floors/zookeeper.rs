//! The minimum cost on ZooKeeper, on a bare socket.
//!
//! A lock and its release need a creation and a listing, sent together, and a deletion. In a
//! handoff, only the deletion and its event must be sequential. So two clients delete prepared,
//! watched nodes in turns, each after the event of the previous deletion.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use leasehold_fixtures::zookeeper_wire::{Message, RawClient};

use crate::measure::{ContentionResult, Cost, Stopwatch, Waits};
use crate::peers::Peer;
use crate::{Failure, process};

/// Nodes created and watched per batch, outside the measurement.
const BLOCK: u64 = 200;

/// The same length as leasehold's values.
const VALUE: &[u8] =
    b"host=a%2Dserver%2Din%2Da%2Drack&pid=12345&since=1764181234567&purpose=&job=0123456789ab";

const DIRECTORY: &str = "/floor";

pub(crate) struct ZooKeeperFloor {
    pub(crate) endpoint: String,
    /// Reopened for each turn. Without pings, the sessions can expire between turns.
    connections: [RawClient; 2],
}

impl ZooKeeperFloor {
    pub(crate) async fn connect(endpoint: &str) -> Result<Self, Failure> {
        let mut connections = connect(endpoint).await?;
        connections[0].create(DIRECTORY, b"").await?;
        Ok(Self { endpoint: endpoint.to_owned(), connections })
    }

    /// Creates a block of nodes. Each client watches the nodes that its partner deletes.
    async fn make_nodes(&mut self) -> Result<Vec<String>, Failure> {
        for _ in 0..BLOCK {
            self.connections[0].push_create_sequential("/floor/handoff-", VALUE);
        }
        self.connections[0].send().await?;
        let mut paths = Vec::new();
        for _ in 0..BLOCK {
            paths.push(self.connections[0].expect_created().await?);
        }
        for (path, watcher) in paths.iter().zip([1, 0].into_iter().cycle()) {
            self.connections[watcher].push_watch_data(path);
        }
        for connection in &mut self.connections {
            connection.send().await?;
            for _ in 0..BLOCK / 2 {
                connection.expect_success().await?;
            }
        }
        Ok(paths)
    }

    /// Deletes the nodes, each after the event of the previous deletion.
    async fn chain(&mut self, paths: &[String]) -> Result<(), Failure> {
        let mut unanswered = [0_u64; 2];
        for (path, deleter) in paths.iter().zip([0, 1].into_iter().cycle()) {
            self.connections[deleter].push_delete(path);
            self.connections[deleter].send().await?;
            unanswered[deleter] += 1;
            let watcher = 1 - deleter;
            while let Message::Reply(reply) = self.connections[watcher].message().await? {
                // The reply to the watcher's own previous deletion.
                unanswered[watcher] -= 1;
                if let Err(code) = reply {
                    return Err(format!("a deletion of the floor failed with code {code}").into());
                }
            }
        }
        for (connection, unanswered) in self.connections.iter_mut().zip(unanswered) {
            for _ in 0..unanswered {
                connection.expect_success().await?;
            }
        }
        Ok(())
    }
}

async fn connect(endpoint: &str) -> Result<[RawClient; 2], Failure> {
    Ok([RawClient::connect(endpoint).await?, RawClient::connect(endpoint).await?])
}

#[async_trait]
impl Peer for ZooKeeperFloor {
    fn name(&self) -> String {
        "the floor".to_owned()
    }

    fn contends(&self, contenders: usize) -> bool {
        contenders == 2
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        self.connections = connect(&self.endpoint).await?;
        let connection = &mut self.connections[0];
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            connection.push_create_sequential("/floor/alone-", VALUE);
            connection.push_children(DIRECTORY);
            connection.send().await?;
            let path = connection.expect_created().await?;
            connection.expect_success().await?;
            connection.push_delete(&path);
            connection.send().await?;
            connection.expect_success().await?;
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        self.connections = connect(&self.endpoint).await?;
        let connection = &mut self.connections[0];
        let started = Stopwatch::now()?;
        for _ in 0..locks {
            connection.push_create_sequential("/floor/alone-", VALUE);
        }
        connection.send().await?;
        for _ in 0..locks {
            // Send each deletion as soon as the creation is confirmed.
            let path = connection.expect_created().await?;
            connection.push_delete(&path);
            connection.send().await?;
        }
        for _ in 0..locks {
            connection.expect_success().await?;
        }
        started.cost().map(Some)
    }

    async fn prepare(&mut self, _contenders: usize) -> Result<(), Failure> {
        Ok(())
    }

    async fn contend(&mut self, _contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        self.connections = connect(&self.endpoint).await?;
        let (mut took, mut deleted, mut slept) = (Duration::ZERO, 0, 0);
        while took < time {
            let paths = self.make_nodes().await?;
            let (before, began) = (process::own_wake_ups()?, Instant::now());
            self.chain(&paths).await?;
            took += began.elapsed();
            slept += process::own_wake_ups()? - before;
            deleted += BLOCK;
        }
        let each = took / u32::try_from(deleted)?;
        let (grants, waits) = (vec![deleted / 2; 2], Waits { median: each, p99: each });
        Ok(ContentionResult { grants, changes: deleted, took, acquisitions: deleted, wake_ups: slept, waits })
    }
}
