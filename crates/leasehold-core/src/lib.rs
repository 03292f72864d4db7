//! The contract, the contention engine and the recipes of leasehold.
//!
//! Applications use the `leasehold` crate, which re-exports the items they need. This crate is for
//! backend authors.
//!
//! # Layers
//!
//! Each layer is a folder of `src`, except for `error.rs`. A layer imports only from the layers
//! before it in this table.
//!
//! | Layer | Contents |
//! |---|---|
//! | `util` | clocks, random numbers, backoff, timeouts |
//! | `contract` | [`LockBackend`], [`Session`], [`Queue`], their values, the local deadline |
//! | `error` | the [`Error`] that applications see |
//! | `url` | [`ServiceUrl`], [`Scheme`] and passwords |
//! | `endpoints` | the addresses of servers, and the order in which to try them |
//! | `replica` | local copies of queues and registers, for backends that can watch |
//! | `observability` | spans, events, metrics, alerts and statistics |
//! | `rules` | pure functions that decide which entries of a queue hold |
//! | `engine` | the tasks that keep a session, acquire an entry and hold it |
//! | `client` | the [`Coordinator`], and the operations that recipes are built from |
//! | `admin` | lists of contenders, release requests, forced releases |
//! | `recipes` | [`Mutex`], [`RwLock`], [`Semaphore`], [`Election`] and the others |
//! | `fencing` | token checks for the protected resource |

#![cfg_attr(docsrs, feature(doc_cfg))]

mod admin;
mod client;
mod contract;
pub mod endpoints;
mod engine;
mod error;
pub mod fencing;
pub mod observability;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod recipes;
pub mod replica;
mod rules;
mod url;
mod util;

pub use admin::{
    Admin, ContenderInfo, ContenderState, EntryDetails, EntryId, ParseEntryIdError, QueueStream, Released,
    Stored,
};
pub use client::builder::{CoordinatorBuilder, DEFAULT_TIMEOUT, DEFAULT_TTL};
pub use client::coordinator::Coordinator;
pub use client::foreign_path::ForeignPath;
pub use client::guard::{Guard, SharedGuard, work_and_release};
pub use client::lock::Lock;
pub use contract::backend::{
    Capabilities, DeleteOutcome, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, HeldEntry,
    LockBackend, MAX_SESSION_TIME, NewEntry, OwnEntry, Queue, RegisterWrite, RegisterWriteOutcome, Session,
    SessionOptions, UpdateEntry, UpdateEntryOutcome, VersionedValue, VisitContenders, WatchTarget,
    WithdrawOutcome, random_id,
};
pub use contract::backend_error::{BackendError, BackendErrorKind, Idempotency};
pub use contract::client_layout::{ClientLayout, ForeignQueueLayout, ParseClientLayoutError};
pub use contract::contenders::{
    AttemptId, AttemptIds, Contender, Contenders, Mode, ParseAttemptIdError, ParseModeError,
};
pub use contract::fencing_token::{FencingToken, ParseTokenError};
pub use contract::format::{check_deletable, check_format};
pub use contract::holder_info::HolderInfo;
pub use contract::key_path::{KeyPath, Kind, MAX_NAME_BYTES, NameError, Namespace, join_names, split_names};
pub use contract::recipe::Recipe;
pub use contract::register_scan::scan_registers;
pub use contract::renewal::{keep_renewed, renewal_timeout};
pub use contract::server_report::{ClockSkew, Finding, ServerReport, Severity};
pub use contract::session_deadline::{Liveness, LivenessCell, LossReason, SessionTasks, local_deadline};
pub use engine::driver_runtime;
pub use engine::held::Held;
pub use engine::hold::{Hold, work_while_held};
pub use error::{Error, ErrorKind};
pub use observability::stats::{Bucket, Histogram, Stats};
pub use observability::status::{SessionState, Status, StatusReceiver};
pub use recipes::barrier::Barrier;
pub use recipes::cohort::{CohortConfig, CohortMutex, CohortMutexGuard};
pub use recipes::composite::{CompositeGuard, CompositeHeld, CompositeMember};
pub use recipes::counter::Counter;
pub use recipes::double_barrier::{DoubleBarrier, DoubleBarrierGuard};
pub use recipes::election::{Candidate, Election, LeaderStream, Leadership};
pub use recipes::group::{
    Group, GroupEvent, Member, MemberEvents, MemberId, MemberStream, Membership, PersistentMembership,
};
pub use recipes::latch::CountDownLatch;
pub use recipes::multi_lock::MultiLock;
pub use recipes::mutex::{Mutex, MutexGuard};
pub use recipes::once::{Completion, JobResult, Occurrence, OccurrenceState, Once};
pub use recipes::partition::{OwnedItem, Partition};
pub use recipes::quorum_lock::QuorumLock;
pub use recipes::register::{Register, Updated};
pub use recipes::rw_lock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use recipes::semaphore::{Semaphore, SemaphorePermit};
pub use recipes::single_flight::SingleFlight;
pub use url::credential_file::CredentialFile;
pub use url::duration::{ParseDurationError, parse_duration};
pub use url::scheme::Scheme;
pub use url::secret::Secret;
pub use url::service_url::ServiceUrl;
pub use util::environment::{Backoff, Clock, ManualClock, RandomSource, Timestamp, deadline_after};
pub use util::poll_hook::PollHook;
pub use util::sync;
