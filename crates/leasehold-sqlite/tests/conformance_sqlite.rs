//! All testkit suites against a real file. Accepts the arguments of a cargo test binary.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Coordinator;
use leasehold_core::backend::{
    BackendError, Capabilities, Clock, KeyPath, LockBackend, Namespace, ServerReport, Session,
    SessionOptions, async_trait, store,
};
use leasehold_sqlite::{SqliteBackend, SqliteStore};
use leasehold_testkit::contract::{Access, TestService};
use leasehold_testkit::store_faults::StoreFaults;
use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, Params};
use tempfile::TempDir;

fn main() -> ExitCode {
    // This backend only supplies the capabilities and never opens its file.
    leasehold_fixtures::profiles::SQLITE.main(
        &SqliteBackend::new("unused.db").expect("a valid path"),
        sqlite,
        &[],
    )
}

/// Triggers that refuse new rows with SQLite's error for a full disk, because the table `full` has
/// no row id left. `sqlite_backend` fills a real disk, which needs a mount.
const FILL_DISK: &str = "
    CREATE TABLE full (id INTEGER PRIMARY KEY AUTOINCREMENT);
    INSERT INTO full VALUES (9223372036854775807);
    CREATE TRIGGER no_session BEFORE INSERT ON sessions BEGIN INSERT INTO full VALUES (NULL); END;
    CREATE TRIGGER no_entry BEFORE INSERT ON entries BEGIN INSERT INTO full VALUES (NULL); END";

/// A backend behind the faults of a test service.
#[derive(Debug, Clone)]
struct FaultyBackend {
    direct: SqliteBackend,
    faults: StoreFaults,
}

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl LockBackend for FaultyBackend {
    fn name(&self) -> &'static str {
        self.direct.name()
    }

    fn endpoint(&self) -> String {
        self.direct.endpoint()
    }

    fn capabilities(&self) -> Capabilities {
        self.direct.capabilities()
    }

    fn clock(&self) -> Clock {
        self.direct.clock()
    }

    async fn server_reports(&self, timeout: Duration) -> Result<Vec<ServerReport>, BackendError> {
        self.direct.server_reports(timeout).await
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        self.direct.open_read_only(options).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let options = &options;
        let connect = |session: store::NewSession| async move {
            let file = PathBuf::from(self.endpoint());
            let (store, task) = SqliteStore::connect(&file, options, session.clone()).await?;
            Ok((self.faults.wrap(store, options, &session), task))
        };
        store::open_session(self, options, SqliteStore::FORMAT, connect).await
    }
}

struct SqliteTestService {
    backend: FaultyBackend,
    directory: TempDir,
}

async fn sqlite() -> Arc<dyn TestService> {
    // Twenty cases at a time would wait for each other's flushes on a disk.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let direct = SqliteBackend::new(directory.path().join("locks.db")).expect("a valid path");
    // The administrator needs the tables before the first session of a case.
    let first = Coordinator::builder(direct.clone()).connect_timeout(leasehold_testkit::TEST_TIMEOUT);
    first.connect().await.expect("connected").shutdown(Duration::MAX).await.expect("nothing is held");
    Arc::new(SqliteTestService {
        backend: FaultyBackend { direct, faults: StoreFaults::default() },
        directory,
    })
}

impl SqliteTestService {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Connects as an administrator, bypassing the backend.
    fn admin(&self, name: &str) -> Connection {
        let connection = Connection::open(self.path(name)).expect("the file opens");
        connection.busy_timeout(leasehold_testkit::TEST_TIMEOUT).expect("a valid timeout");
        connection
    }

    fn execute(&self, sql: &str, parameters: impl Params) {
        self.admin("locks.db").execute(sql, parameters).unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    /// Copies a database as the commands `.backup` and `.restore` of the shell do.
    fn copy(&self, from: &str, to: &str) {
        let from = self.admin(from);
        let mut to = self.admin(to);
        let step = Backup::new(&from, &mut to).and_then(|backup| backup.step(-1));
        assert_eq!(step, Ok(StepResult::Done));
    }
}

#[async_trait]
impl TestService for SqliteTestService {
    fn name(&self) -> &'static str {
        "sqlite"
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        Arc::new(self.backend.clone())
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        Arc::new(self.backend.direct.clone())
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    /// Only marks the session as expired. The backend must remove it.
    async fn expire_session(&self, id: &str) {
        self.execute("UPDATE sessions SET expires_at = 0 WHERE id = ?", [id]);
    }

    async fn remove_queue(&self, path: &KeyPath) {
        self.execute("DELETE FROM entries WHERE queue = ?", [path.as_str()]);
        self.execute("DELETE FROM tombstones WHERE queue = ?", [path.as_str()]);
    }

    /// Adds rows without a valid attempt or mode to the queue, and a foreign queue below the path.
    async fn insert_foreign_data(&self, path: &KeyPath) {
        let valid = "e".repeat(32);
        for row in [("", "hello", "x"), ("", &valid, "?"), ("/below", &valid, "x")] {
            self.execute(
                "INSERT INTO entries SELECT revision + 1, ? || ?, ?, 'stranger', 1, ?, x'00ff' FROM sequence",
                (path.as_str(), row.0, row.1, row.2),
            );
        }
    }

    /// Lists entries as `<path>/<attempt>`, tombstones with a `!`, and registers by path. Rows of
    /// expired sessions are omitted, because a test may have no session left to remove them.
    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let sql = "WITH living AS (SELECT id FROM sessions WHERE expires_at > ?1)
            SELECT line FROM (
                SELECT queue || '/' || attempt AS line FROM entries JOIN living ON id = session
                UNION ALL SELECT queue || '/!' || attempt FROM tombstones JOIN living ON id = session
                UNION ALL SELECT path FROM registers
            ) WHERE substr(line, 1, length(?2)) = ?2";
        let admin = self.admin("locks.db");
        let now = Clock::system().now().since_origin().as_millis() as i64;
        let keys =
            admin.prepare(sql).and_then(|mut sql| sql.query_map((now, prefix), |row| row.get(0))?.collect());
        keys.expect("the keys are listed")
    }

    async fn dump(&self) -> Vec<String> {
        let files = std::fs::read_dir(self.path("locks.db-sessions")).expect("the directory exists");
        files.map(|file| format!("{file:?}")).chain(self.list_keys("").await).collect()
    }

    async fn cut(&self) {
        self.backend.faults.cut();
    }

    async fn heal(&self) {
        self.backend.faults.heal();
    }

    async fn cut_replies(&self) {
        self.backend.faults.cut_replies();
    }

    async fn hold_replies(&self) {
        self.backend.faults.hold_replies();
    }

    async fn drop_notifications(&self) {
        self.backend.faults.drop_notifications();
    }

    /// There is no server, so the closest equivalent is to rewrite the whole file while the clients
    /// are cut off.
    async fn restart(&self) {
        self.cut().await;
        self.execute("VACUUM", []);
        self.heal().await;
    }

    async fn back_up(&self) {
        self.copy("locks.db", "backup.db");
    }

    async fn restore(&self) {
        self.copy("backup.db", "locks.db");
    }

    /// There is no history.
    async fn compact(&self) {}

    fn address(&self) -> String {
        unreachable!("a file has no address")
    }

    fn backend_with(&self, _access: Access) -> Arc<dyn LockBackend> {
        unreachable!("a file has no address")
    }

    async fn require_password(&self, _namespace: &Namespace, _password: &str) {
        unreachable!("a file has no passwords")
    }

    async fn change_password(&self, _password: &str) {
        unreachable!("a file has no passwords")
    }

    async fn set_storage_full(&self, full: bool) {
        let sql = if full { FILL_DISK } else { "DROP TRIGGER no_session; DROP TRIGGER no_entry" };
        self.admin("locks.db").execute_batch(sql).expect("valid SQL");
    }

    async fn set_connections_full(&self, _full: bool) {
        unreachable!("a file has no connection limit")
    }
}
