//! Argument and reply types for store requests.

use std::time::Duration;

use crate::backend::replica::QueueSnapshot;
use crate::contract::contenders::Contenders;

/// The part of a queue that a replica covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaScope {
    /// The whole queue.
    Whole,
    /// This session's entries, whatever their mode, and the entry ahead of each one, as described
    /// in [`QueueScope::Own`](crate::backend::QueueScope::Own). A store may return the whole queue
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
        /// The entry's version. It equals `order` unless the request was a retry, in which case it
        /// may be higher.
        version: u64,
        /// The length of the queue, including the newly created entry.
        ///
        /// The length is used to detect missed changes, and is required if the session might be
        /// watching the whole queue. You can omit it if `contenders` contains only the new entry,
        /// because that entry is then granted without consulting a replica.
        len: Option<usize>,
        /// All contenders, if they are cheap to send.
        contenders: Option<Contenders>,
    },
    /// The queue was not free, and nothing was written.
    Busy,
    /// The attempt was already withdrawn, as recorded by its tombstone.
    Withdrawn,
}

/// The result of successfully updating or removing an entry.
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
    /// Nothing was changed, because the entry's version doesn't match `if_version`.
    VersionDiffers,
    /// There is no entry.
    NoEntry,
}

/// The reply to [`Store::load_queue`](super::Store::load_queue).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedQueue {
    /// The entries in the scope.
    pub snapshot: QueueSnapshot,
    /// The time until the next possible session expiry. Only sessions with an entry in this queue
    /// are considered.
    pub next_expiry: Option<Duration>,
    /// The number of entries ahead of this session's first entry, or 0 if unknown. This is only
    /// used for [polling](super::Store::needs_polling).
    pub entries_ahead: usize,
}
