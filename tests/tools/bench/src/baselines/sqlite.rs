//! A prepared `INSERT` and `DELETE`, each with a flush of the log.

use std::sync::Arc;

use async_trait::async_trait;
use rusqlite::Connection;
use tokio::sync::Mutex;

use crate::Failure;
use crate::peers::{Client, Release};

pub(crate) struct SqliteBaseline(Arc<Mutex<Connection>>);

pub(crate) fn connect(directory: &str) -> Result<SqliteBaseline, Failure> {
    let connection = Connection::open(format!("{directory}/floor.db"))?;
    connection.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")?;
    connection.execute_batch("CREATE TABLE IF NOT EXISTS locks (name TEXT PRIMARY KEY)")?;
    Ok(SqliteBaseline(Arc::new(connection.into())))
}

#[async_trait]
impl Client for SqliteBaseline {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let connection = self.0.clone().lock_owned().await;
        let name = name.to_owned();
        connection.prepare_cached("INSERT INTO locks VALUES (?)")?.execute([&name])?;
        Ok(Box::pin(async move {
            connection.prepare_cached("DELETE FROM locks WHERE name = ?")?.execute([name])?;
            Ok(())
        }))
    }
}
