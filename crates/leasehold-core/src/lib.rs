//! The contract, the contention engine and the recipes of leasehold.
//!
//! Applications use the `leasehold` crate, which has the same paths. The authors of backends
//! start at [`backend`].
//!
//! # Layers
//!
//! Each layer is a folder of `src`, except for `error.rs`. A layer imports only from the layers
//! before it in this table.
//!
//! | Layer | Contents |
//! |---|---|
//! | `util` | clocks, random numbers, backoff, timeouts |
//! | `contract` | `LockBackend`, `Session`, `Queue`, their values, the local deadline |
//! | `error` | the [`Error`] that applications see |
//! | `url` | `ServiceUrl`, `Scheme` and passwords |
//! | `endpoints` | the addresses of servers, and the order in which to try them |
//! | `observability` | spans, events, metrics, alerts and the status |
//! | `rules` | pure functions that decide which entries of a queue hold |
//! | `engine` | the tasks that keep a session, acquire an entry and hold it |
//! | `client` | the [`Coordinator`], and the operations that recipes are built from |
//! | `admin` | lists of contenders, release requests, forced releases |
//! | `recipes` | [`Mutex`], [`RwLock`], [`Semaphore`], [`Election`] and the others |
//! | `fencing` | token checks for the protected resource |
//! | `backend` | all items for the authors of backends; local copies of queues and registers |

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

/// Barriers and latches, at which processes wait for each other.
pub mod barrier {
    pub use crate::recipes::barrier::Barrier;
    pub use crate::recipes::double_barrier::{DoubleBarrier, DoubleBarrierGuard};
    pub use crate::recipes::latch::CountDownLatch;
}

/// A mutex that the tasks of a process pass on without requests.
pub mod cohort {
    pub use crate::recipes::cohort::{CohortConfig, CohortMutex, CohortMutexGuard};
}

/// Locks made of several mutexes, on all members or on a majority.
pub mod composite {
    pub use crate::recipes::composite::{CompositeGuard, CompositeHeld, CompositeMember};
    pub use crate::recipes::multi_lock::MultiLock;
    pub use crate::recipes::quorum_lock::QuorumLock;
}

/// Values for configuring a [`CoordinatorBuilder`] or a backend in code.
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

/// The candidates and the leader of an [`Election`], as any client sees them.
pub mod election {
    pub use crate::recipes::election::{Candidate, LeaderStream};
}

/// Groups of processes, and the division of work among their members.
pub mod group {
    pub use crate::recipes::group::{
        Group, GroupEvent, GroupEventStream, Member, MemberId, MemberStream, Membership, PersistentMembership,
    };
    pub use crate::recipes::partition::{OwnedItem, Partition};
}

/// Locks shared with Curator, kazoo and etcd's Go client. See [`Coordinator::at`].
pub mod interop {
    pub use crate::client::foreign_path::ForeignPath;
    pub use crate::contract::client_layout::{ClientLayout, ParseClientLayoutError};
}

/// The results and the history of a [`Once`].
pub mod once {
    pub use crate::recipes::once::{Completion, JobResult, Occurrence, OccurrenceState};
}

/// The values of a [`Register`], and counters.
pub mod register {
    pub use crate::contract::session::VersionedValue;
    pub use crate::recipes::counter::Counter;
    pub use crate::recipes::register::{RegisterStream, Updated};
}

/// The runs of a [`Schedule`], and its description for operators.
pub mod schedule {
    pub use crate::recipes::schedule::{
        FinishedRun, ReplicaTimetable, Run, ScheduleInfo, ScheduleState, Skipped, StartedRun,
    };
}
