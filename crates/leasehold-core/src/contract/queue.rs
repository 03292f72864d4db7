//! The contract of a queue.

use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders, Mode};

/// A session's handle to the ordered contenders for a name.
///
/// Each acquisition attempt has a unique [`AttemptId`] and adds an *entry* to the queue. The
/// backend stores and watches the entries. The engine decides from their order and [`Mode`]s which
/// entries hold the lock.
///
/// # Contract
///
/// 1. `enqueue` appends an entry that belongs to the session: atomically and in a single round
///    trip, if the service allows. It is idempotent: repeating an attempt id returns the same
///    place. The entry's `order` is greater than 0 and greater than the order of every earlier
///    entry of the queue. This includes removed entries, even of the same attempt. Entries become
///    visible in order: once `enqueue` has returned, no entry may appear ahead of the new one.
/// 2. With `only_if_free`, `enqueue` returns [`EnqueueOutcome::Busy`] and leaves no entry, unless
///    the existing contenders [admit](Contenders::admits) the mode. If the service can check this
///    in a transaction, nothing is written to a busy queue.
/// 3. `view` shows a state at least as new as every completed `enqueue`, `withdraw` and
///    `update_entry` of this session, and as every completed `wait` in the same scope. It sends no
///    request if the backend keeps a [replica](crate::backend::replica) of the queue. A state that
///    shows a removal also shows every earlier removal of this session's entries.
/// 4. `wait` never misses a change: it registers first and then checks. It may return early. It
///    survives disconnections, compaction and one-shot watches, and fails only if further waiting
///    cannot succeed. A change wakes only the waiters that watch it, and costs the service O(1)
///    events per process. In [`QueueScope::Own`], a backend may also watch the entry two ahead, so
///    a release may cost the second waiter an event and a read.
/// 5. `withdraw` removes exactly the given attempt's entry, even from another session. A withdrawal
///    is final: with [`EnqueueStatus::Unknown`], the backend also prevents an enqueue still in
///    flight from creating the entry later. No request affects the entry of another attempt, even
///    if the service has lost data and repeats its numbers.
/// 6. `update_entry` changes the mode or value in place. Position and order stay the same. An
///    entry's version starts at its order and increases with every change. Any session can update
///    an entry's value while keeping the mode. A backend may refuse to change the mode of another
///    session's entry (`Unsupported`). The engine never returns an entry to an earlier mode, so an
///    operation may miss an entry whose mode changes and changes back while the operation runs.
/// 7. Keys or nodes that are not in leasehold's format are ignored. The exception is a path in
///    another client's [layout](crate::backend::ForeignQueueLayout):
///    - Everything the client counts as a contender is a contender. It gets a [derived attempt
///      id](AttemptId::for_foreign_entry) and the mode given by the client's rules.
///    - Data the client would consider invalid is refused.
///    - An entry stores exactly the value from [`NewEntry`].
/// 8. Dropping an operation's future leaves at most a request with an unknown outcome.
/// 9. `entry` and `entries` ask the service. After `reload` returns, no other read or wait uses a
///    state that the session cached before the call. None of them needs a working watch.
/// 10. If a failover can lose acknowledged writes, `confirm_grant` may make each grant wait until
///     it is safe from a failover.
/// 11. A session's withdrawal of its own entry may be acknowledged before the withdrawal is
///     durable. A crash or failover can then bring the entry back. Such an entry grants nothing,
///     because its attempt has ended, and delays later entries until the
///     [reconciliation](crate::backend#reconciliation) or the end of the session removes the entry.
///     Enqueues, updates, tombstones and withdrawals by another session are as durable as
///     [`durable_tokens`](crate::backend::Capabilities::durable_tokens) says.
/// 12. A session may have to observe a dead session for a TTL before removing its entries. Then
///     `pending_expiry` reports the remaining time, so that a series of short-lived sessions does
///     not find the queue busy for ever.
///
/// # Errors
/// The general kinds listed for [`Session`](crate::backend::Session), unless stated otherwise.
///
/// # Cancel safety
/// See clause 8. Dropping a read or a wait has no effect.
#[async_trait]
pub trait Queue: Send + Sync + 'static {
    /// Creates the entry of an attempt.
    ///
    /// # Errors
    /// `Withdrawn` if the attempt was withdrawn, `SessionLost` if the session has ended, and the
    /// general kinds.
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError>;

    /// Passes the contenders in `scope` to `visit`. On `Ok`, `visit` was called exactly once.
    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError>;

    /// Waits until the queue or entry differs from the state in `target`, which the caller has seen
    /// in `scope`.
    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError>;

    /// Removes the entry of an attempt.
    ///
    /// # Errors
    /// `SessionLost` if the session's own entry has ended with the session, and the general kinds.
    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError>;

    /// Changes an existing entry.
    ///
    /// # Errors
    /// `NoEntry` if the entry does not exist, and the general kinds.
    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError>;

    /// Reads an entry with its value, or returns `None` if there is no entry. The result is at
    /// least as new as everything this session has observed about the entry.
    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError>;

    /// Returns an entry as of the last view in [`QueueScope::Observed`] or later, if a notification
    /// has carried its value. This only saves an observer the read. Sends no request.
    ///
    /// It is always safe to return `None`.
    fn notified_entry(&self, attempt: AttemptId) -> Option<Entry>;

    /// Reads all entries with their values, in order. May cost a request per entry, so it is meant
    /// for inspection and for recipes with values.
    async fn entries(&self) -> Result<Vec<Entry>, BackendError>;

    /// Replaces the cached state of the queue, because a notification may have been missed. Does
    /// nothing if the session has no such state.
    ///
    /// May wait until the service answers. If the future is dropped after its first poll, the
    /// reload continues. A failure is reported to the next read or wait.
    async fn reload(&self);

    /// Returns a request that must succeed before the engine reports the grant of `attempt`, or
    /// `None` if grants need no confirmation.
    ///
    /// The request asks the service for the attempt's entry and all entries ahead, with their
    /// orders as positions. It returns when enough servers have this state. The engine then applies
    /// the rule again. After a transient error the entry stays, and the engine asks again.
    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>>;

    /// Returns the time until this session can remove the sessions that look dead, if they have
    /// entries and the queue does not admit `mode`. Sends no request.
    ///
    /// An acquisition that would give up earlier first waits until the result is `None`.
    fn pending_expiry(&self, mode: Mode) -> Option<Duration>;
}

/// The request of [`Queue::confirm_grant`].
pub type GrantConfirmation<'a> = Pin<Box<dyn Future<Output = Result<Contenders, BackendError>> + Send + 'a>>;

/// A callback that reads the contenders. It runs under a backend lock, so it must never wait and
/// must return quickly.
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
        /// The order of the entry, for its fencing token.
        order: u64,
        /// The contenders at or after the enqueue, if the reply included them.
        contenders: Option<Contenders>,
    },
    /// The queue was not free, and no entry was left in it.
    Busy,
}

/// The part of a queue that a caller depends on. A backend may serve any scope like
/// [`Whole`](QueueScope::Whole). The smaller scopes let it save events and requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueScope {
    /// All entries.
    Whole,
    /// The entry of this attempt, which was created through this handle. So the service can notify
    /// each session only about its own entries. An entry of any mode can wait for its own changes.
    /// Only an exclusive entry uses views and other targets.
    ///
    /// In a view, the entry comes first if no entry is ahead of it. Otherwise it directly follows
    /// an entry that is or was ahead. The remaining entries may be missing, or may be shown after
    /// their removal. A wait for that predecessor ends at the latest when no entry is ahead any
    /// more.
    Own(AttemptId),
    /// All entries, for an observer that keeps their values, and for the wake-ups of a semaphore.
    /// No grant depends on this scope, so a view may lag behind the session's own changes until the
    /// next [`Queue::reload`].
    ///
    /// The observer keeps a wait for each entry, with the version that it has read after a view.
    /// A change should cost it an event and the read of a single entry. A waiter of a semaphore
    /// takes a view after each change, which should send no request.
    Observed,
}

/// The object to watch, with the state the caller last saw.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchTarget {
    /// An entry. The watch fires when the entry is removed, or its mode or given version differs.
    Entry {
        /// The attempt that owns the entry.
        attempt: AttemptId,
        /// The last seen mode.
        mode: Mode,
        /// The last seen version, or `None` to ignore changes of the value.
        version: Option<u64>,
    },
    /// The queue. The watch fires when entries or modes differ from the state at this
    /// [`Contenders::revision`].
    Queue {
        /// The last seen revision.
        revision: u64,
    },
}

/// The outcome of [`Queue::wait`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WaitOutcome {
    /// The exclusive entry of [`QueueScope::Own`] still existed, with its mode, when no entry was
    /// ahead any more. If views cost a request, this outcome saves the view before the grant.
    ///
    /// A cached state without the predecessor is no such proof: another client may have removed the
    /// entry first.
    First,
    /// The queue may have changed.
    #[default]
    ReadAgain,
}

/// The state of an attempt's enqueue requests, for [`Queue::withdraw`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueStatus {
    /// Every enqueue of the attempt got a reply.
    Confirmed,
    /// An enqueue of the attempt got no reply and may be applied later.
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

/// A change of an entry.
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
    /// Nothing was changed, because the version differs.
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
    /// The version of mode and value. Starts at `order` and increases with every change.
    pub version: u64,
}
