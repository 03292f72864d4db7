//! The contract of a session and its registers.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::hold_condition::HoldCondition;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::queue::Queue;
use crate::contract::server_report::Finding;
use crate::contract::session_deadline::LivenessCell;

/// A lease at the service that expires unless renewed, such as an etcd lease or a ZooKeeper
/// session.
///
/// A session gives access to [`Queue`]s and to *registers*, which are versioned values.
///
/// No method has a default implementation, so a wrapper can't forget to forward one.
///
/// # Contract
///
/// 1. Every entry belongs to a session. When the session has ended, the entry is removed: by the
///    service on etcd and ZooKeeper, and by the remaining sessions on a
///    [store](crate::backend::store). Without a remaining session, a store keeps the entry until
///    the next session finds it expired, which [can take a TTL](Queue::pending_expiry).
/// 2. The session renews itself until it is closed or dropped, and updates its [`LivenessCell`]:
///    - It records each acknowledged renewal with the time *before the request was sent*.
///    - It marks the cell as suspect as soon as a problem occurs, and passes each error to it.
///    - It records [`SessionEnded`](crate::LossReason::SessionEnded) when the service reports the
///      end of the session.
///    - It records each [reconnection](LivenessCell::mark_reconnected).
/// 3. A session uses a single connection (and a single watch stream, if the service has them) for
///    any number of queues and waiters.
/// 4. When `close` returns, the service has removed the session and its entries. If the service was
///    unreachable, they expire after the TTL. A dropped session stops renewing and may end
///    immediately. The liveness must end before the entries are removed.
/// 5. An absent register has version 0. Each write gives a version above all earlier versions of
///    the register, also after a deletion. A `read_confirmed` is at least as new as everything
///    that any session observed before the call, and so is the reason for a `VersionDiffers`. With
///    [`fresh_reads`](crate::backend::Capabilities::fresh_reads), this also holds for a `read`.
///    Otherwise a `read` is only as new as every earlier reply to this session.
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
///     any session saw deleted before the call. Without `fresh_reads`, the listing can be as old as
///     a `read`. Keys that leasehold cannot have written are skipped. For a
///     [hashed kind](KeyKind::is_hashed), a call reads at most a small share of the registers
///     beyond `count`, because every completion makes such a call.
///
/// # Errors
/// Unless stated otherwise, operations fail with the *general* kinds: `Unavailable`,
/// `Indeterminate`, `SessionLost`, `Untrusted`, `Unauthenticated`, `PermissionDenied`,
/// `InvalidConfig`, `Corrupt`, `Unsupported` and, for writes, `TooLarge`. An enqueue may also fail
/// with `SessionFull`. For a read-only operation, `Indeterminate` only means that no reply arrived.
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

    /// Returns the risks that the session finds in the setup, for
    /// [`Status::warnings`](crate::observability::Status::warnings). The list must stay short.
    /// Return `None` if the backend doesn't look for any.
    fn warnings(&self) -> Option<tokio::sync::watch::Receiver<Vec<Finding>>>;

    /// Returns `true` if the session receives no notifications now, so none can mislead it.
    /// It is always safe to return `false`.
    fn is_polling(&self) -> bool;

    /// Returns the session's liveness cell.
    fn liveness(&self) -> &Arc<LivenessCell>;

    /// Returns a handle to a queue without sending a request. Handles for the same path share their
    /// cached state, which is kept for some seconds after the last handle is dropped.
    fn queue(&self, path: &KeyPath) -> Arc<dyn Queue>;

    /// Lists the non-empty queues of a kind in the session's namespace, sorted by path. Their
    /// [last segments](KeyPath::last_segment) start with `prefix`, which is printable ASCII.
    ///
    /// The listing need not be atomic. Each of its requests must occupy the service only briefly,
    /// and other names should cost no requests.
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError>;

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

    /// Reads a register. Clause 5 says how new the result is.
    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError>;

    /// Reads a register, at up to the cost of a write.
    ///
    /// The result is at least as new as every register or queue state that any session observed
    /// earlier. Recipes rely on this when they decide to skip a change. A backend with
    /// [`fresh_reads`](crate::backend::Capabilities::fresh_reads) can simply call `read`.
    async fn read_confirmed(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError>;

    /// Writes a register, if the conditions are met.
    async fn write(
        &self,
        register: &KeyPath,
        write: RegisterWrite,
    ) -> Result<RegisterWriteOutcome, BackendError>;

    /// Returns the condition `if_held` for an exclusive or shared entry of this session, if the
    /// application's own transactions can check it, and `None` otherwise. Sends no request.
    fn hold_condition(&self, held: &HeldEntry) -> Option<HoldCondition>;

    /// Deletes a register, if it has `version`. An absent register never matches. The request is
    /// safe to repeat.
    ///
    /// # Errors
    /// The error of [`check_deletable`](crate::backend::check_deletable), and the general kinds.
    async fn delete(&self, register: &KeyPath, version: u64) -> Result<DeleteOutcome, BackendError>;

    /// Lists the next registers of a kind in the session's namespace, sorted by path.
    ///
    /// The listing has the registers with a [last segment](KeyPath::last_segment) that starts with
    /// `prefix`. The result starts with the first such segment greater than `after`, by bytes. An
    /// empty `after` starts at the beginning. The result has fewer than `count` registers only at
    /// the end of the listing, and may have more.
    ///
    /// A service with sorted keys should read no key outside the prefix.
    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError>;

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
    /// The entry's mode when the write began. The `marked` flag is not compared.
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
