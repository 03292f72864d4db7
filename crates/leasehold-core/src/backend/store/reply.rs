//! The arguments and replies of a store's requests.

use std::time::Duration;

use crate::backend::replica::QueueSnapshot;
use crate::contract::contenders::Contenders;

/// The part of a queue in a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaScope {
    /// The whole queue.
    Whole,
    /// This session's entries, in any mode, and their predecessors, as for
    /// [`QueueScope::Own`](crate::backend::QueueScope::Own). A store may serve the whole queue
    /// instead.
    Own,
}

/// The reply to [`Store::enqueue`](super::Store::enqueue).
#[derive(Debug)]
pub enum EnqueueReply {
    /// The entry exists.
    Placed {
        /// The order of the entry.
        order: u64,
        /// The version of the entry. Only a repeated request can find a version above the order.
        version: u64,
        /// The length of the queue with a new entry. Required if the session may be receiving the
        /// changes of the whole queue, because the length reveals a missed change. Optional for an
        /// entry that is alone in `contenders`, because no replica decides its grant.
        len: Option<usize>,
        /// All contenders, if they are cheap to send.
        contenders: Option<Contenders>,
    },
    /// The queue was not free, and nothing was written.
    Busy,
    /// The attempt has a tombstone.
    Withdrawn,
}

/// A change or removal of an entry that the store has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryRevision {
    /// The revision of the change.
    pub revision: u64,
    /// `true` if the entry belongs to the requesting session.
    pub is_own: bool,
}

/// The reply to [`Store::update_entry`](super::Store::update_entry).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateReply {
    /// The entry was changed. The revision is its new version.
    Done(EntryRevision),
    /// Nothing was changed, because the version differs.
    VersionDiffers,
    /// There is no entry.
    NoEntry,
}

/// The reply to [`Store::load_queue`](super::Store::load_queue).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedQueue {
    /// The entries in the scope.
    pub snapshot: QueueSnapshot,
    /// The time until a session in the queue may expire.
    pub next_expiry: Option<Duration>,
    /// The number of entries ahead of this session's first entry, or 0 if unknown. Only
    /// [polling](super::Store::needs_polling) uses the number.
    pub entries_ahead: usize,
}
