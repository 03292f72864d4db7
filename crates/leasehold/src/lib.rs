//! Distributed locks for Tokio over pluggable coordination services: etcd, ZooKeeper, Redis, or this process alone.
//!
//! ```
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // Or etcd://host:2379, zookeeper://host:2181, redis://host:6379.
//! let coordinator = leasehold::connect("memory://").await?;
//! coordinator.mutex("cache/users").with(|held| async move {
//!     // Alone here. Hand held.fencing_token() to whatever the lock protects.
//!     println!("token {}", held.fencing_token());
//! }).await?; // an error if the lock went away
//!
//! let guard = coordinator.mutex("cache/users").lock().await?; // or the guard, by hand
//! guard.while_held(async { /* dropped if the lock is lost */ }).await?;
//! guard.release().await?;
//!
//! coordinator.shutdown(std::time::Duration::from_secs(10)).await?;
//! # Ok(()) }
//! # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
//! ```
//!
//! A lock alone cannot stop a holder that was paused and does not know that it has lost it; the resource can, by the
//! holder's token. How, in a database, an object store or a service: [`fencing`].
//!
//! [From nothing](guide::starting) to a job on schedule, by TLS, observed and fenced, with failover, it takes a page of commands. What to know before a
//! lock goes into production stands in the [`guide`]: choosing a service, time-outs, fencing, Kubernetes, each error.
//!
//! A program without async uses [`blocking`]. A service that is none of these takes a backend and a [`Connector`].
//!
//! # Recipes
//!
//! Nearly all are made by the [`Coordinator`], by name. They are the same on every service.
//!
//! | to | there is |
//! |---|---|
//! | exclude each other | [`Mutex`], and its [`cohort`](Mutex::cohort) for many tasks of a process; [`RwLock`], [`Semaphore`] |
//! | hold several locks at once | [`MultiLock`] over names and services, [`QuorumLock`] over a majority of services |
//! | lead, and divide work | [`Election`], [`Group`], [`Partition`] |
//! | wait for each other | [`Barrier`], [`DoubleBarrier`], [`CountDownLatch`] |
//! | do something once, and remember a little | [`Once`], [`Register`], [`Counter`] |
//! | see who holds, and intervene | [`Admin`] |
//!
//! # Features
//!
//! | feature | brings | takes |
//! |---|---|---|
//! | `memory` (default) | `memory://`, [`memory`] | nothing |
//! | `etcd` | `etcd://`, [`etcd`] | `protoc` to build |
//! | `etcd-tls` | `etcds://` too | `protoc` and a C compiler to build |
//! | `zookeeper` | `zookeeper://`, [`zookeeper`] | nothing |
//! | `zookeeper-sasl` | users of SASL there (`auth=sasl`) | nothing |
//! | `zookeeper-tls` | `zookeepers://` too | a C compiler to build |
//! | `redis` | `redis://`, [`redis`] | nothing |
//! | `redis-tls` | `rediss://` too | a C compiler to build |
//! | `tracing`, `metrics` | spans and events, metrics: [`observability`] | nothing |

pub mod blocking;
mod connect;
mod connector;
pub mod guide;

pub use connect::{builder, connect, connect_lazy};
pub use connector::Connector;
#[doc(inline)]
pub use leasehold_core::fencing;
#[doc(inline)]
pub use leasehold_core::observability;
pub use leasehold_core::{
    Admin, BackendError, BackendErrorKind, Bucket, Candidate, Capabilities, ClientLayout, ClockSkew, Cohort,
    CohortMutex, CohortMutexGuard, ContenderInfo, ContenderState, Coordinator, CoordinatorBuilder,
    DEFAULT_TTL, DoubleBarrier, DoubleBarrierGuard, Election, EntryDetails, EntryId, Error, ErrorKind,
    FencingToken, Finding, ForeignPath, Group, GroupEvent, Guard, Held, Histogram, HolderInfo, Kind, Leader,
    LeaderStream, Leadership, LockBackend, LossReason, MAX_NAME_BYTES, Member, MemberEvents, MemberHeld,
    MemberId, MemberLost, MemberStream, Membership, Mode, MultiHeld, MultiLock, MultiLockGuard,
    MultiReleaseError, Mutex, MutexGuard, NameError, Namespace, OwnedItem, ParseClientLayoutError,
    ParseEntryIdError, ParseModeError, ParseTokenError, Partition, PersistentMembership, PollHook,
    QueueStream, QuorumGuard, QuorumHeld, QuorumLock, QuorumLost, QuorumMember, QuorumReleaseError,
    RandomSource, Recipe, ReleaseError, Released, RwLock, RwLockReadGuard, RwLockWriteGuard, Scheme, Secret,
    Semaphore, SemaphorePermit, ServerReport, ServiceUrl, SessionState, Severity, SharedGuard, ShutdownError,
    Stats, Status,
};
pub use leasehold_core::{
    Barrier, Completion, CountDownLatch, Counter, Once, Register, Updated, VersionedValue,
};

/// How servers are known, and we to them, by TLS: one type for all services; see [`connect`] for the options of URLs.
#[cfg(any(feature = "etcd-tls", feature = "redis-tls", feature = "zookeeper-tls"))]
pub mod tls {
    pub use leasehold_tls::{Tls, TlsErrorKind};
}

/// The embedded backend: [`MemoryService`](memory::MemoryService) for tests of applications.
#[cfg(feature = "memory")]
pub mod memory {
    pub use leasehold_core::{AttemptId, Entry, KeyPath};
    pub use leasehold_memory::{
        Call, EntryEvent, EntryEventKind, Fault, MemoryBackend, MemoryService, Operation, RemovalReason,
    };
}

/// The etcd backend, for applications that build it themselves or bring a live client.
#[cfg(feature = "etcd")]
pub mod etcd {
    pub use leasehold_etcd::{EtcdBackend, EtcdConfig};
}

/// The ZooKeeper backend, for applications that build it themselves or bring a live client.
#[cfg(feature = "zookeeper")]
pub mod zookeeper {
    pub use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
}

/// The Redis backend, for applications that build it themselves, ask the server what it promises, or share a
/// [key](redis::SingleKeyLock) with programs in Python.
#[cfg(feature = "redis")]
pub mod redis {
    pub use leasehold_redis::{
        RedisBackend, RedisConfig, ServerSettings, SingleKeyClient, SingleKeyClientBuilder, SingleKeyGuard,
        SingleKeyHolder, SingleKeyLock,
    };
}
