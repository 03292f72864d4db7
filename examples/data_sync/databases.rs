//! The source and target databases, with a fenced checkpoint for each tenant.

use std::path::PathBuf;
use std::time::Duration;

use leasehold::{BoxError, FencingToken};
use rusqlite::{Connection, OptionalExtension, TransactionBehavior};

const BATCH_SIZE: u32 = 100;

/// SQLite allows only one writer at a time, so ids increase in commit order.
const SOURCE_SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY AUTOINCREMENT, tenant TEXT, amount INTEGER);
    CREATE INDEX IF NOT EXISTS orders_by_tenant ON orders (tenant, id);";

/// `id` deliberately has no unique constraint, so that we can detect an order being copied twice.
const TARGET_SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS orders (id INTEGER, tenant TEXT, amount INTEGER);
    CREATE TABLE IF NOT EXISTS checkpoints (tenant TEXT PRIMARY KEY, position INTEGER, token TEXT);";

/// The source and target databases, stored as two files in one directory.
#[derive(Clone)]
pub(crate) struct Databases {
    directory: PathBuf,
}

impl Databases {
    /// Creates the files and their tables if they don't exist.
    pub(crate) fn create(directory: PathBuf) -> rusqlite::Result<Self> {
        let databases = Self { directory };
        let source = databases.open_source()?;
        let target = databases.open_target()?;

        for (database, schema) in [(source, SOURCE_SCHEMA), (target, TARGET_SCHEMA)] {
            database.pragma_update(None, "journal_mode", "WAL")?;
            database.execute_batch(schema)?;
        }
        Ok(databases)
    }

    pub(crate) fn open_source(&self) -> rusqlite::Result<Connection> {
        self.open("source.db")
    }

    pub(crate) fn open_target(&self) -> rusqlite::Result<Connection> {
        self.open("target.db")
    }

    fn open(&self, file: &str) -> rusqlite::Result<Connection> {
        let database = Connection::open(self.directory.join(file))?;
        database.busy_timeout(Duration::from_secs(10))?;
        Ok(database)
    }
}

/// Copies a tenant's orders under a single fencing token.
pub(crate) struct Copier {
    source: Connection,
    target: Connection,
    tenant: String,
    /// Tokens have a fixed width in text form, so SQL compares them correctly.
    token: String,
    /// The id of the last copied order.
    position: i64,
}

impl Copier {
    /// Raises the tenant's fence and reads its checkpoint in a single statement. From then on, the
    /// target rejects batches from any previous owner.
    pub(crate) fn claim(
        databases: &Databases,
        tenant: String,
        token: FencingToken,
    ) -> Result<Self, BoxError> {
        const CLAIM: &str = "
            INSERT INTO checkpoints VALUES (?1, 0, ?2)
            ON CONFLICT (tenant) DO UPDATE SET token = ?2 WHERE token <= ?2
            RETURNING position";

        let source = databases.open_source()?;
        let mut target = databases.open_target()?;
        let token = token.to_string();

        let transaction = target.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let position = transaction.query_row(CLAIM, (&tenant, &token), |row| row.get(0)).optional()?;
        transaction.commit()?;

        let position = position.ok_or("the tenant has a newer owner")?;
        Ok(Self { source, target, tenant, token, position })
    }

    /// Copies the next batch of orders and returns how many there were.
    pub(crate) fn copy_batch(&mut self) -> Result<usize, BoxError> {
        const ADVANCE: &str = "UPDATE checkpoints SET position = ?1 WHERE tenant = ?2 AND token = ?3";

        let orders = self.read_batch()?;
        let Some(&(last_id, _)) = orders.last() else { return Ok(0) };

        // The orders and the checkpoint commit together, and only for the newest owner.
        let transaction = self.target.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let advanced = transaction.execute(ADVANCE, (last_id, &self.tenant, &self.token))?;
        if advanced == 0 {
            return Err("the tenant has a newer owner".into());
        }

        for (id, amount) in &orders {
            transaction.execute("INSERT INTO orders VALUES (?1, ?2, ?3)", (id, &self.tenant, amount))?;
        }
        transaction.commit()?;

        self.position = last_id;
        Ok(orders.len())
    }

    /// Returns the id and amount of each order in the next batch after the checkpoint.
    fn read_batch(&self) -> rusqlite::Result<Vec<(i64, i64)>> {
        const NEXT: &str = "SELECT id, amount FROM orders WHERE tenant = ?1 AND id > ?2 ORDER BY id LIMIT ?3";

        let mut query = self.source.prepare(NEXT)?;
        query.query_map((&self.tenant, self.position, BATCH_SIZE), |row| row.try_into())?.collect()
    }
}
