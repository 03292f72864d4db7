//! Distributed locks, leader election, scheduled jobs and work partitioning for Tokio, on etcd,
//! ZooKeeper, Redis, PostgreSQL, Kubernetes, SQLite or in memory.
//!
//! When you run several replicas of an application, some things should still happen in only one
//! place at a time: migrating a schema, sending the nightly report, refilling a cache. leasehold
//! coordinates the replicas through a service that you already run. You choose the service with a
//! URL, and the rest of your code stays the same.
//!
//! # Example
//!
//! Call [`connect()`] to get a [`Coordinator`], then ask it for a lock by name:
//!
//! ```
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // In production, use a URL such as etcd://host:2379, zookeeper://host:2181,
//! // redis://host:6379 or postgres://host/database.
//! // To coordinate processes on one machine without a server, use sqlite:///path/to/locks.db.
//! let coordinator = leasehold::connect("memory://").await?;
//! coordinator.mutex("cache/users").with(async |held| {
//!     // The lock is held here. Pass the token to the protected resource.
//!     println!("token {}", held.fencing_token());
//! }).await?; // returns an error if the lock was lost
//!
//! // Wait up to 500 ms for the lock, then fail with `Busy`. The closure itself has no timeout.
//! let timeout = std::time::Duration::from_millis(500);
//! let guard = coordinator.mutex("user/7").try_lock_for(timeout).await?;
//! guard.with(async |_held| { /* cancelled if the lock is lost */ }).await?;
//!
//! coordinator.shutdown(std::time::Duration::from_secs(10)).await?;
//! # Ok(()) }
//! # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
//! ```
//!
//! The coordinator opens a *session* with the service and renews it in the background. If your
//! process crashes or can no longer reach the service, the session expires and its locks pass to
//! the next waiters.
//!
//! No distributed lock can stop a paused process from waking up and writing after its lock has
//! expired. To guard against this, send the lock's *fencing token* with every read and write, and
//! have the resource reject stale tokens. The [`fencing`] module shows how.
//!
//! # Where to go next
//!
//! - If you are new to leasehold, [Getting started](guide::starting) walks you through a failover
//!   on etcd in ten minutes.
//! - If you have a specific task in mind, read about [locking](guide::locking), [leader
//!   election](guide::leading), [scheduling jobs](guide::jobs), [preventing cache
//!   stampedes](guide::caching), [partitioning work](guide::partitions) or [synchronising
//!   data](guide::partitions#synchronising-data).
//! - Before you deploy, read the [known limits](guide::limits) and the [`guide`] page for your
//!   service, such as [etcd](guide::etcd) or [ZooKeeper](guide::zookeeper).
//! - If your program isn't async, use the [`blocking`] module.
//! - To support another service, implement the [`LockBackend`](backend::LockBackend) trait and
//!   register your backend with a [`Connector`]. All backends share [one generic locking
//!   algorithm](guide::architecture).
//!
//! # Recipes
//!
//! A *recipe* is a coordination primitive, such as a mutex or a barrier. Recipes have the same API
//! on every service, and you create most of them by passing a name to a method on [`Coordinator`].
//!
//! | Purpose | Recipes |
//! |---|---|
//! | Limit concurrent access | [`Mutex`], [`CohortMutex`], [`RwLock`], [`Semaphore`] |
//! | Lock several names or services | [`MultiLock`] (all), [`QuorumLock`] (a majority) |
//! | Elect a leader or divide up work | [`Election`], [`Group`], [`Partition`] |
//! | Wait for other processes | [`Barrier`], [`DoubleBarrier`], [`CountDownLatch`] |
//! | Run a periodic job on one replica | [`Schedule`] |
//! | Run a job once or store small values | [`Once`], [`Register`], [`Counter`] |
//! | Fill a cache with a single load | [`SingleFlight`] |
//! | List holders or force a release | [`Admin`] |
//!
//! [`Admin`]: admin::Admin
//! [`Barrier`]: barrier::Barrier
//! [`CohortMutex`]: cohort::CohortMutex
//! [`CountDownLatch`]: barrier::CountDownLatch
//! [`Counter`]: register::Counter
//! [`DoubleBarrier`]: barrier::DoubleBarrier
//! [`Group`]: group::Group
//! [`MultiLock`]: composite::MultiLock
//! [`Partition`]: group::Partition
//! [`QuorumLock`]: composite::QuorumLock
//!
//! # Features
//!
//! Enable the Cargo feature for the service you use: `etcd`, `zookeeper`, `postgres`, `redis`,
//! `kubernetes` or `sqlite-bundled`. Only `memory` and `tracing` are enabled by default. See the
//! guide for the [full list of features](guide::choosing#cargo-features).

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "blocking")]
pub mod blocking;
mod connect;
mod connector;
pub mod guide;

pub use connect::{builder, connect_lazy};
pub use connector::Connector;
#[cfg(feature = "signal")]
pub use leasehold_core::shutdown_signal;
pub use leasehold_core::{
    BoxError, Error, ErrorKind, FencingToken, Guard, Held, Hold, IntoValue, Loss, LossCause, LossReason,
    MutexGuard, Once, OptionalExt, RwLockReadGuard, RwLockWriteGuard, Schedule, SemaphorePermit, SharedGuard,
    SingleFlight, Timetable,
};
#[doc(no_inline)]
pub use leasehold_core::{Bytes, CancellationToken, Stream, tokio};
#[doc(inline)]
pub use leasehold_core::{
    admin, backend, barrier, cohort, composite, config, election, fencing, group, interop, observability,
    once, register, schedule,
};

// rustdoc's search ignores the aliases of a re-exported item unless the re-export repeats them.
#[doc(alias("CuratorFrameworkFactory", "newClient"))]
pub use connect::connect;
#[doc(alias("CuratorFramework", "NewSession"))]
pub use leasehold_core::Coordinator;
#[doc(alias = "CuratorFrameworkFactory")]
pub use leasehold_core::CoordinatorBuilder;
#[doc(alias("LeaderLatch", "LeaderSelector"))]
pub use leasehold_core::Election;
#[doc(alias = "Resign")]
pub use leasehold_core::Leadership;
#[doc(alias = "InterProcessLock")]
pub use leasehold_core::Lock;
#[doc(alias("InterProcessMutex", "InterProcessSemaphoreMutex"))]
pub use leasehold_core::Mutex;
#[doc(alias("SharedValue", "DistributedAtomicValue"))]
pub use leasehold_core::Register;
#[doc(alias("InterProcessReadWriteLock", "RWMutex"))]
pub use leasehold_core::RwLock;
#[doc(alias = "InterProcessSemaphoreV2")]
pub use leasehold_core::Semaphore;

/// TLS settings shared by the backends. You can also configure TLS through [URL
/// options](guide::connecting#tls-options).
#[cfg(any(feature = "etcd-tls", feature = "postgres-tls", feature = "redis-tls", feature = "zookeeper-tls"))]
pub mod tls {
    pub use leasehold_tls::{Tls, TlsErrorKind};
}

/// The in-process backend, whose [`MemoryService`](memory::MemoryService) lets you test your
/// application without a server.
#[cfg(feature = "memory")]
pub mod memory {
    pub use leasehold_memory::{Backup, Call, Fault, MemoryBackend, MemoryService, Operation};
}

/// Types for configuring the etcd backend in code or reusing an existing client.
#[cfg(feature = "etcd")]
pub mod etcd {
    #[doc(no_inline)]
    pub use leasehold_etcd::etcd_client;
    pub use leasehold_etcd::{EtcdBackend, EtcdConfig};
}

/// Types for configuring the ZooKeeper backend in code or reusing an existing client.
#[cfg(feature = "zookeeper")]
pub mod zookeeper {
    #[doc(no_inline)]
    pub use leasehold_zookeeper::zookeeper_client;
    pub use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
}

/// Types for configuring the [PostgreSQL backend](guide::postgres) in code.
#[cfg(feature = "postgres")]
pub mod postgres {
    pub use leasehold_postgres::{PostgresBackend, PostgresConfig, schema};
}

/// Types for configuring the Redis backend in code and for sharing [locks](redis::SingleKeyLock)
/// with redis-py.
#[cfg(feature = "redis")]
pub mod redis {
    pub use leasehold_redis::{
        RedisBackend, RedisConfig, SingleKeyClient, SingleKeyClientBuilder, SingleKeyGuard, SingleKeyHeld,
        SingleKeyHolder, SingleKeyLock,
    };
}

/// Types for configuring the [SQLite backend](guide::sqlite) in code.
#[cfg(feature = "sqlite")]
pub mod sqlite {
    pub use leasehold_sqlite::SqliteBackend;
}

/// Types for configuring the [Kubernetes backend](guide::kubernetes) in code.
#[cfg(feature = "kubernetes")]
pub mod kubernetes {
    pub use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
}
