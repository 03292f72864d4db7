//! The contract between the engine and a coordination service.
//!
//! A backend implements three traits. A [`LockBackend`] opens [`Session`]s. A session opens
//! [`Queue`]s, and reads, writes, lists and deletes registers. Backends know no recipes, and
//! recipes know no specific backend.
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
//!    barriers and latches, and for observers.
//!
//! # Recipes in terms of the contract
//!
//! - **Mutex:** [`Mode::Exclusive`]. The first entry holds. Each waiter watches its predecessor.
//! - **Read/write lock:** a reader waits for the nearest exclusive entry ahead. A downgrade is an
//!   `update_entry` with a new mode.
//! - **Semaphore:** an entry is granted if its permits, plus the permits of all entries ahead, do
//!   not exceed the limit. The mode `p<count>of<limit>` exposes conflicting limits. The first
//!   waiter watches the queue. Later waiters watch their predecessor, which announces its grant in
//!   its mode.
//! - **Election:** a mutex with values. The leader publishes a new value with `update_entry`.
//!   Observers use `entries` and `WatchTarget::Entry` with a version.
//! - **Barrier, latch:** a register, compare-and-set and `register_changed`.
//! - **Once:** a mutex queue and a register per occurrence, written with `if_held`. Each completion
//!   lists a few `registers` and calls `delete` for the expired records.
//! - **Double barrier:** a group and a register. A party publishes `left` before withdrawing its
//!   entry, to distinguish leaving from dying.
//! - **Group, partitioner:** a queue without waiters: `entries` and `WatchTarget::Queue`.
//! - **Register, counter:** `read`, and `write` with `if_version`. With `if_held`, a write succeeds
//!   only while the granted entry exists and requests the same access.
//! - **Multi-lock:** several queues, acquired in a fixed order. Each member has its own token.
//! - **Administration:** `queues` and `entries`. A release request is an `update_entry` of the
//!   holder's entry. A forced release also flags the entry, and then calls `withdraw`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::client_layout::ClientLayout;
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::key_path::{KeyPath, Kind, Namespace};
use crate::contract::recipe::Recipe;
use crate::contract::server_report::ServerReport;
use crate::contract::session_deadline::LivenessCell;
use crate::util::environment::{Clock, RandomSource};

/// An adapter for a coordination service, which opens [`Session`]s.
///
/// # Contract
///
/// 1. The engine calls all methods of the backend, its sessions and its queues in the context of
///    the driver: the tokio runtime for the session's background tasks. The methods may use
///    `tokio::spawn`, and must assume nothing else about the caller.
/// 2. `open_session` returns within the connect timeout. If it fails or is dropped, it leaves only
///    the format version, and state that the service removes within a TTL.
/// 3. Every operation ends within the request timeout. The result is done, certainly not applied,
///    or [`Indeterminate`](crate::BackendErrorKind::Indeterminate). Only `changed`,
///    `predecessor_changed`, `register_changed` and the reloads wait longer.
/// 4. `Debug` output and errors never contain a secret.
/// 5. If different builds can reach the service, `open_session` ends with
///    [`check_format`](crate::check_format).
#[async_trait]
pub trait LockBackend: Send + Sync + std::fmt::Debug + 'static {
    /// Returns the backend's name for errors, such as `memory`, `etcd` or `zookeeper`.
    fn name(&self) -> &'static str;

    /// Returns the service's address without secrets, for errors and status.
    fn endpoint(&self) -> String;

    /// Returns the backend's guarantees and limits.
    fn capabilities(&self) -> Capabilities;

    /// Returns the clock for local deadlines. Tests may use a different clock.
    fn clock(&self) -> Clock {
        Clock::system()
    }

    /// Queries the servers for diagnostic reports within `limit`. See
    /// [`Coordinator::server_reports`](crate::Coordinator::server_reports).
    ///
    /// An unresponsive server gets a report with a finding. A backend without diagnostics returns
    /// an empty list.
    ///
    /// # Errors
    /// As [`LockBackend::open_session`].
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    async fn server_reports(&self, _limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        Ok(Vec::new())
    }

    /// Opens a session over a verified connection.
    ///
    /// # Errors
    /// `Unavailable` (no server replies), `Untrusted`, `Unauthenticated`, `PermissionDenied`,
    /// `InvalidConfig`, or `Unsupported` (the server is too old, or the format differs). A session
    /// that ends while opening may be reported as `SessionLost`, which the engine treats as
    /// `Unavailable`.
    ///
    /// # Cancel safety
    /// The service removes any remaining state within a TTL (clause 2).
    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError>;
}

/// Returns 32 random hexadecimal digits, for an id that must never occur twice.
///
/// # Errors
/// [`Unavailable`](BackendErrorKind::Unavailable) if the operating system has no random numbers.
pub fn random_id() -> Result<String, BackendError> {
    let system = RandomSource::system();
    let drawn = system.next_u64().and_then(|high| Ok((high, system.next_u64()?)));
    let (high, low) = drawn.map_err(|error| {
        BackendError::new(BackendErrorKind::Unavailable, "the operating system has no random numbers")
            .with_source(error)
    })?;
    Ok(format!("{high:016x}{low:016x}"))
}

/// The longest TTL, connect timeout and request timeout: a year.
pub const MAX_SESSION_TIME: Duration = Duration::from_secs(366 * 24 * 3600);

/// The options for opening a session.
///
/// A coordinator passes durations above zero and up to [`MAX_SESSION_TIME`]. So a backend can add
/// them to the current time without a check for overflow.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The prefix of all keys that the session writes, except for entries in another client's
    /// [layout](crate::ForeignQueueLayout).
    pub namespace: Namespace,
    /// The requested TTL. [`Session::ttl`] returns the granted TTL.
    pub ttl: Duration,
    /// The timeout for opening the session.
    pub connect_timeout: Duration,
    /// The timeout for each request.
    pub request_timeout: Duration,
    /// The clock for local deadlines.
    pub clock: Clock,
}

/// A lease at the service that expires unless renewed, such as an etcd lease or a ZooKeeper
/// session.
///
/// A session gives access to [`Queue`]s and to *registers*, which are versioned values.
///
/// # Contract
///
/// 1. Every entry belongs to a session. When the session ends, the service removes the entry.
/// 2. The session renews itself until it is closed or dropped, and updates its [`LivenessCell`]:
///    - It records each acknowledged renewal with the time *before the request was sent*.
///    - It marks the cell as suspect as soon as a problem occurs.
///    - It records [`SessionEnded`](crate::LossReason::SessionEnded) when the service reports the
///      end of the session.
///    - It records each [reconnection](LivenessCell::mark_reconnected).
/// 3. A session uses a single connection (and a single watch stream, if the service has them) for
///    any number of queues and waiters.
/// 4. When `close` returns, the service has removed the session and its entries. If the service was
///    unreachable, it removes them within the TTL. A dropped session stops renewing and may end
///    immediately.
/// 5. An absent register has version 0. Each write gives a version above all earlier versions of
///    the register, also after a deletion. A `read` is at least as new as everything that any
///    session observed before the call.
/// 6. `write` checks its conditions and writes in a single transaction of the service. If the reply
///    is lost, the backend returns `Indeterminate` and never repeats the write. `if_held` is met
///    only by an entry that [matches](HeldEntry::matches), whichever session sends the write.
/// 7. `own_entries` lists the entries that the service has for this session, in any layout. This
///    includes entries that the session has withdrawn, if the service has forgotten the withdrawal.
/// 8. After `reload_register` returns, `register_changed` uses no state that the session cached
///    before the call.
/// 9. `delete` checks the version and deletes in a single transaction, and leaves no data behind.
///    Waits in `register_changed` then end, and no write or deletion with an earlier version is
///    applied any more. The format version is never deleted.
/// 10. `registers` lists every register that exists during the whole call, and no register that
///     any session saw deleted before the call. Keys that leasehold cannot have written are
///     skipped. For [`Kind::Once`], a call reads at most a small share of the registers beyond
///     `count`, because every completion makes such a call.
///
/// # Errors
/// Unless stated otherwise, operations fail with the *general* kinds: `Unavailable`,
/// `Indeterminate`, `SessionLost`, `Untrusted`, `Unauthenticated`, `PermissionDenied`,
/// `InvalidConfig`, `Corrupt`, `Unsupported` and, for writes, `TooLarge`. For a read-only
/// operation, `Indeterminate` only means that no reply arrived.
///
/// # Cancel safety
/// Dropping a read or a wait has no effect. A dropped `write` or `delete` may still be applied.
/// After a dropped `close`, the session expires within its TTL.
#[async_trait]
pub trait Session: Send + Sync + 'static {
    /// Returns the service's id for the session, for people and administration tools.
    fn id(&self) -> String;

    /// Returns the granted TTL.
    fn ttl(&self) -> Duration;

    /// Returns the session's liveness cell.
    fn liveness(&self) -> &Arc<LivenessCell>;

    /// Returns a handle to a queue without sending a request. Handles for the same path share their
    /// cached state, which is kept for some seconds after the last handle is dropped.
    fn queue(&self, path: &KeyPath) -> Arc<dyn Queue>;

    /// Lists the non-empty queues of a kind in the session's namespace, sorted by path.
    async fn queues(&self, kind: Kind) -> Result<Vec<KeyPath>, BackendError>;

    /// Asks the service for this session's entries, in any order.
    ///
    /// The listing need not be atomic, and may be stale: the engine confirms a missing entry with
    /// [`Queue::entry`]. If several sessions share a session of the service, the listing may have
    /// the entries of all. It is sent three times per TTL, so it must be cheap for many entries.
    ///
    /// # Errors
    /// The general kinds. After a permanent error, the engine reads each awaited entry instead, and
    /// cannot find the entries that no attempt owns.
    async fn own_entries(&self) -> Result<Vec<OwnEntry>, BackendError>;

    /// Reads a register.
    ///
    /// The result is at least as new as every register or queue state that any session observed
    /// earlier. Recipes rely on this when they decide to skip a write.
    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError>;

    /// Writes a register, if the conditions are met.
    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError>;

    /// Deletes a register, if it has `version`. An absent register never matches. The request is
    /// safe to repeat.
    ///
    /// # Errors
    /// The error of [`check_deletable`](crate::check_deletable), and the general kinds.
    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome, BackendError>;

    /// Lists the next registers of a kind in the session's namespace, sorted by path.
    ///
    /// The result starts with the first register with a [last segment](KeyPath::last_segment)
    /// greater than `after`, by bytes. An empty `after` starts at the beginning. The result has
    /// fewer than `count` registers only at the end of the listing, and may have more.
    async fn registers(&self, kind: Kind, after: &str, count: usize) -> Result<Vec<KeyPath>, BackendError>;

    /// Waits until the register's version differs from `seen` (0 means absent). The wait survives
    /// disconnections.
    async fn register_changed(&self, register: &KeyPath, seen: u64) -> Result<(), BackendError>;

    /// Replaces the cached state of a register, like [`Queue::reload`].
    async fn reload_register(&self, register: &KeyPath);

    /// Ends the session. If the service is unreachable, gives up after the request timeout and may
    /// be called again.
    async fn close(&self);
}

/// An entry in the result of [`Session::own_entries`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnEntry {
    /// A path through which [`Queue::withdraw`] finds the entry.
    pub queue: KeyPath,
    /// The attempt that created the entry.
    pub attempt: AttemptId,
}

/// The value of a register and its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionedValue<T = Bytes> {
    /// The value.
    pub value: T,
    /// The version; greater than 0.
    pub version: u64,
}

/// A conditional write of a register.
#[derive(Debug, Clone)]
pub struct RegisterWrite {
    /// The new value.
    pub value: Bytes,
    /// Write only if the register has this version. 0 means absent.
    pub if_version: Option<u64>,
    /// Write only if this entry still exists and requests the same access.
    pub if_held: Option<HeldEntry>,
}

/// The entry of a hold, as the condition of a write.
///
/// The attempt alone does not identify a hold. A delayed enqueue can create a removed entry again,
/// with a greater order. A downgrade keeps the entry, but admits readers. Orders are never reused
/// and the engine never undoes a downgrade, so a failed condition stays false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldEntry {
    /// The queue of the entry.
    pub queue: KeyPath,
    /// The attempt that owns the entry.
    pub attempt: AttemptId,
    /// The order of the granted entry.
    pub order: u64,
    /// The entry's mode when the write began. The `granted` hint is not compared.
    pub mode: Mode,
}

impl HeldEntry {
    /// Returns `true` if an entry of the attempt with this order and mode meets the condition.
    pub fn matches(&self, order: u64, mode: Mode) -> bool {
        order == self.order && mode.requests_same_as(self.mode)
    }
}

/// The outcome of a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterWriteOutcome {
    /// The value was written.
    Written {
        /// The new version.
        version: u64,
    },
    /// Nothing was written, because the version differs.
    VersionDiffers,
    /// Nothing was written, because no entry matches `if_held`.
    NotHeld,
}

/// The outcome of a deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The register was deleted.
    Deleted,
    /// Nothing was deleted, because the register is absent or has another version.
    VersionDiffers,
}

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
///    entry of the queue. This includes removed entries, even of the same attempt.
/// 2. With `only_if_free`, `enqueue` returns [`EnqueueOutcome::Busy`] and leaves no entry, unless
///    the existing contenders [admit](Contenders::admits) the mode. If the service can check this
///    in a transaction, nothing is written to a busy queue.
/// 3. `contenders` shows a state at least as new as every completed `enqueue`, `withdraw`,
///    `update_entry` and `changed` of this session. It sends no request if the backend keeps a
///    [replica](crate::replica) of the queue.
/// 4. `changed` never misses a change: it registers first and then checks. It may return early. It
///    survives disconnections, compaction and one-shot watches, and fails only if further waiting
///    cannot succeed. A change wakes only the waiters that watch it, and costs the service O(1)
///    events per process. `predecessor` and `predecessor_changed` give the same guarantees for the
///    entries they show.
/// 5. `withdraw` removes exactly the given attempt's entry, even from another session. A withdrawal
///    is final: with [`EnqueueStatus::Unknown`], the backend also prevents an enqueue still in
///    flight from creating the entry later. No request affects the entry of another attempt, even
///    if the service has lost data and repeats its numbers.
/// 6. `update_entry` changes the mode or value in place. Position and order stay the same. An
///    entry's version starts at its order and increases with every change. Any session can update
///    an entry's value while keeping the mode. A backend may refuse to change the mode of another
///    session's entry (`Unsupported`).
/// 7. Keys or nodes that are not in leasehold's format are ignored. The exception is a path in
///    another client's [layout](crate::ForeignQueueLayout):
///    - Everything the client counts as a contender is a contender. It gets a [derived attempt
///      id](AttemptId::for_foreign_entry) and the mode given by the client's rules.
///    - Data the client would consider invalid is refused.
///    - An entry stores exactly the value from [`NewEntry`].
/// 8. Dropping an operation's future leaves at most a request with an unknown outcome.
/// 9. `entry` and `entries` ask the service. After `reload` returns, no other read or wait uses a
///    state that the session cached before the call. None of them needs a working watch.
/// 10. If a failover can lose acknowledged writes, `confirm_grant` may make each grant wait until
///     it is safe from a failover.
///
/// # Errors
/// The general kinds listed for [`Session`], unless stated otherwise.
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

    /// Passes the contenders to `visit`. On `Ok`, `visit` was called exactly once.
    async fn contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError>;

    /// Waits until the queue or entry differs from the state in `target`.
    async fn changed(&self, target: WatchTarget) -> Result<(), BackendError>;

    /// Works like [`Queue::contenders`], but may show only part of the queue. For callers that need
    /// only their predecessor.
    ///
    /// Every entry created through this handle is shown. Such an entry comes first if no entry is
    /// ahead of it. Otherwise it directly follows an entry that is or was ahead. The remaining
    /// entries may be missing, or may be shown after their removal.
    ///
    /// This lets a service notify each session only about its own entries, which is cheaper than a
    /// full replica per session.
    async fn predecessor(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.contenders(visit).await
    }

    /// Works like [`Queue::changed`], for an entry shown by [`Queue::predecessor`].
    ///
    /// For another session's entry, returning only means that the caller should read again. This
    /// happens at the latest when no entry is ahead any more.
    async fn predecessor_changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.changed(target).await
    }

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
    /// `None` if grants need no confirmation. A wrapper of a queue must forward this method.
    ///
    /// The request asks the service for the attempt's entry and all entries ahead, with their
    /// orders as positions. It returns when enough servers have this state. The engine then applies
    /// the rule again. After a transient error the entry stays, and the engine asks again.
    fn confirm_grant(&self, _attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        None
    }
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

#[async_trait]
impl<B: LockBackend + ?Sized> LockBackend for Arc<B> {
    fn name(&self) -> &'static str {
        (**self).name()
    }

    fn endpoint(&self) -> String {
        (**self).endpoint()
    }

    fn capabilities(&self) -> Capabilities {
        (**self).capabilities()
    }

    fn clock(&self) -> Clock {
        (**self).clock()
    }

    async fn server_reports(&self, limit: Duration) -> Result<Vec<ServerReport>, BackendError> {
        (**self).server_reports(limit).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        (**self).open_session(options).await
    }
}

/// The guarantees and limits of a backend. Differences between services are declared here, never
/// hidden.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// `true` if fencing tokens keep increasing across restarts and failovers of the service.
    pub durable_tokens: bool,
    /// `true` if the service cannot reassign a lock before the holder's local deadline, except for
    /// the server bugs listed in the backend's documentation.
    pub safe_deadline: bool,
    /// `true` if contenders are granted in the order in which the service received them.
    pub fifo: bool,
    /// `true` if the service can make a register write conditional on an attempt still holding.
    pub conditional_writes: bool,
    /// The smallest TTL that the service grants, or zero if unknown in advance.
    pub min_ttl: Duration,
    /// The largest value of an entry or a register, in bytes.
    pub max_value_bytes: usize,
    /// The supported layouts of third-party clients. See
    /// [`Coordinator::at`](crate::Coordinator::at).
    pub client_layouts: &'static [(ClientLayout, Kind)],
}

impl Capabilities {
    /// Returns capabilities with all guarantees and no client layouts.
    ///
    /// A backend clears the guarantees it cannot give.
    pub const fn full(min_ttl: Duration, max_value_bytes: usize) -> Self {
        Self {
            durable_tokens: true,
            safe_deadline: true,
            fifo: true,
            conditional_writes: true,
            min_ttl,
            max_value_bytes,
            client_layouts: &[],
        }
    }

    /// Returns `true` if the backend supports `recipe` in `layout`.
    pub fn supports_layout(&self, layout: ClientLayout, recipe: Recipe) -> bool {
        self.client_layouts.contains(&(layout, recipe.kind()))
    }
}
