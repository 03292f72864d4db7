//! PostgreSQL as a [`TestService`]: a dedicated server behind a proxy, with administrator access.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::{KeyPath, LockBackend};
use leasehold_postgres::{PostgresBackend, PostgresConfig};
use leasehold_testkit::contract::TestService;
use leasehold_testkit::proxy::{Frame, Framing, Proxy};
use leasehold_testkit::servers::{PostgresServer, ServerOptions};
use leasehold_testkit::services::{PooledServer, ServerPool};
use tokio_postgres::{Client, Error, NoTls, types::ToSql};

pub(crate) async fn client(endpoint: &str) -> Result<Client, Error> {
    let (host, port) = endpoint.split_once(':').expect("host:port");
    let config = format!("host={host} port={port} user=leasehold dbname=postgres");
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Returns a backend for a single server, which need not be running yet.
pub(crate) fn connect(endpoint: &str) -> Arc<dyn LockBackend> {
    let config = PostgresConfig::new([endpoint]).user("leasehold", "").database("postgres");
    Arc::new(PostgresBackend::new(config).expect("a sound configuration"))
}

/// The server's messages: a type, and a length that includes itself.
#[derive(Default)]
struct PostgresFraming;

impl Framing for PostgresFraming {
    fn next_frame(&mut self, bytes: &[u8]) -> Option<Frame> {
        let (kind, rest) = bytes.split_first()?;
        let length = 1 + u32::from_be_bytes(*rest.first_chunk()?) as usize;
        (length <= bytes.len()).then_some(Frame { length, is_notification: *kind == b'A' })
    }
}

static SERVER_POOL: ServerPool<PostgresServer> = ServerPool::new();

struct PostgresTestService {
    server: PooledServer<PostgresServer>,
    proxy: Proxy,
}

pub(crate) async fn postgres() -> Arc<dyn TestService> {
    let server =
        SERVER_POOL.reuse_or_start(reset_server, PostgresServer::start(ServerOptions::default())).await;
    let proxy = Proxy::start_with_framing::<PostgresFraming>(&server.endpoint()).await;
    // Administrator queries need the tables before the first session opens.
    let admin = client(&server.endpoint()).await.expect("it serves");
    admin.batch_execute(include_str!("../../src/layout.sql")).await.expect("the layout is made");
    Arc::new(PostgresTestService { server, proxy })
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
    /// Runs a statement as the administrator, bypassing the backend.
    async fn admin_query(&self, statement: &str, with: &[&(dyn ToSql + Sync)]) -> Vec<tokio_postgres::Row> {
        let admin = client(&self.server.endpoint()).await.expect("the server serves");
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
        connect(&self.server.endpoint())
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
        for table in ["entries", "tombstones"] {
            self.admin_query(&format!("DELETE FROM leasehold.{table} WHERE queue = $1"), &[&path.as_str()])
                .await;
        }
    }

    /// The tables reject malformed rows. So this adds a foreign queue *below* the path, and sends
    /// malformed notifications.
    async fn insert_foreign_data(&self, path: &KeyPath) {
        self.admin_query(
            "INSERT INTO leasehold.sessions VALUES ('stranger', '1 s', now() + '1 day') ON CONFLICT DO NOTHING",
            &[],
        )
        .await;
        let below = format!("{}/below", path.as_str());
        self.admin_query(
            "INSERT INTO leasehold.entries VALUES ($1, repeat('e', 32), 1, 1, 'stranger', 'x', '') ON CONFLICT DO NOTHING",
            &[&below],
        )
        .await;
        for payload in
            ["", "hello", "- 1 2", "+ x", "- 99999999999999999999 00000000000000000000000000000001", "\u{7f}"]
        {
            self.admin_query("SELECT pg_notify(leasehold.channel($1), $2)", &[&path.as_str(), &payload])
                .await;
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
}
