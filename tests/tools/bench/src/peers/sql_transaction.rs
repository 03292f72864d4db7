//! A small transaction on PostgreSQL, with and without the fence. This peer is not a lock.

use std::time::Duration;

use async_trait::async_trait;
use leasehold::postgres::schema;
use tokio_postgres::{Client, Statement};

use super::Peer;
use crate::measure::{ContentionResult, Cost, Stopwatch};
use crate::{Failure, postgres};

const UNFENCED: &str = "unfenced transaction";

const TABLE: &str = "CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, balance bigint);
    INSERT INTO accounts VALUES (1, 0) ON CONFLICT DO NOTHING";

const FENCE: &str = "SELECT leasehold.fence('accounts', '00000000000000000000000100000000')";
const READ: &str = "SELECT balance FROM accounts WHERE id = 1";
const WRITE: &str = "UPDATE accounts SET balance = balance + 1 WHERE id = 1";

pub(crate) struct SqlTransaction {
    name: &'static str,
    client: Client,
    statements: Vec<Statement>,
}

impl SqlTransaction {
    pub(crate) async fn unfenced(endpoint: &str) -> Result<Self, Failure> {
        Self::connect(UNFENCED, &["BEGIN", READ, WRITE, "COMMIT"], endpoint).await
    }

    pub(crate) async fn fenced(endpoint: &str) -> Result<Self, Failure> {
        Self::connect("fenced transaction", &["BEGIN", FENCE, READ, WRITE, "COMMIT"], endpoint).await
    }

    async fn connect(name: &'static str, texts: &[&str], endpoint: &str) -> Result<Self, Failure> {
        let client = postgres::connect(endpoint).await?;
        client.batch_execute(&(schema::fence_creation_sql() + TABLE)).await?;
        let mut statements = Vec::new();
        for text in texts {
            statements.push(client.prepare(text).await?);
        }
        Ok(Self { name, client, statements })
    }
}

#[async_trait]
impl Peer for SqlTransaction {
    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn own_floor(&self) -> Option<&'static str> {
        Some(UNFENCED)
    }

    fn contends(&self, _contenders: usize) -> bool {
        false
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            for statement in &self.statements {
                self.client.execute(statement, &[]).await?;
            }
        }
        started.cost()
    }

    async fn contend(&mut self, _contenders: usize, _time: Duration) -> Result<ContentionResult, Failure> {
        Err("a transaction has no contenders".into())
    }
}
