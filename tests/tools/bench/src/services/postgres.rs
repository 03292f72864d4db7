//! The peers and server counters of PostgreSQL.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use async_trait::async_trait;
use leasehold_fixtures::servers::PostgresServer;
use tokio_postgres::{NoTls, Statement};

use super::{Counters, Counts, SERVER, Setup, Started};
use crate::options::Options;
use crate::peers::{Client, Library, Native, Release};
use crate::{Failure, baselines};

const SETTINGS: [&str; 5] = [
    "shared_preload_libraries=pg_stat_statements",
    // Two connections for each of 500 sessions, and the other peers.
    "max_connections=1200",
    // PostgreSQL's defaults. The fixtures' server has smaller values.
    "shared_buffers=128MB",
    "min_wal_size=80MB",
    "max_wal_size=1GB",
];

/// Counts the statements of other clients, and the transactions that wrote.
const COUNT: &str =
    "SELECT coalesce(sum(calls), 0)::float8, pg_snapshot_xmax(pg_current_snapshot())::text::float8
    FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'";

pub(super) async fn start(options: &Options) -> Result<Started, Failure> {
    let server = options.setting.server_options();
    let server = SETTINGS.iter().fold(server, |server, setting| server.arg(format!("--{setting}")));
    let server = PostgresServer::try_start(server).await?;
    let direct = server.endpoint();
    let url = server.url("bench");
    let pid = server.pid();

    let client = connect(&direct).await?;
    client
        .batch_execute(&format!("CREATE EXTENSION pg_stat_statements; {}", baselines::postgres::TABLE))
        .await?;

    let version: String = client.query_one("SHOW server_version", &[]).await?.try_get(0)?;
    let version = version.split(' ').next().unwrap_or_default();
    let facts = vec![(SERVER, format!("PostgreSQL {version}")), ("settings", SETTINGS.join(", "))];
    let statistics = Statistics { client, _server: server };
    let setup = Setup::new(options, direct.clone(), [pid], facts, statistics).await?;

    let endpoint = &setup.endpoint;
    let ttl = options.ttl();
    let peers = vec![
        Native::boxed(Library::Leasehold, &url.replace(&direct, endpoint), ttl),
        Native::boxed(Library::AdvisoryLock, endpoint, ttl),
        Native::boxed(Library::PostgresBaseline, endpoint, ttl),
    ];
    Ok((setup, peers))
}

async fn connect(endpoint: &str) -> Result<tokio_postgres::Client, Failure> {
    let url = format!("postgres://leasehold@{endpoint}/postgres");
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await?;
    // After an error of the connection, the client's requests fail.
    tokio::spawn(connection);
    Ok(client)
}

/// The counters, read over a single connection. A new connection would start a server process.
struct Statistics {
    client: tokio_postgres::Client,
    _server: PostgresServer,
}

#[async_trait(?Send)]
impl Counters for Statistics {
    async fn read(&self, _peer: &str) -> Result<Counts, Failure> {
        let row = self.client.query_typed_one(COUNT, &[]).await?;
        Ok(vec![("requests", row.try_get(0)?), ("commits", row.try_get(1)?)])
    }
}

/// A lock that consists of two prepared statements. Their parameter is a hash of the name.
pub(crate) struct Statements {
    client: Arc<tokio_postgres::Client>,
    lock: Statement,
    release: Statement,
}

impl Statements {
    pub(crate) async fn prepare(endpoint: &str, lock: &str, release: &str) -> Result<Self, Failure> {
        let client = Arc::new(connect(endpoint).await?);
        Ok(Self { lock: client.prepare(lock).await?, release: client.prepare(release).await?, client })
    }
}

#[async_trait]
impl Client for Statements {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let key = BuildHasherDefault::<DefaultHasher>::new().hash_one(name).cast_signed();
        self.client.execute(&self.lock, &[&key]).await?;
        let client = self.client.clone();
        let release = self.release.clone();
        Ok(Box::pin(async move { Ok(client.execute(&release, &[&key]).await.map(drop)?) }))
    }
}
