//! The libraries in Rust, and the baselines.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use super::{advisory_lock, etcd_lock, file_lock, leasehold, rslock, single_key, zookeeper_client};
use crate::contest::{Contest, Recipe};
use crate::results::Work;
use crate::{Failure, baselines};

/// A held lock. Awaiting the future releases the lock, and waits for the server's reply.
pub(crate) type Release = BoxFuture<'static, Result<(), Failure>>;

/// A connection with its own session.
#[async_trait]
pub(crate) trait Client: Send + Sync {
    /// Acquires a mutex.
    async fn lock(&self, name: &str) -> Result<Release, Failure>;

    /// Acquires the recipe of a contest as the task with this number.
    async fn acquire(&self, name: &str, _contest: Contest, _task: usize) -> Result<Release, Failure> {
        self.lock(name).await
    }

    /// Joins the group. The stream has the numbers of members.
    async fn join(&self) -> Result<(Release, BoxStream<'static, usize>), Failure> {
        Err("the library has no groups".into())
    }

    /// Closes the session, unless dropping it is enough.
    async fn close(&self) -> Result<(), Failure> {
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Library {
    Leasehold,
    SingleKey,
    Rslock,
    EtcdLock,
    ZooKeeperClient,
    AdvisoryLock,
    FileLock,
    EtcdBaseline,
    ZooKeeperBaseline,
    PostgresBaseline,
    RedisBaseline,
    SqliteBaseline,
}

impl Library {
    const BASELINE: &str = "the floor";

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Leasehold => "leasehold",
            Self::SingleKey => "leasehold's SingleKeyLock",
            Self::Rslock => "rslock",
            Self::EtcdLock => "etcd's lock call",
            Self::ZooKeeperClient => "zookeeper-client",
            Self::AdvisoryLock => "advisory lock",
            Self::FileLock => "file lock",
            _ => Self::BASELINE,
        }
    }

    /// Returns the version of the library's crate in this build.
    pub(super) fn version(self) -> Option<String> {
        let packages = include_str!("../../../../../Cargo.lock");
        let (_, rest) = packages.split_once(&format!("name = \"{}\"\nversion = \"", self.name()))?;
        rest.split('"').next().map(str::to_owned)
    }

    pub(super) fn supports(self, work: Work) -> bool {
        let is_at_once = matches!(work, Work::AtOnce(_) | Work::AtOnceNew { .. });
        match (self, work) {
            (Self::Leasehold, _) | (_, Work::Free | Work::NewNames) => true,
            _ if self.name() == Self::BASELINE => false,
            // A waiting file lock would block the benchmark's thread.
            (Self::FileLock, Work::Contended(_) | Work::AtOnce(_) | Work::AtOnceNew { .. }) => false,
            (_, Work::Contended(contest)) => contest.recipe == Recipe::Mutex,
            _ => is_at_once || matches!(work, Work::Handoff | Work::Takeover | Work::Restart),
        }
    }

    pub(crate) async fn connect(self, address: &str, ttl: Duration) -> Result<Arc<dyn Client>, Failure> {
        Ok(match self {
            Self::Leasehold => Arc::new(leasehold::connect(address, ttl).await?),
            Self::SingleKey => Arc::new(single_key::connect(address, ttl).await?),
            Self::Rslock => Arc::new(rslock::connect(address, ttl)),
            Self::EtcdLock => Arc::new(etcd_lock::connect(address, ttl).await?),
            Self::ZooKeeperClient => Arc::new(zookeeper_client::connect(address, ttl).await?),
            Self::AdvisoryLock => Arc::new(advisory_lock::connect(address).await?),
            Self::FileLock => Arc::new(file_lock::connect(address)),
            Self::EtcdBaseline => Arc::new(baselines::etcd::connect(address).await?),
            Self::ZooKeeperBaseline => Arc::new(baselines::zookeeper::connect(address).await?),
            Self::PostgresBaseline => Arc::new(baselines::postgres::connect(address).await?),
            Self::RedisBaseline => Arc::new(baselines::redis::connect(address).await?),
            Self::SqliteBaseline => Arc::new(baselines::sqlite::connect(address)?),
        })
    }
}
