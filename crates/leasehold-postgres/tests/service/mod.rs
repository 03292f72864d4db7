//! PostgreSQL as a [`TestService`]: a dedicated server behind a proxy, with administrator access.
//! A pooler may stand between the proxy and the server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{KeyPath, LockBackend};
use leasehold_core::config::Namespace;
use leasehold_fixtures::servers::{PgBouncerServer, PoolMode, PostgresServer, ServerOptions};
use leasehold_fixtures::services::{PooledServer, PostgresFraming, ServerPool};
use leasehold_postgres::{PostgresBackend, PostgresConfig};
use leasehold_testkit::contract::{Access, TestService};
use leasehold_testkit::proxy::Proxy;
use tokio_postgres::{Client, Error, NoTls, types::ToSql};

pub(crate) async fn client(endpoint: &str) -> Result<Client, Error> {
    client_of(endpoint, "postgres").await
}

pub(crate) async fn client_of(endpoint: &str, database: &str) -> Result<Client, Error> {
    let (host, port) = endpoint.split_once(':').expect("host:port");
    let config = format!("host={host} port={port} user=leasehold dbname={database}");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Sends a command to the console of a pooler.
pub(crate) async fn command_pooler(pooler: &PgBouncerServer, command: &str) {
    let console = client_of(&pooler.endpoint(), "pgbouncer").await.expect("the pooler serves");
    console.batch_execute(command).await.unwrap_or_else(|error| panic!("{command}: {error}"));
}

/// Returns a backend for a single server, which need not be running yet. TLS is off, because the
/// proxy's framing doesn't know the one-byte reply to a request for it.
pub(crate) fn connect(endpoint: &str) -> Arc<dyn LockBackend> {
    let config = PostgresConfig::new([endpoint]).user("leasehold", "").database("postgres");
    Arc::new(PostgresBackend::new(config.disable_tls()).expect("a sound configuration"))
}

/// Only the administrator needs no password. SCRAM is too slow in a build without optimisation.
const CLIENT_AUTHENTICATION: &str = "host all leasehold all trust\nhost all all all password\n";

/// Triggers that refuse new rows with the error of a full disk. A really full disk needs a mount,
/// and stops the server if the log is on the same disk.
const FILL_DISK: [&str; 3] = [
    "CREATE FUNCTION leasehold.no_space() RETURNS trigger LANGUAGE plpgsql AS $$
        BEGIN RAISE disk_full USING MESSAGE = 'could not extend file: No space left on device'; END $$",
    "CREATE TRIGGER no_space BEFORE INSERT ON leasehold.sessions FOR EACH ROW EXECUTE FUNCTION leasehold.no_space()",
    "CREATE TRIGGER no_space BEFORE INSERT ON leasehold.entries FOR EACH ROW EXECUTE FUNCTION leasehold.no_space()",
];

/// A statement that disables the triggers. Dropping them would lock the tables.
const FREE_DISK: &str = "CREATE OR REPLACE FUNCTION leasehold.no_space() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN RETURN NEW; END $$";

static SERVER_POOL: ServerPool<PostgresServer> = ServerPool::new();

struct PostgresTestService {
    server: PooledServer<PostgresServer>,
    pooler: Option<PgBouncerServer>,
    proxy: Proxy,
    has_users: AtomicBool,
}

/// Starts the service. Behind a pooler, the default isolation level is REPEATABLE READ, where a
/// statement that has waited for a lock still reads the older rows.
pub(crate) async fn postgres(pool_mode: Option<PoolMode>) -> Arc<dyn TestService> {
    let server =
        SERVER_POOL.reuse_or_start(reset_server, PostgresServer::start(ServerOptions::default())).await;
    // Administrator queries need the tables before the first session opens.
    let admin = client(&server.endpoint()).await.expect("it serves");
    admin.batch_execute(&leasehold_postgres::schema::creation_sql()).await.expect("the layout is made");
    let mut pooler = None;
    if let Some(mode) = pool_mode {
        let level = "ALTER DATABASE postgres SET default_transaction_isolation = 'repeatable read'";
        admin.batch_execute(level).await.expect("the level is set");
        // Some cases open hundreds of sessions.
        let size = if mode == PoolMode::Session { 450 } else { 20 };
        pooler = Some(PgBouncerServer::in_front_of(&server.endpoint(), mode, size).await);
    }
    let entrance = pooler.as_ref().map_or_else(|| server.endpoint(), PgBouncerServer::endpoint);
    let proxy = Proxy::start_with_framing::<PostgresFraming>(&entrance).await;
    Arc::new(PostgresTestService { server, pooler, proxy, has_users: AtomicBool::default() })
}

/// Disconnects all clients and drops the tables.
async fn reset_server(server: &PostgresServer) -> Result<(), Error> {
    let others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
        WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    let admin = client(&server.endpoint()).await?;
    admin.batch_execute(others).await?;
    admin.batch_execute("DROP SCHEMA leasehold CASCADE").await
}

impl PostgresTestService {
    /// Runs statements as the administrator, each in its own transaction.
    async fn admin_execute(&self, statements: &[&str]) {
        for statement in statements {
            self.admin_query(statement, &[]).await;
        }
    }

    /// Runs a statement as the administrator, bypassing the backend.
    async fn admin_query(&self, statement: &str, with: &[&(dyn ToSql + Sync)]) -> Vec<tokio_postgres::Row> {
        let admin = client(&self.server.endpoint()).await.expect("the server serves");
        let level = "SET default_transaction_isolation = 'read committed'";
        admin.batch_execute(level).await.expect("the level is set");
        admin.query(statement, with).await.unwrap_or_else(|error| panic!("{statement}: {error}"))
    }
}

#[async_trait]
impl TestService for PostgresTestService {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn backend(&self) -> Arc<dyn LockBackend> {
        connect(&self.proxy.endpoint())
    }

    fn direct_backend(&self) -> Arc<dyn LockBackend> {
        connect(&self.pooler.as_ref().map_or_else(|| self.server.endpoint(), PgBouncerServer::endpoint))
    }

    /// A request may take half the TTL. With a seventh of a core, the first requests after a
    /// restart take more than a second.
    fn ttl(&self) -> Duration {
        Duration::from_secs(4)
    }

    /// Only marks the session as expired. The backend must remove it.
    async fn expire_session(&self, id: &str) {
        self.admin_query(
            "UPDATE leasehold.sessions SET expires_at = clock_timestamp() WHERE id = $1",
            &[&id],
        )
        .await;
    }

    async fn remove_queue(&self, path: &KeyPath) {
        let entries = "SELECT leasehold.remove_entry(queue, attempt) FROM leasehold.entries WHERE queue = $1";
        for statement in [entries, "DELETE FROM leasehold.tombstones WHERE queue = $1"] {
            self.admin_query(statement, &[&path.as_str()]).await;
        }
    }

    /// Since no other program writes to the tables, this adds a foreign queue *below* the path and
    /// sends malformed notifications.
    async fn insert_foreign_data(&self, path: &KeyPath) {
        self.admin_query(
            "INSERT INTO leasehold.sessions VALUES ('stranger', '1 s', now() + '1 day') ON CONFLICT DO NOTHING",
            &[],
        )
        .await;

        let below = format!("{}/below", path.as_str());
        self.admin_query(
            "INSERT INTO leasehold.entries VALUES ($1, 1, repeat('e', 32), 1, 'stranger', 'x', '') ON CONFLICT DO NOTHING",
            &[&below],
        )
        .await;

        for payload in
            ["", "hello", "- 1 2", "+ x", "- 99999999999999999999 00000000000000000000000000000001", "\u{7f}"]
        {
            let notify = "SELECT pg_notify('leasehold_' || id, $1) FROM leasehold.sessions";
            for payload in [payload.to_owned(), format!("w{path} {payload}"), format!("o{path} {payload}")] {
                self.admin_query(notify, &[&payload]).await;
            }
        }
    }

    /// Lists entries as `<path>/<attempt>`, tombstones with a `!`, and registers by path. The
    /// prefix is literal. Rows of expired sessions are omitted: they stay until the next sweep, and
    /// a test may have no session left to sweep.
    async fn list_keys(&self, prefix: &str) -> Vec<String> {
        let everything = "WITH living AS (SELECT id FROM leasehold.sessions WHERE expires_at > clock_timestamp())
            SELECT line FROM (
                SELECT queue || '/' || attempt AS line FROM leasehold.entries JOIN living ON id = session
                UNION ALL SELECT queue || '/!' || attempt FROM leasehold.tombstones JOIN living ON id = session
                UNION ALL SELECT path FROM leasehold.registers
            ) AS lines WHERE starts_with(line, $1)";
        self.admin_query(everything, &[&prefix]).await.iter().map(|row| row.get(0)).collect()
    }

    async fn dump(&self) -> Vec<String> {
        let rows = "SELECT id FROM leasehold.sessions UNION ALL SELECT e::text FROM leasehold.entries e
            UNION ALL SELECT r::text FROM leasehold.registers r";
        self.admin_query(rows, &[]).await.iter().map(|row| row.get(0)).collect()
    }

    async fn cut(&self) {
        self.proxy.cut();
    }

    async fn heal(&self) {
        self.proxy.heal();
    }

    /// Drops the replies on new connections too.
    async fn cut_replies(&self) {
        self.proxy.cut_after_reply_bytes(0);
        self.proxy.drop_replies();
    }

    async fn hold_replies(&self) {
        self.proxy.hold_replies();
    }

    async fn drop_notifications(&self) {
        self.proxy.drop_notifications();
    }

    async fn restart(&self) {
        self.server.kill().await;
        self.server.restart().await;
    }

    async fn back_up(&self) {
        self.server.back_up().await;
    }

    async fn restore(&self) {
        self.server.restore().await;
        self.server.restart().await;
    }

    /// There is no history. After a gap in the notifications, the current state is loaded.
    async fn compact(&self) {}

    fn address(&self) -> String {
        self.proxy.endpoint()
    }

    /// Every connection specifies a user, so connecting without credentials only omits the
    /// password.
    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend> {
        let default = if self.has_users.load(Ordering::Relaxed) { Access::USER } else { "leasehold" };
        let (user, password) = access.login.unwrap_or_else(|| (default.to_owned(), "".into()));
        let config = PostgresConfig::new(access.hosts).user(user, password).database("postgres");
        let config = config.resolver(access.resolver);
        Arc::new(PostgresBackend::new(config.disable_tls()).expect("a sound configuration"))
    }

    /// Grants permissions for all namespaces, because they share the same tables.
    async fn require_password(&self, _namespace: &Namespace, password: &str) {
        self.server.retire();
        self.has_users.store(true, Ordering::Relaxed);

        let user = Access::USER;
        let reader = Access::READER;
        let guest = Access::GUEST;
        self.admin_execute(&[
            &format!("CREATE ROLE {user} LOGIN PASSWORD '{password}'"),
            &format!("CREATE ROLE {guest} LOGIN PASSWORD '{password}'"),
            &format!("CREATE ROLE {reader} LOGIN PASSWORD '{password}'"),
            &format!("ALTER ROLE {reader} SET default_transaction_read_only = on"),
            &format!("GRANT USAGE ON SCHEMA leasehold TO {reader}"),
            &format!("GRANT SELECT ON ALL TABLES IN SCHEMA leasehold TO {reader}"),
        ])
        .await;

        let grants = leasehold_postgres::schema::grant_sql(user).expect("a valid role");
        self.admin_execute(&grants.lines().collect::<Vec<_>>()).await;

        if let Some(pooler) = &self.pooler {
            return pooler.require_passwords().await;
        }

        let file = self.server.dir().join("data/pg_hba.conf");
        std::fs::write(file, CLIENT_AUTHENTICATION).expect("the file is written");
        // A reload would not tell when the file applies.
        self.restart().await;
    }

    async fn change_password(&self, password: &str) {
        self.admin_execute(&[&format!("ALTER ROLE {} PASSWORD '{password}'", Access::USER)]).await;
    }

    async fn set_storage_full(&self, full: bool) {
        self.admin_execute(if full { &FILL_DISK } else { &[FREE_DISK] }).await;
    }

    async fn set_connections_full(&self, full: bool) {
        if let Some(pooler) = &self.pooler {
            let limit = if full { 0 } else { 1000 };
            return command_pooler(pooler, &format!("SET max_client_conn = {limit}")).await;
        }
        let limit = if full { 0 } else { -1 };
        self.admin_execute(&[&format!("ALTER ROLE {} CONNECTION LIMIT {limit}", Access::USER)]).await;
    }
}
