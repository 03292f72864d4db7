//! Two bare transactions: a prepared `INSERT` and `DELETE`, each with a flush of the log.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use async_trait::async_trait;
use rusqlite::Connection;

use crate::Failure;
use crate::measure::{ContentionResult, Cost, Stopwatch};
use crate::peers::Peer;

/// The mutex only makes the type `Sync`.
pub(crate) struct SqliteFloor(Mutex<Connection>);

impl SqliteFloor {
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let connection = Connection::open(path)?;
        connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE locks (name TEXT PRIMARY KEY)",
        )?;
        Ok(Self(Mutex::new(connection)))
    }
}

#[async_trait]
impl Peer for SqliteFloor {
    fn name(&self) -> String {
        "the floor".into()
    }

    fn contends(&self, _contenders: usize) -> bool {
        false
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let connection = self.0.get_mut().map_err(|_| "the mutex is never locked")?;
        let mut insert = connection.prepare("INSERT INTO locks VALUES ('alone')")?;
        let mut delete = connection.prepare("DELETE FROM locks WHERE name = 'alone'")?;
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            insert.execute([])?;
            delete.execute([])?;
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        self.uncontended(locks).await.map(Some)
    }

    async fn contend(&mut self, _contenders: usize, _time: Duration) -> Result<ContentionResult, Failure> {
        Err("bare transactions cannot wait".into())
    }
}
