//! Runs the conformance suite, with a MariaDB server for each case that is in progress.

mod server;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::backend::{Endpoints, Host, KeyPath, LockBackend, Namespace, Secret, async_trait};
use leasehold_mysql_example::MySqlBackend;
use leasehold_testkit::conformance::{self, Limitation};
use leasehold_testkit::contract::{Access, TestService};
use leasehold_testkit::proxy::Proxy;
use mysql_async::prelude::Queryable;

use crate::server::Server;

/// The backend's tables, with `lh_sessions` ahead of the tables that refer to it.
const TABLES: [&str; 5] = ["lh_sequence", "lh_sessions", "lh_entries", "lh_tombstones", "lh_registers"];

/// Setting up a server takes seconds, so each case leaves its server here for the next one.
static IDLE_SERVERS: Mutex<Vec<Arc<Server>>> = Mutex::new(Vec::new());

fn main() -> ExitCode {
    // This backend only supplies its name and capabilities. It never connects.
    let backend = new_backend(Access::new(["unused:3306"]));
    let limitations = [Limitation::NoReadOnly, Limitation::Polling, Limitation::SeparateReads];
    let exit_code = conformance::main_except(&backend, start, &limitations);

    IDLE_SERVERS.lock().unwrap().clear();
    exit_code
}

fn new_backend(access: Access) -> Arc<dyn LockBackend> {
    let hosts = access.hosts.iter().map(|host| Host::parse("mysql", host).unwrap());
    let endpoints = Endpoints::new(hosts, access.resolver);
    let (user, password) = access.login.unwrap_or(("root".to_owned(), Secret::default()));
    Arc::new(MySqlBackend { endpoints, user, password, database: "locks".to_owned() })
}

async fn start() -> Arc<dyn TestService> {
    let idle_server = IDLE_SERVERS.lock().unwrap().pop();
    let server = match idle_server {
        Some(server) => server,
        None => Arc::new(Server::start().await),
    };
    let proxy = Proxy::start(&server.address()).await;

    let service = MariaDb { server, proxy, requires_password: AtomicBool::new(false) };
    service.reset().await;
    Arc::new(service)
}

/// A server behind a proxy that injects network faults.
struct MariaDb {
    server: Arc<Server>,
    proxy: Proxy,
    requires_password: AtomicBool,
}

impl MariaDb {
    /// Undoes whatever the previous case did to the server.
    async fn reset(&self) {
        let users = [Access::USER, Access::READER, Access::GUEST].join(", ");
        self.server.execute(&format!("DROP USER IF EXISTS {users}")).await;
        self.set_storage_full(false).await;

        self.server.execute(include_str!("../src/schema.sql")).await;
        self.transaction("DELETE FROM lh_sessions; DELETE FROM lh_registers;").await;
    }

    /// Runs `sql` while the backend's writers are locked out, so that it can't deadlock with them.
    async fn transaction(&self, sql: &str) {
        let sql = format!("START TRANSACTION; SELECT * FROM lh_sequence FOR UPDATE; {sql} COMMIT");
        self.server.execute(&sql).await;
    }

    async fn select(&self, sql: &str) -> Vec<String> {
        let mut conn = self.server.connect().await.unwrap();
        conn.query(sql).await.unwrap()
    }
}

impl Drop for MariaDb {
    fn drop(&mut self) {
        IDLE_SERVERS.lock().unwrap().push(self.server.clone());
    }
}

#[async_trait]
impl TestService for MariaDb {
    fn name(&self) -> &'static str {
        "mysql"
    }

    fn ttl(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn address(&self) -> String {
        self.proxy.endpoint()
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        new_backend(Access::new([self.proxy.endpoint()]))
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        new_backend(Access::new([self.server.address()]))
    }

    fn backend_with(&self, mut access: Access) -> Arc<dyn LockBackend> {
        // Once a password is required, a client without credentials must not fall back to `root`.
        if self.requires_password.load(Ordering::Relaxed) {
            access.login.get_or_insert_default();
        }
        new_backend(access)
    }

    // ===== Stored data =====

    async fn expire_session(&self, id: &str) {
        self.server.execute(&format!("UPDATE lh_sessions SET expires_at = 0 WHERE id = '{id}'")).await;
    }

    async fn remove_queue(&self, path: &KeyPath) {
        let path = hex::encode(path.as_str());
        self.transaction(&format!("DELETE FROM lh_entries WHERE path = x'{path}';")).await;
    }

    async fn insert_foreign_data(&self, path: &KeyPath) {
        let path = hex::encode(format!("{path}/foreign"));
        let sql = format!("REPLACE INTO lh_registers SET path = x'{path}', version = 1, value = x'ff00'");
        self.server.execute(&sql).await;
    }

    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        // The rows of an expired session don't count, as there may be nobody left to sweep them.
        let sql = "
            WITH live AS (SELECT id FROM lh_sessions WHERE expires_at > @@timestamp * 1000000)
            SELECT CONCAT(path, '/', attempt) FROM lh_entries JOIN live ON id = session
            UNION ALL SELECT CONCAT(path, '/!', attempt) FROM lh_tombstones JOIN live ON id = session
            UNION ALL SELECT path FROM lh_registers";

        let mut keys = self.select(sql).await;
        keys.retain(|key| key.starts_with(prefix));
        keys
    }

    async fn dump(&self) -> Vec<String> {
        let sql = "
            SELECT CONCAT_WS(' ', 'sequence', revision) FROM lh_sequence
            UNION ALL SELECT CONCAT_WS(' ', 'session', id) FROM lh_sessions
            UNION ALL SELECT CONCAT_WS(' ', 'entry', path, attempt, version) FROM lh_entries
            UNION ALL SELECT CONCAT_WS(' ', 'tombstone', path, attempt) FROM lh_tombstones
            UNION ALL SELECT CONCAT_WS(' ', 'register', path, version) FROM lh_registers";
        self.select(sql).await
    }

    // ===== Network faults =====

    async fn cut(&self) {
        self.proxy.cut();
    }

    async fn heal(&self) {
        self.proxy.heal();
    }

    async fn cut_replies(&self) {
        // The first call covers existing connections, and the second covers new ones.
        self.proxy.drop_replies();
        self.proxy.cut_after_reply_bytes(0);
    }

    async fn hold_replies(&self) {
        self.proxy.hold_replies();
    }

    // The backend polls, so it has no notifications to drop and no history to compact.
    async fn drop_notifications(&self) {}

    async fn compact(&self) {}

    // ===== Administration =====

    async fn restart(&self) {
        self.server.restart("").await;
    }

    async fn back_up(&self) {
        let create = TABLES.map(|table| format!("CREATE OR REPLACE TABLE backup_{table} LIKE {table};"));
        self.server.execute(&create.concat()).await;

        let copy = TABLES.map(|table| format!("INSERT INTO backup_{table} SELECT * FROM {table};"));
        self.transaction(&copy.concat()).await;
    }

    async fn restore(&self) {
        let clear = TABLES.map(|table| format!("DELETE FROM {table};\n")).concat();
        let copy =
            TABLES.map(|table| format!("INSERT INTO {table} SELECT * FROM backup_{table};\n")).concat();
        self.server.restart(&format!("{clear}{copy}")).await;
    }

    async fn require_password(&self, _: &Namespace, password: &str) {
        self.requires_password.store(true, Ordering::Relaxed);

        let users = [
            (Access::USER, "CREATE, SELECT, INSERT, UPDATE, DELETE"),
            (Access::READER, "SELECT"),
            (Access::GUEST, "USAGE"),
        ];
        for (user, permissions) in users {
            self.server.execute(&format!("CREATE USER {user} IDENTIFIED BY '{password}'")).await;
            self.server.execute(&format!("GRANT {permissions} ON locks.* TO {user}")).await;
        }
    }

    async fn change_password(&self, password: &str) {
        self.server.execute(&format!("ALTER USER {} IDENTIFIED BY '{password}'", Access::USER)).await;
    }

    async fn set_storage_full(&self, full: bool) {
        const ER_RECORD_FILE_FULL: u16 = 1114;

        // MariaDB has no quotas, so we use triggers to raise the error for a full table.
        for table in ["lh_sessions", "lh_entries", "lh_registers"] {
            let sql = if full {
                format!(
                    "CREATE TRIGGER {table}_full BEFORE INSERT ON {table} FOR EACH ROW SIGNAL SQLSTATE 'HY000'
                     SET MYSQL_ERRNO = {ER_RECORD_FILE_FULL}, MESSAGE_TEXT = 'The table is full'"
                )
            } else {
                format!("DROP TRIGGER IF EXISTS {table}_full")
            };
            self.server.execute(&sql).await;
        }
    }

    async fn set_connections_full(&self, full: bool) {
        const REFUSE_ALL: i32 = -1;
        const UNLIMITED: i32 = 0;

        let limit = if full { REFUSE_ALL } else { UNLIMITED };
        self.server.execute(&format!("ALTER USER {} WITH MAX_USER_CONNECTIONS {limit}", Access::USER)).await;
    }
}
