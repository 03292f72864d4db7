use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_postgres::schema;
use tokio_postgres::{Client, NoTls};

use super::{Servers, Service, ServiceKind};
use crate::event_log::{self, EventLog, ObservedEntry};

/// Lists the sessions, watchers, entries and tombstones.
const ROWS: &str = "SELECT id FROM leasehold.sessions UNION ALL SELECT path FROM leasehold.watchers
    UNION ALL SELECT attempt FROM leasehold.entries UNION ALL SELECT attempt FROM leasehold.tombstones";

/// One PostgreSQL server.
#[derive(Debug)]
pub struct PostgresService {
    server: PostgresServer,
}

pub(crate) async fn connect(endpoint: &str) -> Result<Client, tokio_postgres::Error> {
    let url = format!("postgres://leasehold@{endpoint}/postgres");
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

impl PostgresService {
    /// Starts the server, and creates the tables with the event log's triggers.
    pub async fn start(options: ServerOptions) -> Self {
        let server = PostgresServer::start(options).await;
        let client = connect(&server.endpoint()).await.expect("the server is ready");
        client
            .batch_execute(&(schema::creation_sql() + event_log::postgres::TRIGGERS))
            .await
            .expect("valid SQL");
        Self { server }
    }

    /// Runs a statement and returns its first column, which must be text.
    async fn query(&self, statement: &str) -> Result<Vec<String>, String> {
        let rows = async { connect(&self.server.endpoint()).await?.query(statement, &[]).await };
        let rows = tokio::time::timeout(Duration::from_secs(3), rows).await;
        let rows = rows.map_err(|_| "PostgreSQL does not answer")?.map_err(|error| format!("{error:?}"))?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Calls a function that removes a batch of rows, until no work remains.
    async fn repeat(&self, call: &str) -> Result<(), String> {
        while self.query(&format!("SELECT {call}::text")).await? == ["true"] {}
        Ok(())
    }
}

#[async_trait]
impl Service for PostgresService {
    fn kind(&self) -> ServiceKind {
        ServiceKind::Postgres
    }

    fn servers(&self) -> &dyn Servers {
        &self.server
    }

    async fn end_session(&self, session: &str) -> Result<(), String> {
        self.repeat(&format!("leasehold.close_session('{session}')")).await
    }

    async fn delete_entry(&self, entry: &ObservedEntry) -> Result<(), String> {
        let remove = format!("SELECT leasehold.remove_entry('{}', '{}') || ''", entry.lock, entry.entry);
        self.query(&remove).await.map(drop)
    }

    async fn serves(&self) -> bool {
        self.query(ROWS).await.is_ok()
    }

    fn start_event_log(&self, event_log: EventLog) {
        event_log::postgres::start(self.server.endpoint(), &event_log);
    }

    /// Sweeps first, because only clients remove expired sessions.
    async fn leftovers(&self, _namespace: &str) -> Result<Vec<String>, String> {
        self.repeat("leasehold.sweep()").await?;
        self.query(ROWS).await
    }

    /// Lists the connections, because PostgreSQL does not show their subscriptions.
    async fn watches(&self) -> Vec<String> {
        let others = "SELECT query FROM pg_stat_activity
            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
        self.query(others).await.unwrap_or_else(|error| vec![error])
    }

    async fn object_counts(&self, _namespace: &str) -> Vec<(String, f64)> {
        let Ok(rows) = self.query(ROWS).await else { return Vec::new() };
        vec![("rows".into(), rows.len() as f64), ("connections".into(), self.watches().await.len() as f64)]
    }
}
