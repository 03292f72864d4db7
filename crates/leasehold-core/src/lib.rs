//! The core of leasehold: the backend contract, the locking engine and the recipes.
//!
//! If you are writing an application, use the `leasehold` crate, which re-exports these items under
//! the same paths. If you are writing a backend, start with the [`backend`] module.
//!
//! # Layers
//!
//! A layer may import only from the layers listed above it. Each layer is a directory under `src`,
//! except for `error`, which is a single file.
//!
//! | Layer | Contents |
//! |---|---|
//! | `util` | clocks, random numbers, backoff, timeouts |
//! | `contract` | `LockBackend`, `Session`, `Queue`, their values, the local deadline |
//! | `error` | the [`Error`] that applications see |
//! | `url` | `ServiceUrl`, `Scheme` and passwords |
//! | `endpoints` | server addresses and the order in which to try them |
//! | `observability` | spans, events, metrics, alerts and the status |
//! | `rules` | pure functions that decide which entries in a queue are granted |
//! | `engine` | the tasks that keep a session alive and acquire and hold locks |
//! | `client` | the [`Coordinator`], and the operations that recipes are built from |
//! | `admin` | lists of contenders, release requests, forced releases |
//! | `recipes` | [`Mutex`], [`RwLock`], [`Semaphore`], [`Election`] and the others |
//! | `fencing` | token checks for the protected resource |
//! | `backend` | everything a backend author needs; local copies of queues and registers |

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod admin;
pub mod backend;
mod client;
mod contract;
mod endpoints;
mod engine;
mod error;
pub mod fencing;
pub mod observability;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod recipes;
mod rules;
mod url;
mod util;

#[doc(no_inline)]
pub use {bytes::Bytes, futures_util::Stream, tokio, tokio_util::sync::CancellationToken};

pub use client::builder::CoordinatorBuilder;
pub use client::coordinator::Coordinator;
pub use client::guard::{Guard, SharedGuard};
pub use client::lock::Lock;
#[cfg(feature = "signal")]
pub use client::signal::shutdown_signal;
pub use contract::fencing_token::FencingToken;
pub use contract::loss::{Loss, LossCause, LossReason};
pub use engine::held::Held;
pub use engine::hold::Hold;
pub use error::{BoxError, Error, ErrorKind, OptionalExt};
pub use recipes::election::{Election, Leadership};
pub use recipes::into_value::IntoValue;
pub use recipes::mutex::{Mutex, MutexGuard};
pub use recipes::once::Once;
pub use recipes::register::Register;
pub use recipes::rw_lock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use recipes::schedule::{Schedule, Timetable};
pub use recipes::semaphore::{Semaphore, SemaphorePermit};
pub use recipes::single_flight::SingleFlight;

/// Barriers and latches, which let processes wait for each other.
pub mod barrier {
    pub use crate::recipes::barrier::Barrier;
    pub use crate::recipes::double_barrier::{DoubleBarrier, DoubleBarrierGuard};
    pub use crate::recipes::latch::CountDownLatch;
}

/// A mutex that tasks in the same process can pass to each other without contacting the service.
pub mod cohort {
    pub use crate::recipes::cohort::{CohortConfig, CohortMutex, CohortMutexGuard};
}

/// Locks that combine several mutexes and acquire either all of them or a majority.
pub mod composite {
    pub use crate::recipes::composite::{CompositeGuard, CompositeHeld, CompositeMember};
    pub use crate::recipes::multi_lock::MultiLock;
    pub use crate::recipes::quorum_lock::QuorumLock;
}

/// Types and constants for configuring a [`CoordinatorBuilder`] or a backend in code.
pub mod config {
    pub use crate::client::builder::DEFAULT_TIMEOUT;
    pub use crate::client::work_loop::DEFAULT_GRACE;
    pub use crate::contract::backend::DEFAULT_TTL;
    pub use crate::contract::holder_info::HolderInfo;
    pub use crate::contract::key_path::{MAX_NAME_BYTES, NameError, Namespace};
    pub use crate::endpoints::{Host, Resolver};
    pub use crate::url::duration::{ParseDurationError, parse_duration};
    pub use crate::url::secret::Secret;
}

/// Types that let any client observe the leader and candidates of an [`Election`].
pub mod election {
    pub use crate::recipes::election::{Candidate, LeaderStream};
}

/// Types for tracking the members of a group and dividing work among them.
pub mod group {
    pub use crate::recipes::group::{
        Group, GroupEvent, GroupEventStream, Member, MemberId, MemberStream, Membership, PersistentMembership,
    };
    pub use crate::recipes::partition::{OwnedItem, Partition};
}

/// Locks shared with Curator, kazoo and the etcd Go client. See [`Coordinator::at`].
pub mod interop {
    pub use crate::client::foreign_path::ForeignPath;
    pub use crate::contract::client_layout::{ClientLayout, ParseClientLayoutError};
}

/// The results and history of a [`Once`] job.
pub mod once {
    pub use crate::recipes::once::{Completion, JobResult, Occurrence, OccurrenceState};
}

/// Counters, and the types returned by a [`Register`].
pub mod register {
    pub use crate::contract::session::VersionedValue;
    pub use crate::recipes::counter::Counter;
    pub use crate::recipes::register::{RegisterStream, Updated};
}

/// Types that describe a [`Schedule`] and its runs.
pub mod schedule {
    pub use crate::recipes::schedule::{
        FinishedRun, ReplicaTimetable, Run, ScheduleInfo, ScheduleState, Skipped, StartedRun,
    };
}
