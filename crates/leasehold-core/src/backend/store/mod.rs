//! Support for building a backend on a transactional store, such as SQLite, Redis or PostgreSQL.
//!
//! These stores have no built-in sessions or queues, so the backend keeps them as ordinary data.
//! You implement [`Store`], which has one method per request, and call [`open_session`]. This
//! module provides the rest of [`Session`] and [`Queue`](crate::backend::Queue): it renews the
//! session, removes expired sessions, maintains replicas and validates arguments.
//!
//! # Stored data
//!
//! - A *session* has an id and an expiry time. Once it has ended, it never comes back.
//! - An *entry* belongs to a session and a queue. A *tombstone* records that an attempt was
//!   withdrawn, in case its enqueue request arrives late. The tombstone lasts as long as the
//!   session that withdrew the attempt.
//! - A *register* has a value and a version.
//! - Each change is numbered with a *revision*, taken from a single increasing sequence. These
//!   revisions also serve as entry orders and as versions. Changes to a path become visible in
//!   revision order.

mod expiry_sweeper;
mod queue;
mod replicas;
mod reply;
mod session;

use std::time::Duration;

use futures_util::Stream;

pub use self::reply::{EnqueueReply, EntryRevision, LoadedQueue, ReplicaScope, UpdateReply};
pub use self::session::{NewSession, open_session};
use super::register_polling::poll_registers;
use super::replica::{EntryChange, RegisterState, WatchEvent};
use crate::contract::backend_error::BackendError;
use crate::contract::batch::{BatchAnswer, BatchRead, Fingerprint};
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::queue::{EnqueueStatus, Entry, GrantConfirmation, NewEntry, UpdateEntry};
use crate::contract::register_feed::{Followed, ReportRegisters};
use crate::contract::register_scan::KeyPage;
use crate::contract::server_report::Finding;
use crate::contract::session::{
    DeleteOutcome, OwnEntry, RegisterWrite, RegisterWriteOutcome, Session, VersionedValue,
};

/// The future returned by a [`Store`] request.
pub trait Request<T>: Future<Output = Result<T, BackendError>> + Send {}

impl<T, F: Future<Output = Result<T, BackendError>> + Send> Request<T> for F {}

/// The requests that a single session sends to a store.
///
/// Implement each request as an `async fn` that follows the same contract as its counterpart in
/// [`Session`] or [`Queue`](crate::backend::Queue). Every change must be atomic, and every request
/// except `open` and `renew` must give up if it gets no reply within the request timeout.
///
/// Reads must be [fresh](crate::backend::Capabilities::fresh_reads), so never serve them from an
/// asynchronous replica.
///
/// # Wrapping a store
///
/// `warnings`, `needs_polling`, `read_batch`, `register_matches` and `follow_registers` have
/// default implementations. A wrapper that forgets to forward them still compiles, but hides the
/// store's warnings and makes reads more expensive. If the store needs polling, callers are also
/// left waiting for notifications that never come. To catch this, put
/// `#[warn(clippy::missing_trait_methods)]` on the wrapper's `impl` block.
///
/// # Errors
/// Methods fail with the general errors listed under `Session`. If the session has ended in the
/// store, any request that changes data fails with [`BackendError::session_ended`]. Returning that
/// error also marks the session as lost in this process. Reads may fail in the same way, but
/// `sweep` and the methods that load replicas must work whether or not the session still exists.
///
/// # Cancel safety
/// Any of these futures may be dropped. Dropping one can leave the outcome of its request unknown,
/// but must not leave any other state behind.
pub trait Store: Send + Sync + 'static {
    /// The product name to use in error messages, such as `Redis`.
    const NAME: &'static str;

    /// Creates the session, which expires one TTL after the request arrives.
    fn open(&self) -> impl Request<()>;

    /// Renews the session so that it expires one TTL after the request arrives. See
    /// [`keep_renewed`](crate::backend::keep_renewed) for how long to wait for the reply.
    fn renew(&self) -> impl Request<()>;

    /// Closes the session and removes its data. The request is retried after a transient error.
    fn close(&self) -> impl Request<()>;

    /// Removes expired sessions and returns the time until another session could expire.
    ///
    /// The core schedules the next sweep from this time. If you return `None` while other sessions
    /// exist, their locks are freed late, and the contract suite can't check when they expire.
    ///
    /// If `is_awaited` is `false`, this session isn't watching any queues and you may skip the
    /// sweep.
    fn sweep(&self, is_awaited: bool) -> impl Request<Option<Duration>>;

    /// Waits for the store to reconnect. Completes immediately if the store has reconnected since
    /// the previous call returned. Only one task calls this method.
    fn wait_reconnected(&self) -> impl Future<Output = ()> + Send;

    /// Returns any risks in the setup that the store detected while connecting.
    fn warnings(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Returns `true` if the watches [omit changes](super::replica::ReplicaSource::needs_polling).
    fn needs_polling(&self) -> bool {
        false
    }

    /// Creates an entry. Entries that belong to expired sessions must not cause a `Busy` reply.
    fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> impl Request<EnqueueReply>;

    /// Removes an entry, leaving a tombstone if the enqueue status is unknown. Returns `None` if
    /// there is no entry.
    fn withdraw(
        &self,
        queue: &KeyPath,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> impl Request<Option<EntryRevision>>;

    /// Changes an entry.
    fn update_entry(&self, queue: &KeyPath, change: &UpdateEntry) -> impl Request<UpdateReply>;

    /// Reads an entry.
    fn entry(&self, queue: &KeyPath, attempt: AttemptId) -> impl Request<Option<Entry>>;

    /// Reads the entries of a queue, in order.
    fn entries(&self, queue: &KeyPath) -> impl Request<Vec<Entry>>;

    /// Loads a snapshot for a [replica](super::replica::ReplicaSource::load).
    fn load_queue(&self, queue: &KeyPath, scope: ReplicaScope) -> impl Request<LoadedQueue>;

    /// Refreshes the store's own cache, if `load_queue` reads from one instead of the service.
    fn reload(&self) -> impl Future<Output = ()> + Send;

    /// Returns how much longer sessions that appear to be dead will block a request for `mode`. A
    /// store that can rely on a clock to tell when sessions have expired returns `None`.
    fn pending_expiry(&self, queue: &KeyPath, mode: Mode) -> Option<Duration>;

    /// Opens the watch for a queue [replica](super::replica::ReplicaSource::watch). It must also
    /// report this session's own changes.
    fn watch_queue(
        &self,
        queue: &KeyPath,
        scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send;

    /// Returns the request that confirms a grant, if grants need to be confirmed.
    fn confirm_grant<'a>(&'a self, queue: &'a KeyPath, attempt: AttemptId) -> Option<GrantConfirmation<'a>>;

    /// Lists the [last segments](KeyPath::last_segment) of non-empty queues in any order, keeping
    /// only those that start with `prefix`.
    fn queues(&self, kind: KeyKind, prefix: &str) -> impl Request<Vec<String>>;

    /// Lists the session's entries.
    fn own_entries(&self) -> impl Request<Vec<OwnEntry>>;

    /// Reads a register.
    fn read(&self, register: &KeyPath) -> impl Request<Option<VersionedValue>>;

    /// Answers several reads at once. By default, the engine sends them separately.
    fn read_batch(&self, _reads: &[BatchRead]) -> impl Request<Vec<Option<BatchAnswer>>> {
        async { Ok(Vec::new()) }
    }

    /// Returns `true` if a register still has the given fingerprint. By default, this downloads the
    /// value.
    fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> impl Request<bool> {
        async { Ok(seen.matches(self.read(register).await?.as_ref())) }
    }

    /// Writes a register, if the conditions are met.
    fn write(&self, register: &KeyPath, write: RegisterWrite) -> impl Request<RegisterWriteOutcome>;

    /// Deletes a register if its version is `version`.
    fn delete(&self, register: &KeyPath, version: u64) -> impl Request<DeleteOutcome>;

    /// Reads a page for [`scan_registers`](crate::backend::scan_registers).
    fn register_keys(&self, kind: KeyKind, page: KeyPage) -> impl Request<Vec<Vec<u8>>>;

    /// Follows the registers under a prefix. By default, this [polls](poll_registers) them through
    /// `session`, which is the session that uses this store.
    fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> impl Request<()> {
        poll_registers(session, followed, report)
    }

    /// Loads the version of a register for a replica.
    fn load_register(&self, register: &KeyPath) -> impl Request<RegisterState>;

    /// Opens the watch for a register replica.
    fn watch_register(&self, register: &KeyPath)
    -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send;
}
