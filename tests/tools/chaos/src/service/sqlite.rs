use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use rusqlite::Connection;
use tempfile::TempDir;

use super::{Servers, Service, ServiceKind};
use crate::event_log::{self, EventLog, ObservedEntry};

/// Lists the sessions, watches, entries and tombstones.
const ROWS: &str = "SELECT id FROM sessions UNION ALL SELECT path FROM watches
    UNION ALL SELECT attempt FROM entries UNION ALL SELECT attempt FROM tombstones";

/// A file in a new directory.
#[derive(Debug)]
pub struct SqliteService {
    path: PathBuf,
    _directory: TempDir,
}

impl SqliteService {
    /// Creates the file with the event log's triggers.
    pub async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let service = Self { path: directory.path().join("locks.db"), _directory: directory };
        service.open_and_close_session().await.expect("the file is created");
        service
            .connect()
            .and_then(|admin| admin.execute_batch(event_log::sqlite::TRIGGERS))
            .expect("valid SQL");
        service
    }

    async fn open_and_close_session(&self) -> Result<(), leasehold::Error> {
        leasehold::connect(&format!("sqlite://{}", self.path.display())).await?.shutdown(Duration::MAX).await
    }

    /// A paused worker can keep the file locked, and must not block the harness for long.
    fn connect(&self) -> rusqlite::Result<Connection> {
        let connection = Connection::open(&self.path)?;
        connection.busy_timeout(Duration::from_millis(200))?;
        Ok(connection)
    }

    /// Runs a statement and returns its first column, which must be text.
    fn query(&self, sql: &str) -> Result<Vec<String>, String> {
        let rows =
            self.connect().and_then(|admin| admin.prepare(sql)?.query_map([], |row| row.get(0))?.collect());
        rows.map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Service for SqliteService {
    fn kind(&self) -> ServiceKind {
        ServiceKind::Sqlite
    }

    fn servers(&self) -> &dyn Servers {
        &super::servers::NoServers
    }

    fn file(&self) -> Option<PathBuf> {
        Some(self.path.clone())
    }

    async fn end_session(&self, session: &str) -> Result<(), String> {
        self.query(&format!("DELETE FROM sessions WHERE id = '{session}'")).map(drop)
    }

    async fn delete_entry(&self, entry: &ObservedEntry) -> Result<(), String> {
        self.query(&format!("DELETE FROM entries WHERE entry_order = {}", entry.order)).map(drop)
    }

    async fn serves(&self) -> bool {
        self.query(ROWS).is_ok()
    }

    fn start_event_log(&self, event_log: EventLog) {
        event_log::sqlite::start(self.connect().expect("the file exists"), &event_log);
    }

    /// Opens a session first, because only sessions remove the remains of dead sessions.
    async fn leftovers(&self, _namespace: &str) -> Result<Vec<String>, String> {
        self.open_and_close_session().await.map_err(|error| error.to_string())?;
        let files =
            std::fs::read_dir(self.path.with_extension("db-sessions")).map_err(|error| error.to_string())?;
        let files = files.flatten().map(|file| file.file_name().to_string_lossy().into_owned());
        Ok(files.filter(|name| name != "log" && name != "checkpoint").chain(self.query(ROWS)?).collect())
    }

    async fn watches(&self) -> Vec<String> {
        self.query("SELECT path FROM watches").unwrap_or_else(|error| vec![error])
    }

    async fn object_counts(&self, _namespace: &str) -> Vec<(String, f64)> {
        let Ok(rows) = self.query(ROWS) else { return Vec::new() };
        vec![("rows".into(), rows.len() as f64), ("watches".into(), self.watches().await.len() as f64)]
    }
}
