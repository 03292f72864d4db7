//! Control and inspection of the services under test.

mod etcd;
mod kubernetes;
mod postgres;
mod redis;
mod servers;
mod sqlite;
mod zookeeper;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use leasehold_fixtures::servers::ServerOptions;
use serde::{Deserialize, Serialize};

use crate::event_log::{EventLog, ObservedEntry};

pub use etcd::EtcdService;
pub(crate) use etcd::connect as etcd_connect;
pub use kubernetes::KubernetesService;
pub use postgres::PostgresService;
pub(crate) use postgres::connect as postgres_connect;
pub use redis::RedisService;
pub use servers::Servers;
pub use sqlite::SqliteService;
pub use zookeeper::ZooKeeperService;

/// The tick of the ZooKeeper servers.
pub const ZOOKEEPER_TICK: Duration = Duration::from_millis(500);

/// A service under test.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceKind {
    /// Three etcd servers.
    Etcd,
    /// Three ZooKeeper servers.
    ZooKeeper,
    /// One Redis server with an append-only file.
    Redis,
    /// One PostgreSQL server.
    Postgres,
    /// A file, without a server.
    Sqlite,
    /// Two API servers over one etcd server.
    Kubernetes,
}

impl ServiceKind {
    /// All services.
    pub const ALL: [ServiceKind; 6] = [
        ServiceKind::Etcd,
        ServiceKind::ZooKeeper,
        ServiceKind::Redis,
        ServiceKind::Postgres,
        ServiceKind::Sqlite,
        ServiceKind::Kubernetes,
    ];

    /// The services with servers and connections.
    pub const WITH_SERVERS: [ServiceKind; 5] = [
        ServiceKind::Etcd,
        ServiceKind::ZooKeeper,
        ServiceKind::Redis,
        ServiceKind::Postgres,
        ServiceKind::Kubernetes,
    ];

    /// The services in which a single process has the data, as disk faults require.
    pub const SINGLE_PROCESS: [ServiceKind; 3] =
        [ServiceKind::Etcd, ServiceKind::ZooKeeper, ServiceKind::Redis];

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ServiceKind::Etcd => "etcd",
            ServiceKind::ZooKeeper => "zookeeper",
            ServiceKind::Redis => "redis",
            ServiceKind::Postgres => "postgres",
            ServiceKind::Sqlite => "sqlite",
            ServiceKind::Kubernetes => "kubernetes",
        }
    }

    /// Returns `true` if the service's backend declares `safe_deadline`.
    pub fn has_safe_deadline(self) -> bool {
        match self {
            ServiceKind::Etcd | ServiceKind::ZooKeeper | ServiceKind::Sqlite | ServiceKind::Kubernetes => {
                true
            }
            ServiceKind::Redis | ServiceKind::Postgres => false,
        }
    }

    /// Returns the session TTL for a run.
    pub fn ttl(self) -> Duration {
        match self {
            ServiceKind::Etcd
            | ServiceKind::Redis
            | ServiceKind::Postgres
            | ServiceKind::Sqlite
            | ServiceKind::Kubernetes => Duration::from_secs(3),
            // A renewal takes two requests, a tick apart.
            ServiceKind::ZooKeeper => Duration::from_secs(4),
        }
    }
}

impl FromStr for ServiceKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = ServiceKind::ALL.into_iter().find(|kind| kind.name() == text);
        found.ok_or_else(|| {
            format!("unknown service {text:?}; expected one of {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}

/// A running service.
///
/// Administrative requests may fail during a server fault. They then have no effect, or an unknown
/// effect.
#[async_trait]
pub trait Service: Send + Sync {
    /// Returns the kind of service.
    fn kind(&self) -> ServiceKind;

    /// Returns the servers.
    fn servers(&self) -> &dyn Servers;

    /// Returns the file that a worker needs: the database of SQLite, or a kubeconfig.
    fn file(&self) -> Option<PathBuf> {
        None
    }

    /// Terminates a worker's session.
    async fn end_session(&self, session: &str) -> Result<(), String>;

    /// Deletes a worker's entry.
    async fn delete_entry(&self, entry: &ObservedEntry) -> Result<(), String>;

    /// Deletes a queue's empty directory, if the service has directories.
    async fn delete_directory(&self, _lock: &str) -> Result<(), String> {
        Ok(())
    }

    /// Compacts the service's history, if any.
    async fn compact(&self) -> Result<(), String> {
        Ok(())
    }

    /// Returns a server with diverged data, if the servers detected a mismatch since the last call.
    async fn diverged_server(&self) -> Option<usize> {
        None
    }

    /// Deletes the data of a stopped server, which later copies all data from its peers.
    fn wipe(&self, _server: usize) {}

    /// Replaces a stopped server with an empty server.
    async fn replace(&self, server: usize) {
        // The remaining servers must elect a leader before the empty server joins.
        while self.servers().leader().await.is_none() {}
        self.wipe(server);
        self.servers().respawn(server).await;
    }

    /// Returns `true` if any server replies to the service's own client within some seconds.
    async fn serves(&self) -> bool;

    /// Starts recording the service's queue changes, until the event log is closed.
    fn start_event_log(&self, event_log: EventLog);

    /// Lists the remaining entries, tombstones, sessions and leases.
    async fn leftovers(&self, namespace: &str) -> Result<Vec<String>, String>;

    /// Lists the watches, including the event log's.
    async fn watches(&self) -> Vec<String>;

    /// Counts keys and watches for the leak monitor. Counts may be missing during a server fault.
    async fn object_counts(&self, namespace: &str) -> Vec<(String, f64)>;
}

/// Starts the servers of a service.
pub async fn start(kind: ServiceKind, options: ServerOptions) -> Box<dyn Service> {
    match kind {
        ServiceKind::Etcd => Box::new(EtcdService::start(options).await),
        ServiceKind::ZooKeeper => Box::new(ZooKeeperService::start(options).await),
        ServiceKind::Redis => Box::new(RedisService::start(options).await),
        ServiceKind::Postgres => Box::new(PostgresService::start(options).await),
        ServiceKind::Sqlite => Box::new(SqliteService::start().await),
        ServiceKind::Kubernetes => Box::new(KubernetesService::start(options).await),
    }
}

/// Returns `true` as soon as any future returns `true`.
async fn any(asked: impl Iterator<Item = impl Future<Output = bool>>) -> bool {
    let mut asked: FuturesUnordered<_> = asked.collect();
    while let Some(is_so) = asked.next().await {
        if is_so {
            return true;
        }
    }
    false
}
