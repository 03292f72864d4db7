//! The contract, the contention engine and the recipes of leasehold.
//!
//! Applications use the crate `leasehold`, which re-exports what they need. This crate is for writers of backends.

mod acquisition;
mod admin;
mod backend;
mod backend_error;
mod barrier;
mod budget;
mod builder;
mod cohort;
mod commit;
mod completions;
mod contenders;
mod coordinator;
mod counter;
mod diagnostics;
mod double_barrier;
mod election;
mod engine;
mod entrance;
mod environment;
mod errand;
mod error;
mod examination;
#[cfg(test)]
mod fake;
pub mod fencing;
mod gate;
mod group;
mod held;
mod hold;
mod holder;
mod latch;
mod liveness;
pub mod mirror;
mod multi_lock;
mod mutex;
mod name;
mod observation;
pub mod observe;
mod once;
mod own_entry;
mod partition;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod properties;
mod quorum_lock;
mod record;
mod register;
mod renewal;
mod requests;
mod rule;
#[cfg(test)]
mod rule_model;
mod rw_lock;
mod scheme;
mod secret;
mod semaphore;
mod service_url;
mod session_keeper;
mod shared_guard;
mod stats;
mod status;
pub mod sync;
mod token;
mod wire;
mod wire_path;

pub use admin::{
    Admin, ContenderInfo, ContenderState, EntryDetails, EntryId, ParseEntryIdError, QueueStream, Recipe,
    Released,
};
pub use backend::{
    Capabilities, EnqueueOutcome, EnqueueStatus, Entry, LockBackend, NewEntry, Queue, RegisterWrite,
    RegisterWriteOutcome, Session, SessionOptions, UpdateEntry, UpdateEntryOutcome, VersionedValue,
    VisitContenders, WatchTarget, WithdrawOutcome, random_id,
};
pub use backend_error::{BackendError, BackendErrorKind, Idempotency};
pub use barrier::Barrier;
pub use builder::{CoordinatorBuilder, DEFAULT_TTL};
pub use cohort::{Cohort, CohortMutex, CohortMutexGuard};
pub use contenders::{
    AttemptId, AttemptIds, Contender, Contenders, Mode, ParseAttemptIdError, ParseModeError,
};
pub use coordinator::{Coordinator, ShutdownError};
pub use counter::Counter;
pub use double_barrier::{DoubleBarrier, DoubleBarrierGuard};
pub use election::{Candidate, Election, Leader, LeaderStream, Leadership};
pub use engine::driver_runtime;
pub use environment::{Backoff, Clock, ManualClock, RandomSource, Timestamp};
pub use error::{Error, ErrorKind, ReleaseError};
pub use examination::{ClockSkew, Finding, ServerReport, Severity};
pub use gate::PollHook;
pub use group::{
    Group, GroupEvent, Member, MemberEvents, MemberId, MemberStream, Membership, PersistentMembership,
};
pub use held::Held;
pub use holder::HolderInfo;
pub use latch::CountDownLatch;
pub use liveness::{Liveness, LivenessCell, LossReason, SessionTasks, local_deadline};
pub use multi_lock::{MemberHeld, MemberLost, MultiHeld, MultiLock, MultiLockGuard, MultiReleaseError};
pub use mutex::{Mutex, MutexGuard};
pub use name::{KeyPath, Kind, MAX_NAME_BYTES, NameError, Namespace};
pub use once::{Completion, Once};
pub use partition::{OwnedItem, Partition};
pub use quorum_lock::{QuorumGuard, QuorumHeld, QuorumLock, QuorumLost, QuorumMember, QuorumReleaseError};
pub use register::{Register, Updated};
pub use renewal::{keep_renewed, renewal_timeout};
pub use rw_lock::{RwLock, RwLockReadGuard, RwLockWriteGuard};
pub use scheme::Scheme;
pub use secret::Secret;
pub use semaphore::{Semaphore, SemaphorePermit};
pub use service_url::ServiceUrl;
pub use shared_guard::{Guard, SharedGuard};
pub use stats::{Bucket, Histogram, Stats};
pub use status::{SessionState, Status};
pub use token::{FencingToken, ParseTokenError};
pub use wire::{ClientLayout, ForeignQueueLayout, ParseClientLayoutError};
pub use wire_path::ForeignPath;
