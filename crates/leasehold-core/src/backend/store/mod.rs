//! A backend for a store with transactions, such as SQLite, Redis or PostgreSQL.
//!
//! Such a store has no sessions or queues, so the backend keeps them as data. The backend
//! implements [`Store`], which has a method per request, and calls [`open_session`]. This module
//! adds the rest of [`Session`](crate::backend::Session) and [`Queue`](crate::backend::Queue):
//! renewals, sweeps, replicas, and the checks of arguments.
//!
//! # Stored data
//!
//! - A *session* has an id and an expiry time. An ended session never returns.
//! - An *entry* belongs to a session and to a queue. A *tombstone* records the withdrawal of an
//!   attempt with an enqueue that may still arrive, and lasts as long as the withdrawing session.
//! - A *register* has a value and a version.
//! - Each change draws its *revision* from a single increasing sequence. Orders and versions are
//!   revisions. The changes of a path become visible in the order of their revisions.

mod expiry_sweeper;
mod queue;
mod replicas;
mod reply;
mod session;

use std::time::Duration;

use futures_util::Stream;

pub use self::reply::{EnqueueReply, EntryRevision, LoadedQueue, ReplicaScope, UpdateReply};
pub use self::session::{NewSession, open_session};
use super::replica::{EntryChange, RegisterState, WatchEvent};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::queue::{EnqueueStatus, Entry, GrantConfirmation, NewEntry, UpdateEntry};
use crate::contract::register_scan::KeyPage;
use crate::contract::server_report::Finding;
use crate::contract::session::{
    DeleteOutcome, OwnEntry, RegisterWrite, RegisterWriteOutcome, VersionedValue,
};

/// The future of a request to a [`Store`].
pub trait Request<T>: Future<Output = Result<T, BackendError>> + Send {}

impl<T, F: Future<Output = Result<T, BackendError>> + Send> Request<T> for F {}

/// The requests of one session to a store. Implement each request as an `async fn`.
///
/// A method has the contract of the method with the same name in
/// [`Session`](crate::backend::Session) or [`Queue`](crate::backend::Queue). Each change is atomic,
/// and each request except `open` and `renew` ends after a request timeout without a reply.
///
/// Reads must be [fresh](crate::backend::Capabilities::fresh_reads), so never serve them from an
/// asynchronous replica.
///
/// # Wrapping a store
///
/// `warnings` and `needs_polling` have default implementations. A wrapper that forgets to forward
/// them still compiles, but hides the store's warnings, and leaves the waiters of a polling store
/// waiting for notifications that never come. To catch this, put
/// `#[warn(clippy::missing_trait_methods)]` on the wrapper's `impl` block.
///
/// # Errors
/// The general kinds. A change fails with [`BackendError::session_ended`] if the session has ended
/// in the store. This error ends the session in this process too. A read may fail in the same way,
/// but `sweep` and the loads for replicas must not depend on the session.
///
/// # Cancel safety
/// Any future may be dropped. This must leave at most a request with an unknown outcome.
pub trait Store: Send + Sync + 'static {
    /// The product's name for error messages, such as `Redis`.
    const NAME: &'static str;

    /// Creates the session, which expires a TTL after the request arrives.
    fn open(&self) -> impl Request<()>;

    /// Makes the session expire a TTL after the request arrives. Waits for the reply as
    /// [`keep_renewed`](crate::backend::keep_renewed) describes.
    fn renew(&self) -> impl Request<()>;

    /// Ends the session and removes its data. The request is repeated after a transient error.
    fn close(&self) -> impl Request<()>;

    /// Removes expired sessions, and returns the time until the next session may expire.
    /// `is_awaited` is `false` if this session watches no queue, so the sweep is optional.
    fn sweep(&self, is_awaited: bool) -> impl Request<Option<Duration>>;

    /// Waits for a reconnection since the previous wait ended. Only a single task calls this.
    fn wait_reconnected(&self) -> impl Future<Output = ()> + Send;

    /// Returns the risks in the setup that the store has found while connecting.
    fn warnings(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Returns `true` if the watches [omit changes](super::replica::ReplicaSource::needs_polling).
    fn needs_polling(&self) -> bool {
        false
    }

    /// Creates an entry. Entries of expired sessions must not make the queue busy.
    fn enqueue(&self, queue: &KeyPath, entry: &NewEntry) -> impl Request<EnqueueReply>;

    /// Removes an entry, and leaves a tombstone if the status is unknown. Returns `None` if there
    /// is no entry.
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

    /// Replaces the store's own cache, if `load_queue` reads a cache instead of the service.
    fn reload(&self) -> impl Future<Output = ()> + Send;

    /// Returns the time until sessions that look dead stop blocking `mode`. A store with a
    /// trusted clock returns `None`.
    fn pending_expiry(&self, queue: &KeyPath, mode: Mode) -> Option<Duration>;

    /// Opens the watch of a [replica](super::replica::ReplicaSource::watch). The watch also reports
    /// this session's own changes.
    fn watch_queue(
        &self,
        queue: &KeyPath,
        scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send;

    /// Returns the request that confirms a grant, if grants need a confirmation.
    fn confirm_grant<'a>(&'a self, queue: &'a KeyPath, attempt: AttemptId) -> Option<GrantConfirmation<'a>>;

    /// Lists the [last segments](KeyPath::last_segment) of the non-empty queues that start with
    /// `prefix`, in any order.
    fn queues(&self, kind: KeyKind, prefix: &str) -> impl Request<Vec<String>>;

    /// Lists the session's entries.
    fn own_entries(&self) -> impl Request<Vec<OwnEntry>>;

    /// Reads a register.
    fn read(&self, register: &KeyPath) -> impl Request<Option<VersionedValue>>;

    /// Writes a register, if the conditions are met.
    fn write(&self, register: &KeyPath, write: RegisterWrite) -> impl Request<RegisterWriteOutcome>;

    /// Deletes a register, if it has `version`.
    fn delete(&self, register: &KeyPath, version: u64) -> impl Request<DeleteOutcome>;

    /// Reads a page for [`scan_registers`](crate::backend::scan_registers).
    fn register_keys(&self, kind: KeyKind, page: KeyPage) -> impl Request<Vec<Vec<u8>>>;

    /// Loads the version of a register for a replica.
    fn load_register(&self, register: &KeyPath) -> impl Request<RegisterState>;

    /// Opens the watch of a register's replica.
    fn watch_register(&self, register: &KeyPath)
    -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send;
}
