//! Distributed locks and leader election for Tokio, on etcd, ZooKeeper, Redis or in memory.
//!
//! ```
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // Or etcd://host:2379, zookeeper://host:2181, redis://host:6379.
//! let coordinator = leasehold::connect("memory://").await?;
//! coordinator.mutex("cache/users").with(async |held| {
//!     // The lock is held here. Pass the token to the protected resource.
//!     println!("token {}", held.fencing_token());
//! }).await?; // an error if the lock was lost
//!
//! // Limit the wait, but not the work.
//! match coordinator.mutex("user/7").try_lock_for(std::time::Duration::from_millis(500)).await? {
//!     Some(guard) => guard.with(async |_held| { /* dropped if the lock is lost */ }).await?,
//!     None => println!("busy"),
//! }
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
//! - [Locks in an application](guide::locking) shows timeouts, errors and generic code.
//! - The [`guide`] covers scheduled jobs, testing, timeouts, Kubernetes, security and errors.
//! - [`blocking`] is the API for programs without async.
//! - [`Connector`] adds third-party backends.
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
//! | Run a job once, store small values | [`Once`], [`Register`], [`Counter`] |
//! | Fill a cache with a single load | [`SingleFlight`] |
//! | List holders, force a release | [`Admin`] |
//!
//! # Features
//!
//! | Feature | Enables | Build dependencies |
//! |---|---|---|
//! | `memory` (default) | `memory://`, [`memory`] | none |
//! | `etcd` | `etcd://`, [`etcd`] | `protoc` |
//! | `etcd-tls` | also `etcds://` | `protoc`, a C compiler |
//! | `zookeeper` | `zookeeper://`, [`zookeeper`] | none |
//! | `zookeeper-sasl` | also SASL users (`auth=sasl`) | none |
//! | `zookeeper-tls` | also `zookeepers://` | a C compiler |
//! | `redis` | `redis://`, [`redis`] | none |
//! | `redis-tls` | also `rediss://` | a C compiler |
//! | `tracing` (default), `metrics` | spans, events and metrics; see [`observability`] | none |
//! | `serde` | a serializable [`FencingToken`], a typed [`Register`] | none |

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod blocking;
mod connect;
mod connector;
pub mod guide;

pub use connect::{builder, connect, connect_lazy};
pub use connector::Connector;
pub use leasehold_core::endpoints::{Host, Resolver};
#[doc(inline)]
pub use leasehold_core::fencing;
#[doc(inline)]
pub use leasehold_core::observability;
pub use leasehold_core::{
    Admin, BackendError, BackendErrorKind, Bucket, Candidate, Capabilities, ClientLayout, ClockSkew,
    CohortConfig, CohortMutex, CohortMutexGuard, CompositeGuard, CompositeHeld, CompositeMember,
    ContenderInfo, ContenderState, Coordinator, CoordinatorBuilder, DEFAULT_TTL, DoubleBarrier,
    DoubleBarrierGuard, Election, EntryDetails, EntryId, Error, ErrorKind, FencingToken, Finding,
    ForeignPath, Group, GroupEvent, Guard, Held, Histogram, Hold, HolderInfo, JobResult, Kind, LeaderStream,
    Leadership, Lock, LockBackend, LossReason, MAX_NAME_BYTES, Member, MemberEvents, MemberId, MemberStream,
    Membership, Mode, MultiLock, Mutex, MutexGuard, NameError, Namespace, OwnedItem, ParseClientLayoutError,
    ParseEntryIdError, ParseModeError, ParseTokenError, Partition, PersistentMembership, PollHook,
    QueueStream, QuorumLock, RandomSource, Recipe, Released, RwLock, RwLockReadGuard, RwLockWriteGuard,
    Scheme, Secret, Semaphore, SemaphorePermit, ServerReport, ServiceUrl, SessionState, Severity,
    SharedGuard, Stats, Status, StatusReceiver, Stored,
};
pub use leasehold_core::{
    Barrier, Completion, CountDownLatch, Counter, Occurrence, OccurrenceState, Once, ParseDurationError,
    Register, SingleFlight, Updated, VersionedValue, parse_duration,
};

/// TLS settings for all services. See [`connect`] for the URL options.
#[cfg(any(feature = "etcd-tls", feature = "redis-tls", feature = "zookeeper-tls"))]
pub mod tls {
    pub use leasehold_tls::{Tls, TlsErrorKind};
}

/// The in-process backend, with [`MemoryService`](memory::MemoryService) for application tests.
#[cfg(feature = "memory")]
pub mod memory {
    pub use leasehold_core::{AttemptId, Entry, KeyPath};
    pub use leasehold_memory::{
        Call, EntryEvent, EntryEventKind, Fault, MemoryBackend, MemoryService, Operation, RemovalReason,
    };
}

/// The etcd backend, for configuration in code or use of an existing client.
#[cfg(feature = "etcd")]
pub mod etcd {
    pub use leasehold_etcd::{EtcdBackend, EtcdConfig};
}

/// The ZooKeeper backend, for configuration in code or use of an existing client.
#[cfg(feature = "zookeeper")]
pub mod zookeeper {
    pub use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
}

/// The Redis backend, for configuration in code, checks of server settings, and
/// [locks](redis::SingleKeyLock) shared with redis-py.
#[cfg(feature = "redis")]
pub mod redis {
    pub use leasehold_redis::{
        RedisBackend, RedisConfig, ServerSettings, SingleKeyClient, SingleKeyClientBuilder, SingleKeyGuard,
        SingleKeyHeld, SingleKeyHolder, SingleKeyLock,
    };
}
