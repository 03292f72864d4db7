//! The peers and server counters of PostgreSQL.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::PostgresServer;
use tokio_postgres::{Client, NoTls};

use crate::Failure;
use crate::options::Setting;
use crate::peers::{Peer, SqlLock, SqlTransaction};
use crate::run::{Counts, Setup, Target};

const SETTINGS: [&str; 5] = [
    "shared_preload_libraries=pg_stat_statements",
    // Two connections for each of 500 sessions, and the other peers.
    "max_connections=1200",
    // PostgreSQL's defaults. The fixtures' server has smaller values.
    "shared_buffers=128MB",
    "min_wal_size=80MB",
    "max_wal_size=1GB",
];

/// A session listens for five seconds after its last use of a queue. Every notification wakes every
/// listener of the database, so the next peer must wait for this long.
const LISTENING: Duration = Duration::from_millis(5_500);

/// Counts the statements of other clients, and the transactions that wrote.
const COUNT: &str =
    "SELECT coalesce(sum(calls), 0)::float8, pg_snapshot_xmax(pg_current_snapshot())::text::float8
    FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'";

pub(crate) async fn set_up(setting: Setting) -> Result<Setup, Failure> {
    let options = setting.server_options();
    let options = SETTINGS.iter().fold(options, |options, setting| options.arg(format!("--{setting}")));
    let server = PostgresServer::try_start(options).await?;
    let (direct, url) = (server.endpoint(), server.url("bench"));
    let client = connect(&direct).await?;
    client.batch_execute("CREATE EXTENSION pg_stat_statements").await?;
    let version: String = client.query_one("SHOW server_version", &[]).await?.try_get(0)?;
    let facts = vec![("server", format!("PostgreSQL {version}")), ("settings", SETTINGS.join(", "))];
    let mut setup = Setup::new(setting, server, facts, |server| Counters { client, _server: server }).await?;
    let endpoint = setup.endpoint.clone();
    setup.peers.push(Box::new(SqlLock::floor(&endpoint).await?));
    setup.add_leasehold(&url.replace(&direct, &endpoint)).await?;
    setup.peers.push(Box::new(SqlLock::advisory(&endpoint).await?));
    setup.peers.push(Box::new(SqlTransaction::unfenced(&endpoint).await?));
    setup.peers.push(Box::new(SqlTransaction::fenced(&endpoint).await?));
    setup.rest = LISTENING;
    Ok(setup)
}

pub(crate) async fn connect(endpoint: &str) -> Result<Client, Failure> {
    let url = format!("postgres://leasehold@{endpoint}/postgres");
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
    // After an error of the connection, the client's requests fail.
    tokio::spawn(connection);
    Ok(client)
}

/// Reads the counters over a single connection. A new connection would start a server process.
struct Counters {
    client: Client,
    _server: PostgresServer,
}

#[async_trait]
impl Target for Counters {
    async fn counts(&self, _client: &dyn Peer) -> Result<Counts, Failure> {
        let row = self.client.query_typed_one(COUNT, &[]).await?;
        Ok(vec![("requests", row.try_get(0)?), ("commits", row.try_get(1)?)])
    }
}
