//! The contract between the engine and a coordination service, and tools to fulfil the contract.
//!
//! A backend implements three traits. A [`LockBackend`] opens [`Session`]s. A session opens
//! [`Queue`]s, and reads, writes, lists and deletes registers. Backends know no recipes, and
//! recipes know no specific backend.
//!
//! This module is for the authors of backends. An application needs only [`Capabilities`]. The
//! crate `leasehold-testkit` has a guide, and the conformance cases that every backend must pass.
//!
//! | Purpose | Items |
//! |---|---|
//! | The contract | [`LockBackend`], [`Session`], [`Queue`], [`Capabilities`], [`BackendError`] |
//! | The contract over a store with transactions | [`store`] |
//! | Connections that only read | [`read_only`] |
//! | Keys and entries | [`KeyPath`], [`AttemptId`], [`Mode`], [`Contenders`], [`check_format`] |
//! | Renewals | [`keep_renewed`], [`LivenessCell`], [`SessionTasks`] |
//! | Local copies of queues | [`replica`] |
//! | Servers and URLs | [`Endpoints`], [`Scheme`], [`ServiceUrl`], [`CredentialFile`] |
//! | Further locks | [`work_ignoring_stop`], [`work_unless_stopped`], [`work_and_release`] |
//! | The library's threads | [`driver_runtime`], [`timer_runtime`] |
//! | Tries after a dropped guard | [`Withdrawals`] |
//! | Proofs of death on Unix | `file_lock` |
//! | Reports for `leasehold doctor` | [`ServerReport`] |
//! | Tests | [`ManualClock`], [`WallClock`] |
//!
//! # Stability
//!
//! The items of this module may change in any version, and so may the methods elsewhere that link
//! here. [`Capabilities`] and the re-exports from other modules are stable. [`BackendError`] is
//! stable as an error type: an application can print it, and pass it on.
//!
//! # Reconciliation
//!
//! A session can outlive a failover, a restore or a silent watch. So the engine compares what it
//! believes with the state at the service, three times per TTL and after each reconnection. A
//! backend only answers: [`Session::own_entries`], [`Queue::entry`], [`Queue::entries`] and
//! [`Session::read`] ask the service, and never a cache. The engine replaces a doubtful cache with
//! [`Queue::reload`] or [`Session::reload_register`].
//!
//! While the session lives and the service answers, the engine then gives three promises. Each is
//! kept within one TTL, whatever happened to connections, watches or the service's data.
//!
//! 1. A holder is told if its entry is gone.
//! 2. An entry of this session that no living attempt owns is removed.
//! 3. A waiter that the rule would grant is granted. The same holds for waits on registers,
//!    barriers and latches, and for observers. Only a missed change of a group member's value can
//!    take longer: a third of the TTL for each member.
//!
//! # Overload
//!
//! The engine limits a session's requests in flight, up to
//! [`Capabilities::max_concurrent_requests`]. A backend needs no limit of its own. It applies the
//! request timeout to each request, and sends its renewals without waiting for other requests.
//!
//! # Recipes in terms of the contract
//!
//! - **Mutex:** [`Mode::Exclusive`]. The first entry holds. Each waiter watches its predecessor.
//! - **Read/write lock:** a reader waits for the nearest exclusive entry ahead. A downgrade is an
//!   `update_entry` with a new mode.
//! - **Semaphore:** an entry is granted if its permits, plus the permits of all entries ahead, do
//!   not exceed the limit. The mode `p<count>of<limit>` exposes conflicting limits. The earliest
//!   waiter of each session follows the queue in [`QueueScope::Observed`]. A view in
//!   [`QueueScope::Whole`] then decides the grant.
//! - **Election:** a mutex with values. The leader publishes a new value with `update_entry`.
//!   Observers use [`QueueScope::Observed`], and `WatchTarget::Entry` with a version.
//! - **Barrier, latch:** a register, compare-and-set and `register_changed`.
//! - **Once:** a mutex queue and a register per occurrence, written with `if_held`. Each completion
//!   lists a few `registers` and calls `delete` for the expired records.
//! - **Double barrier:** a group and a register. A party publishes `left` before withdrawing its
//!   entry, to distinguish leaving from dying.
//! - **Group, partitioner:** a queue without waiters. Observers also use `WatchTarget::Queue`.
//! - **Register, counter:** `read`, and `write` with `if_version`. With `if_held`, a write succeeds
//!   only while the granted entry exists and requests the same access.
//! - **Multi-lock:** several queues, acquired in a fixed order. Each member has its own token.
//! - **Administration:** `queues` and `entries`. A release request is an `update_entry` of the
//!   holder's entry. A forced release also flags the entry, and then calls `withdraw`.

pub mod read_only;
pub mod replica;
pub mod store;

/// A mutex without poisoning, for short critical sections.
pub mod sync {
    pub use crate::util::sync::Mutex;
}

#[doc(no_inline)]
pub use async_trait::async_trait;

pub use crate::client::guard::work_and_release;
pub use crate::contract::backend::{Capabilities, LockBackend, MAX_SESSION_TIME, SessionOptions, random_id};
pub use crate::contract::backend_error::{BackendError, BackendErrorKind, Idempotency};
pub use crate::contract::client_layout::ForeignQueueLayout;
pub use crate::contract::contenders::{
    AttemptId, AttemptIds, Contender, Contenders, ParseAttemptIdError, ParseModeError,
};
pub use crate::contract::format::{check_deletable, check_format};
pub use crate::contract::hold_condition::HoldCondition;
pub use crate::contract::key_path::{KeyKind, KeyPath, join_names, split_names};
pub use crate::contract::queue::{
    EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, NewEntry, Queue, QueueScope, UpdateEntry,
    UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget, WithdrawOutcome,
};
pub use crate::contract::register_scan::{KeyPage, scan_registers};
pub use crate::contract::renewal::{Renewal, keep_renewed, renewal_timeout};
pub use crate::contract::session::{
    DeleteOutcome, HeldEntry, OwnEntry, RegisterWrite, RegisterWriteOutcome, Session,
};
pub use crate::contract::session_deadline::{Liveness, LivenessCell, SessionTasks};
pub use crate::endpoints::connect_retry::{ConnectLimit, retry_connect};
pub use crate::endpoints::{ATTEMPT_DELAY, Endpoint, Endpoints};
pub use crate::engine::driver::{driver_runtime, timer_runtime};
pub use crate::engine::hold::{work_ignoring_stop, work_unless_stopped};
pub use crate::url::credential_file::CredentialFile;
pub use crate::url::scheme::Scheme;
pub use crate::url::service_url::ServiceUrl;
pub use crate::util::environment::{
    Backoff, Clock, ManualClock, RandomSource, Timestamp, WallClock, deadline_after,
};
#[cfg(unix)]
pub use crate::util::file_lock;
pub use crate::util::withdrawals::{Withdrawal, Withdrawals};

// Only for the command and for the tests of this repository.
#[doc(hidden)]
pub use crate::{
    contract::session_deadline::local_deadline,
    engine::recovery::JobRecord,
    util::job::{JOB_VARIABLE, job_ids},
    util::poll_hook::PollHook,
};

// Applications use these types too.
#[doc(no_inline)]
pub use crate::{
    LossReason,
    admin::Mode,
    config::{Host, Namespace, Resolver, Secret},
    interop::ClientLayout,
    observability::{ClockSkew, Finding, ServerReport, Severity},
    register::VersionedValue,
};
