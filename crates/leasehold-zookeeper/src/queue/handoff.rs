//! Grants an exclusive entry as soon as its predecessor is deleted, without another read.
//!
//! ZooKeeper's usual recipe lists the queue after each wake-up, which adds a round trip to every
//! handoff. Here the waiter lists earlier, while its predecessor holds the lock.
//!
//! # Implementation
//!
//! 1. The waiter watches three nodes: its own, its predecessor's, and the one two places ahead.
//!    When the last of these goes away, the waiter lists the queue.
//! 2. **No entry is ahead.** Entries are only ever appended, so once a listing shows the
//!    predecessor as the only entry ahead, that stays true however old the listing is. A mode
//!    change replaces a node, but it [reports a change first](super::update_entry). If a watch's
//!    first event is a deletion, the predecessor must therefore have left.
//! 3. **The waiter's entry still exists.** A connection delivers events in commit order ("ZooKeeper
//!    Watches" in the Programmer's Guide). The waiter checks its own watch *after* it has seen the
//!    deletion. A watch that is set and has not fired proves that the entry has outlived the
//!    predecessor.
//! 4. **Steps 2 and 3 need a single connection**, from before the listing until that check. The
//!    next server may have been restored from a backup, and it fires missed events in no particular
//!    order.
//! 5. **When a session ends, its nodes are deleted in no particular order.** If the predecessor
//!    belongs to the waiter's own session, we only trust its deletion if the session withdrew that
//!    entry.
//! 6. In every other case the engine reads the queue, as it does after any wake-up. This includes
//!    sessions that are short of [watches](crate::connection::watches). It also includes other
//!    clients' layouts, where each grant must check for foreign nodes and Curator can insert a
//!    reader ahead.
//! 7. The waiter's future owns the watches. After it is dropped, they are
//!    [removed later](crate::connection::watches), so that no request precedes the release.
//!
//! # Limits
//!
//! Step 3 fails in three cases. In each of them, a waiter whose entry was removed is granted the
//! lock and then learns that it has lost it, just as a removed holder would.
//!
//! - One transaction deletes the holder and then the waiter, and its events arrive one by one.
//! - A new ACL prevents the waiter from reading its own node, so the server stops sending it events
//!   for that node (the fix for CVE-2024-23944).
//! - A proxy drops the removal event but keeps the connection open and delivers later events.

use std::pin::pin;
use std::sync::Arc;

use futures::try_join;
use leasehold_core::backend::{AttemptId, BackendError, Contender, Mode, WaitOutcome, WatchTarget};

use crate::client::DisconnectTracker;
use crate::connection::watch_retry;
use crate::connection::watches::WatchKind;
use crate::layout::NodeName;
use crate::layout::listing::Listing;
use crate::queue::ZooKeeperQueue;
use crate::queue::wait::{WakeReason, entry_changed, list_with_retry};

/// The state of an entry that is waiting for its predecessor.
pub(super) struct Handoff<'a> {
    queue: &'a ZooKeeperQueue,
    own: NodeName,
    predecessor: Contender,
    position: QueuePosition,
}

/// The part of a listing that a waiter keeps. Whole listings would take quadratic memory.
struct QueuePosition {
    predecessor: Option<Contender>,
    two_ahead: Option<Contender>,
    disconnect_tracker: DisconnectTracker,
}

impl QueuePosition {
    /// Returns `None` if the listing does not contain the node.
    fn of(own: NodeName, listing: Arc<Listing>) -> Option<Self> {
        if listing.name_of(own.attempt) != Some(own) {
            return None;
        }

        let mut ahead = listing.contenders.ahead_of(own.attempt);
        Some(Self {
            predecessor: ahead.next(),
            two_ahead: ahead.next(),
            disconnect_tracker: listing.disconnect_tracker.clone()?,
        })
    }
}

/// What a waiter knows about the entries ahead once it wakes up.
#[derive(PartialEq, Eq)]
enum EntriesAhead {
    /// All entries ahead have left the queue.
    Gone,
    /// Only a read can tell.
    Unknown,
}

impl<'a> Handoff<'a> {
    /// Returns `None` if the grant will need a read.
    pub(super) fn begin(queue: &'a ZooKeeperQueue, attempt: AttemptId, target: WatchTarget) -> Option<Self> {
        if queue.is_foreign() || !queue.connection.watches.has_spare_budget() {
            return None;
        }

        let own = queue.reader.known_name(attempt)?;
        if own.mode != Mode::Exclusive {
            return None;
        }

        let position = QueuePosition::of(own, queue.reader.last_listing()?)?;
        let predecessor = position.predecessor?;
        let expected =
            WatchTarget::Entry { attempt: predecessor.attempt, mode: predecessor.mode, version: None };
        if target != expected {
            return None;
        }

        Some(Self { queue, own, predecessor, position })
    }

    pub(super) async fn wait(mut self) -> Result<WaitOutcome, BackendError> {
        let connection = &self.queue.connection;
        let path = self.queue.path_of(&self.own);
        let (own_watch, ahead) = try_join!(
            watch_retry::register_watch(connection, WatchKind::Data, &path),
            self.wait_for_entries_ahead()
        )?;

        let is_first = ahead == EntriesAhead::Gone
            && own_watch.registered.is_pending()
            && self.position.disconnect_tracker.has_stayed_connected();
        Ok(if is_first { WaitOutcome::First } else { WaitOutcome::ReadAgain })
    }

    /// Waits until the predecessor has changed.
    async fn wait_for_entries_ahead(&mut self) -> Result<EntriesAhead, BackendError> {
        let ZooKeeperQueue { connection, reader, .. } = self.queue;
        let changed = |entry: Contender| entry_changed(connection, reader, entry.attempt, entry.mode, None);
        let mut predecessor_changed = pin!(changed(self.predecessor));

        while let Some(two_ahead) = self.position.two_ahead {
            tokio::select! {
                biased;
                change = &mut predecessor_changed => return change.map(|_| EntriesAhead::Unknown),
                // This watch is only an optimisation. If it fails, keep waiting for the
                // predecessor.
                Ok(_) = changed(two_ahead) => {}
            }

            let listing = list_with_retry(connection, reader).await?;
            let Some(position) = QueuePosition::of(self.own, listing) else {
                return Ok(EntriesAhead::Unknown);
            };
            self.position = position;

            let Some(predecessor) = self.position.predecessor else { return Ok(EntriesAhead::Gone) };
            if predecessor != self.predecessor {
                return Ok(EntriesAhead::Unknown);
            }
        }

        let WakeReason::Deleted { owner } = predecessor_changed.await? else {
            return Ok(EntriesAhead::Unknown);
        };

        // If this session is ending, the predecessor may simply have been deleted first; see
        // step 5.
        let deletion_counts =
            owner != connection.session_id() || connection.attempts.is_withdrawn(self.predecessor.attempt);
        Ok(if deletion_counts { EntriesAhead::Gone } else { EntriesAhead::Unknown })
    }
}
