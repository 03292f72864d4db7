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
//! | `util` | clocks, backoff, timeouts, wait lists, file locks and safe text for logs |
//! | `contract` | `LockBackend`, `Session`, `Queue`, keys, tokens, renewals, the local deadline |
//! | `error` | the [`Error`] that applications see |
//! | `url` | `ServiceUrl`, `Scheme` and passwords |
//! | `endpoints` | server addresses and the order in which to try them |
//! | `observability` | spans, events, metrics, alerts and the status |
//! | `rules` | pure functions that decide which entries in a queue are granted |
//! | `engine` | the tasks that keep a session alive and acquire and hold locks |
//! | `client` | the [`Coordinator`]; guards, requests, watchers and loops for the recipes |
//! | `admin` | lists of contenders, release requests, forced releases |
//! | `recipes` | [`Mutex`], [`RwLock`], [`Semaphore`], [`Election`] and the others |
//! | `fencing` | token checks for the protected resource |
//! | `backend` | everything a backend author needs; local copies of queues and registers |
//!
//! # Internal terms
//!
//! The code uses these terms in addition to the ones in the guide:
//!
//! | Term | Meaning |
//! |---|---|
//! | key | the namespace, kind and name that identify a queue or register |
//! | key handle | a key bound to a coordinator, through which a recipe sends requests |
//! | acquisition | the lifecycle of one lock request: waiting, holding and withdrawing |
//! | attempt | an entry's identity, which is preserved across retries |
//! | withdrawal | removing a holder's or waiter's entry |
//! | local deadline | the time until which a session is certain to be alive |
//! | caller's deadline | when the caller stops waiting |
//! | replica | a session's local copy of a queue or register |
//! | limiter, slot | the limit on a session's in-flight requests, and one request's share of it |
//! | cap | the limit on a coordinator's unanswered enqueues while it sheds load |
//! | deferred, shed | an enqueue that the cap keeps back, and one whose caller gives up meanwhile |
//! | patience | the average wait of the callers that gave up |
//! | place | a permit for a coordinator to have one more waiting entry in a queue |
//! | wait list | an in-process list of waiting tasks, whereas a queue lives in the service |
//! | expected state | the state that a holder or waiter relies on and reconciliation verifies |
//! | `operation`, `what` | the API call and the backend request named in an error message |
//! | stall | a series of failed requests that a long-running loop keeps retrying |
//! | record | a register's value, with the ids of its recent writes |
//! | turn | one of several successive holds on the same entry |
//! | update turn | one task's exclusive right, within its coordinator, to update a register |
//! | tenure | a cohort's granted entry, with its turns |
//! | term | the period during which one process leads a schedule |
//! | claim | a member's published intent to run a partition item |
//!
//! In the public API, a *replica* is one of the application's processes, and *attempts* are the
//! runs of a scheduled job.
//!
//! # The parts of a hold
//!
//! Once a lock is granted, the application and a task on the driver share its state:
//!
//! ```text
//! MutexGuard → HeldGuard → Grant ── commands ──→ HoldTask → the entry in the service
//!                            ↓                      ↓
//!                          Held ───────────────→ HoldState
//! ```
//!
//! - A recipe's guard wraps a `HeldGuard`, which keeps the coordinator open and owns the `Grant`.
//! - The `Grant` asks the `HoldTask` to change or release the entry. Dropping it releases the lock.
//! - The `HoldTask` owns the entry, watches for its loss and finally withdraws it.
//! - The `HoldState` has the fencing token and, once the hold has ended, the reason.
//! - A [`Held`] is a cloneable view of that state, which doesn't keep the lock.
//! - [`Hold`] is the trait that `Held` shares with [`CompositeHeld`](composite::CompositeHeld), the
//!   view of a multi-lock or quorum lock.
//!
//! # Reading the source
//!
//! To follow `mutex.lock()`, read these files in order. Every file that involves concurrency starts
//! with a correctness argument.
//!
//! 1. `recipes/mutex.rs` and `client/key_handle.rs` turn the call into a request to the engine.
//! 2. `engine/mod.rs` spawns the acquisition's task and finds a live session.
//! 3. `engine/acquisition/mod.rs`, the generic recipe, enqueues an entry through
//!    `engine/queue_entry.rs`, and `rules/fifo.rs` decides whether it is granted.
//! 4. Before the enqueue is sent, `engine/acquisition/entry.rs` waits for `engine/overload/`, which
//!    sheds load if the service has fallen behind, and then takes a limiter slot.
//! 5. Every request for a queue or a register passes through `engine/reconciliation/session.rs`,
//!    which wraps the backend's session to record what each waiter expects. It also takes the slots
//!    for requests other than an enqueue.
//! 6. The backend creates the entry (on etcd, in `queue/enqueue.rs`) and tracks changes to the
//!    queue with `backend/replica/`.
//! 7. `engine/hold_task/` monitors the lock once the caller has its guard, and
//!    `engine/reconciliation/` checks it against the service.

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
    pub use crate::client::work_loop::DEFAULT_GRACE;
    pub use crate::contract::backend::DEFAULT_TTL;
    pub use crate::contract::holder_info::HolderInfo;
    pub use crate::contract::key_path::{MAX_NAME_BYTES, NameError, Namespace};
    pub use crate::contract::session::DEFAULT_TIMEOUT;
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
    pub use crate::recipes::partition::{Assignment, AssignmentStream, OwnedItem, Partition};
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

/// Counters, the registers under a prefix, and the types returned by a [`Register`].
pub mod register {
    pub use crate::contract::session::VersionedValue;
    pub use crate::recipes::counter::Counter;
    pub use crate::recipes::register::{
        RegisterEvent, RegisterMap, RegisterMapStream, RegisterStream, Registers, Updated,
    };
}

/// Copying stored data between namespaces, for the CLI's `export` and `import`.
#[doc(hidden)]
pub mod transfer {
    pub use crate::recipes::transfer::{ImportPlan, ImportStep, Item};
}

/// Types that describe a [`Schedule`] and its runs.
pub mod schedule {
    pub use crate::recipes::schedule::{
        FinishedRun, ReplicaTimetable, Run, ScheduleInfo, ScheduleState, Skipped, StartedRun,
    };
}
