//! Distributed locks, leader election, scheduled jobs and work partitions for Tokio, on etcd,
//! ZooKeeper, Redis, PostgreSQL, Kubernetes, SQLite or in memory.
//!
//! ```
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // Or etcd://host:2379, zookeeper://host:2181, redis://host:6379, postgres://host/database.
//! // For the processes of one machine, without a server: sqlite:///path/to/locks.db.
//! let coordinator = leasehold::connect("memory://").await?;
//! coordinator.mutex("cache/users").with(async |held| {
//!     // The lock is held here. Pass the token to the protected resource.
//!     println!("token {}", held.fencing_token());
//! }).await?; // an error if the lock was lost
//!
//! // Limit the wait, but not the work. A lock that stays busy is an error of the kind `Busy`.
//! let timeout = std::time::Duration::from_millis(500);
//! let guard = coordinator.mutex("user/7").try_lock_for(timeout).await?;
//! guard.with(async |_held| { /* dropped if the lock is lost */ }).await?;
//!
//! coordinator.shutdown(std::time::Duration::from_secs(10)).await?;
//! # Ok(()) }
//! # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
//! ```
//!
//! A lock cannot stop a paused holder from writing after the lock has expired. The resource must
//! reject such writes by their token; see [`fencing`].
//!
//! - [Getting started](guide::starting) shows a failover on etcd in ten minutes.
//! - The everyday jobs are [locking](guide::locking), [leading](guide::leading),
//!   [scheduling](guide::scheduling), [caching](guide::caching), [partitions](guide::groups) and
//!   [data synchronisation](guide::syncing).
//! - The [`guide`] also has a page per service, such as [etcd](guide::etcd) and
//!   [ZooKeeper](guide::zookeeper), and the [known limits](guide::limits).
//! - [`blocking`] is the API for programs without async.
//! - Each service implements the trait [`LockBackend`](backend::LockBackend), and all share
//!   [one generic recipe](guide::architecture). [`Connector`] adds third-party backends.
//!
//! # Recipes
//!
//! The [`Coordinator`] creates most recipes by name. They work the same on every service.
//!
//! | Purpose | Recipes |
//! |---|---|
//! | Limit concurrent access | [`Mutex`], [`CohortMutex`], [`RwLock`], [`Semaphore`] |
//! | Lock several names or services | [`MultiLock`] (all), [`QuorumLock`] (a majority) |
//! | Elect a leader, divide work | [`Election`], [`Group`], [`Partition`] |
//! | Wait for processes | [`Barrier`], [`DoubleBarrier`], [`CountDownLatch`] |
//! | Run a periodic job on one replica | [`Schedule`] |
//! | Run a job once, store small values | [`Once`], [`Register`], [`Counter`] |
//! | Fill a cache with a single load | [`SingleFlight`] |
//! | List holders, force a release | [`Admin`] |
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
//! Each service has a feature: `etcd`, `zookeeper`, `postgres`, `redis`, `kubernetes` and
//! `sqlite-bundled`. The defaults are `memory` and `tracing`. The guide lists [all
//! features](guide::adding#cargo-features).

#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "blocking")]
pub mod blocking;
mod connect;
mod connector;
pub mod guide;

pub use connect::{builder, connect, connect_lazy};
pub use connector::Connector;
#[cfg(feature = "signal")]
pub use leasehold_core::shutdown_signal;
pub use leasehold_core::{
    BoxError, Coordinator, CoordinatorBuilder, Election, Error, ErrorKind, FencingToken, Guard, Held, Hold,
    IntoValue, Leadership, Lock, Loss, LossCause, LossReason, Mutex, MutexGuard, Once, OptionalExt, Register,
    RwLock, RwLockReadGuard, RwLockWriteGuard, Schedule, Semaphore, SemaphorePermit, SharedGuard,
    SingleFlight, Timetable,
};
#[doc(no_inline)]
pub use leasehold_core::{Bytes, CancellationToken, Stream, tokio};
#[doc(inline)]
pub use leasehold_core::{
    admin, backend, barrier, cohort, composite, config, election, fencing, group, interop, observability,
    once, register, schedule,
};

/// TLS settings for all services. A URL has [the same options](guide::urls#tls-options).
#[cfg(any(feature = "etcd-tls", feature = "postgres-tls", feature = "redis-tls", feature = "zookeeper-tls"))]
pub mod tls {
    pub use leasehold_tls::{Tls, TlsErrorKind};
}

/// The in-process backend, with [`MemoryService`](memory::MemoryService) for application tests.
#[cfg(feature = "memory")]
pub mod memory {
    pub use leasehold_memory::{Backup, Call, Fault, MemoryBackend, MemoryService, Operation};
}

/// The etcd backend, for configuration in code or use of an existing client.
#[cfg(feature = "etcd")]
pub mod etcd {
    #[doc(no_inline)]
    pub use leasehold_etcd::etcd_client;
    pub use leasehold_etcd::{EtcdBackend, EtcdConfig};
}

/// The ZooKeeper backend, for configuration in code or use of an existing client.
#[cfg(feature = "zookeeper")]
pub mod zookeeper {
    #[doc(no_inline)]
    pub use leasehold_zookeeper::zookeeper_client;
    pub use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
}

/// The PostgreSQL backend, for configuration in code. See also [the guide](guide::postgres).
#[cfg(feature = "postgres")]
pub mod postgres {
    pub use leasehold_postgres::{PostgresBackend, PostgresConfig, schema};
}

/// The Redis backend, for configuration in code and for [locks](redis::SingleKeyLock) shared with
/// redis-py.
#[cfg(feature = "redis")]
pub mod redis {
    pub use leasehold_redis::{
        RedisBackend, RedisConfig, SingleKeyClient, SingleKeyClientBuilder, SingleKeyGuard, SingleKeyHeld,
        SingleKeyHolder, SingleKeyLock,
    };
}

/// The SQLite backend, for configuration in code. See also [the guide](guide::sqlite).
#[cfg(feature = "sqlite")]
pub mod sqlite {
    pub use leasehold_sqlite::SqliteBackend;
}

/// The Kubernetes backend, for configuration in code. See also [the guide](guide::kubernetes).
#[cfg(feature = "kubernetes")]
pub mod kubernetes {
    pub use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
}
