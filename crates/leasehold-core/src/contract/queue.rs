//! The queue contract.

use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders, Mode};

/// A session's handle to the queue of contenders for one name.
///
/// Each acquisition attempt has a unique [`AttemptId`] and adds an *entry* to the queue. The
/// backend stores and watches the entries, while the engine uses their order and [`Mode`]s to
/// decide which of them hold the lock.
///
/// # Contract
///
/// 1. `enqueue` appends an entry owned by the session. The entry is added atomically and in a
///    single round trip if the service supports that. `enqueue` is idempotent: calling it again
///    with the same attempt id returns the same place in the queue. The entry's `order` is greater
///    than 0 and greater than that of every earlier entry in the queue. Earlier entries include
///    those that have been removed, even if they belonged to the same attempt. Entries become
///    visible in order: once `enqueue` has returned, no entry may appear ahead of the new one.
/// 2. If `only_if_free` is set and the new entry would not be [granted
///    immediately](Contenders::admits), `enqueue` returns [`EnqueueOutcome::Busy`] and leaves no
///    entry behind. The refusal must be based on a *current* state, which is one that reflects
///    every change that any session observed before the call. If the service can make that check in
///    a transaction, nothing is written to a busy queue.
/// 3. The result of `view` reflects every `enqueue`, `withdraw` and `update_entry` that this
///    session has completed. It is also at least as recent as the state seen by any completed
///    `wait` in the same scope. If the backend keeps a [replica](crate::backend::replica) of the
///    queue, `view` doesn't send a request. If a view shows that an entry was removed, it also
///    shows every earlier removal of this session's entries.
/// 4. `wait` never misses a change, because it subscribes to changes before it checks the current
///    state. It may return even if nothing has changed. It keeps working across disconnections and
///    compaction, and on services whose watches fire only once. It fails only if waiting any longer
///    would be futile. A change wakes only the waiters that are watching for it, and the service
///    sends O(1) events per process. In [`QueueScope::Own`], a backend may also watch the entry two
///    places ahead of a waiter. In that case, a release may cause the second waiter in the queue to
///    receive an event and make a read request.
/// 5. `withdraw` removes the given attempt's entry and no other, even when called from another
///    session. Withdrawal is final: with [`EnqueueStatus::Unknown`], the backend also prevents an
///    enqueue that is still in flight from creating the entry later. A request never affects
///    another attempt's entry, even if the service has lost data and is reusing sequence numbers.
/// 6. `update_entry` changes an entry's mode or value in place, keeping its position and order. An
///    entry's version is initially equal to its order and increases with every change. Any session
///    can update an entry's value as long as it keeps the mode the same, but a backend may refuse
///    to change the mode of another session's entry (`Unsupported`). If an entry's mode changes and
///    then changes back during an operation, that operation may overlook the entry. This is allowed
///    because the engine never reverts an entry to an earlier mode.
/// 7. Keys or nodes that are not in leasehold's format are ignored. The exception is a path in
///    another client's [layout](crate::backend::ForeignQueueLayout):
///    - Anything that the other client treats as a contender also counts as a contender here. Such
///      a contender is given a [derived attempt id](AttemptId::for_foreign_entry), and the other
///      client's rules determine the contender's mode.
///    - Data that the other client would consider invalid is rejected.
///    - An entry stores the value from [`NewEntry`] verbatim.
/// 8. If an operation's future is dropped, the worst that can happen is that a request's outcome is
///    unknown.
/// 9. `entry` and `entries` query the service, and the result of `entries` is current. Once
///    `reload` has returned, no other read or `wait` uses state that the session cached before the
///    call. None of these three methods depends on a working watch.
/// 10. If a failover can lose acknowledged writes, `confirm_grant` may delay each grant until a
///     failover can no longer undo it.
/// 11. When a session withdraws its own entry, the service may acknowledge the withdrawal before
///     making it durable, which means that a crash or failover can bring the entry back. The
///     restored entry is never granted the lock, because its attempt is over. However, it blocks
///     the entries behind it until [reconciliation](crate::backend#reconciliation) removes it or
///     the session ends. Enqueues, updates, tombstones (records that block a late enqueue) and
///     withdrawals of another session's entries are all as durable as
///     [`durable_tokens`](crate::backend::Capabilities::durable_tokens) indicates.
/// 12. Before a live session can remove a dead session's entries, it may have to observe the dead
///     session for one TTL. In that case, `pending_expiry` reports the time remaining so that the
///     engine knows how long to wait. Without this, short-lived sessions would each give up too
///     early, and the queue could stay busy forever.
///
/// # Errors
/// Unless stated otherwise, methods fail with the general errors listed under
/// [`Session`](crate::backend::Session).
///
/// # Cancel safety
/// See clause 8. Dropping a future that only reads or waits has no effect.
#[async_trait]
pub trait Queue: Send + Sync + 'static {
    /// Adds an entry for an attempt.
    ///
    /// # Errors
    /// In addition to the general errors, returns `Withdrawn` if the attempt was withdrawn and
    /// `SessionLost` if the session has ended.
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError>;

    /// Passes the contenders in `scope` to `visit`. On `Ok`, `visit` was called exactly once.
    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError>;

    /// Waits until the queue or entry differs from the state in `target`. `scope` is the scope in
    /// which the caller saw that state.
    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError>;

    /// Removes an attempt's entry.
    ///
    /// # Errors
    /// In addition to the general errors, returns `SessionLost` if the entry belonged to this
    /// session and went away when the session ended.
    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError>;

    /// Changes an existing entry.
    ///
    /// # Errors
    /// In addition to the general errors, returns `NoEntry` if the entry does not exist.
    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError>;

    /// Reads an entry with its value, or returns `None` if there is no entry.
    ///
    /// The result is at least as recent as every reply that this session has received. It is
    /// current if the backend declares [`fresh_reads`](crate::backend::Capabilities::fresh_reads).
    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError>;

    /// Returns the entry if its value arrived in a notification. This doesn't send a request.
    ///
    /// The result is at least as recent as the last view in [`QueueScope::Observed`]. It is always
    /// safe to return `None`, because this method exists only to save observers a read request.
    fn notified_entry(&self, attempt: AttemptId) -> Option<Entry>;

    /// Reads all entries with their values, in order.
    ///
    /// This may take one request per entry, so it is meant for inspection and for recipes that need
    /// the values.
    async fn entries(&self) -> Result<Vec<Entry>, BackendError>;

    /// Refreshes the queue's cached state, if there is any, in case a notification was missed.
    ///
    /// This method may wait until the service replies. Once you have polled the future, dropping it
    /// doesn't stop the reload. If the reload fails, the next read or `wait` reports the error.
    async fn reload(&self);

    /// Returns a request that must succeed before the engine reports `attempt` as granted, or
    /// `None` if grants don't need to be confirmed.
    ///
    /// The request fetches the attempt's entry and all entries ahead of it, using each entry's
    /// `order` as its position. The request completes once enough servers have stored that state.
    /// The engine then uses the result to check again that the attempt is entitled to the lock.
    /// After a transient error, the entry stays in the queue and the engine retries the request.
    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>>;

    /// Returns the time remaining until this session can remove other sessions that appear to be
    /// dead.
    ///
    /// Returns `None` if none of those sessions has an entry in this queue, or if a new entry with
    /// `mode` wouldn't have to wait. However, a backend may still return a duration if dead
    /// sessions are piling up in the namespace. This method doesn't send a request.
    ///
    /// The engine expects the removal to take at most the returned duration plus one request
    /// timeout. If a lock attempt would give up sooner than that, the engine delays the attempt
    /// until this method returns `None` or that much time has passed.
    fn pending_expiry(&self, mode: Mode) -> Option<Duration>;
}

/// The future returned by [`Queue::confirm_grant`].
pub type GrantConfirmation<'a> = Pin<Box<dyn Future<Output = Result<Contenders, BackendError>> + Send + 'a>>;

/// A callback that reads the contenders. It runs under a backend lock, so it must return quickly
/// and never block.
pub type VisitContenders<'a> = &'a mut (dyn FnMut(&Contenders) + Send);

/// An entry to create.
#[derive(Debug, Clone)]
pub struct NewEntry {
    /// The attempt that owns the entry.
    pub attempt: AttemptId,
    /// The requested access.
    pub mode: Mode,
    /// A small value visible to all clients, such as holder information or a leader's value.
    pub value: Bytes,
    /// `true` to enqueue only if the entry would be granted immediately.
    pub only_if_free: bool,
}

/// The outcome of an enqueue.
#[derive(Debug)]
pub enum EnqueueOutcome {
    /// The entry exists.
    Placed {
        /// The entry's order, as used in its fencing token.
        order: u64,
        /// The queue's contenders, if the service's reply included them. The list is at least as
        /// recent as the enqueue.
        contenders: Option<Contenders>,
    },
    /// The queue was busy, and the attempt left no entry behind.
    Busy,
}

/// The part of a queue that a caller depends on.
///
/// A narrower scope can reduce the number of events and requests, but a backend is free to treat
/// `Own` and `Observed` as [`Whole`](QueueScope::Whole).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueScope {
    /// All entries.
    Whole,
    /// All entries, for a caller that goes on to read some of them and needs current results.
    ///
    /// The view, and every later request of the session, reflects all changes that any session
    /// observed before the call. However, a backend with
    /// [`fresh_reads`](crate::backend::Capabilities::fresh_reads) treats this scope as `Whole`, so
    /// its view may still come from a replica.
    CaughtUp,
    /// This attempt's entry, which was created through this handle.
    ///
    /// This scope lets the service notify each session only about its own entries. Whatever the
    /// entry's mode, the engine may use this scope to wait for the entry itself to change. Calls to
    /// `view` and watches on other targets use this scope only if the entry is exclusive.
    ///
    /// If the attempt's entry is at the front of the queue, a view in this scope must list it
    /// first. Otherwise, the entry must directly follow a *predecessor*: any entry that is, or once
    /// was, ahead of it. A `wait` on that predecessor must return by the time there are no entries
    /// left ahead. All other entries may be missing from the view, or may still appear after they
    /// have been removed.
    Own(AttemptId),
    /// All entries. This scope is used by observers that track the entries' values. It is also used
    /// to wake semaphore waiters.
    ///
    /// This scope is never used to grant a lock, so a view may lag behind the session's own changes
    /// until the next [`Queue::reload`].
    ///
    /// An observer calls `view` and reads each entry's version. It then watches for version changes
    /// with one pending `wait` per entry. Each change should cost the observer only one event and
    /// one read of a single entry. A semaphore waiter calls `view` after every change, so `view`
    /// should not have to send a request.
    Observed,
}

/// The entry or queue to watch, along with the state that the caller last saw.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchTarget {
    /// An entry. The watch fires when the entry is removed, when its mode differs from `mode`, or
    /// when `version` is set and the entry has a different version.
    Entry {
        /// The attempt that owns the entry.
        attempt: AttemptId,
        /// The last seen mode.
        mode: Mode,
        /// The last seen version, or `None` to ignore changes to the value.
        version: Option<u64>,
    },
    /// The whole queue. The watch fires when the set of entries, or any entry's mode, differs from
    /// what it was at the given [`Contenders::revision`].
    Queue {
        /// The last seen revision.
        revision: u64,
    },
}

/// The outcome of [`Queue::wait`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WaitOutcome {
    /// The exclusive entry identified by [`QueueScope::Own`] reached the front of the queue. That
    /// is, there was a moment when the entry was still in the queue, with the same mode and with
    /// nothing ahead of it. The engine can then grant the lock without calling `view` again, which
    /// helps if `view` has to send a request.
    ///
    /// Don't return this outcome just because the preceding entry has disappeared from a cached
    /// copy of the queue. Another client may have removed the waiter's own entry before that
    /// happened.
    First,
    /// The queue may have changed.
    #[default]
    ReadAgain,
}

/// The state of an attempt's enqueue requests, as passed to [`Queue::withdraw`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueStatus {
    /// Every enqueue request for the attempt was answered.
    Confirmed,
    /// An enqueue request for the attempt went unanswered and may still be applied.
    Unknown,
}

/// The outcome of a withdrawal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WithdrawOutcome {
    /// The entry existed and was removed.
    Removed,
    /// There was no entry.
    NotFound,
}

/// A change to an entry.
#[derive(Debug, Clone)]
pub struct UpdateEntry {
    /// The attempt that owns the entry.
    pub attempt: AttemptId,
    /// The new mode.
    pub mode: Mode,
    /// The new value.
    pub value: Bytes,
    /// Update only if the entry has this version.
    pub if_version: Option<u64>,
}

/// The outcome of an entry update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateEntryOutcome {
    /// The entry was changed.
    Done {
        /// The new version.
        version: u64,
    },
    /// Nothing was changed, because the entry's version doesn't match `if_version`.
    VersionDiffers,
}

/// An entry with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The attempt that owns the entry.
    pub attempt: AttemptId,
    /// The entry's order, as used in its fencing token.
    pub order: u64,
    /// The requested access.
    pub mode: Mode,
    /// The stored value.
    pub value: Bytes,
    /// The entry's version, which starts at `order` and increases with every change to the mode or
    /// value.
    pub version: u64,
}
