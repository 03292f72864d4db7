//! The grant of an exclusive entry without a read after its predecessor's deletion.
//!
//! ZooKeeper's usual recipe lists the queue after each wake-up, which adds a round trip to every
//! handoff. Here the waiter lists earlier, while its predecessor holds the lock.
//!
//! # Implementation
//!
//! 1. The waiter watches three nodes: its own, its predecessor's, and that of the entry two ahead.
//!    When the entry two ahead goes, the waiter lists the queue.
//! 2. **No entry is ahead.** Entries are only appended. So once a listing shows the predecessor as
//!    the only entry ahead, this stays true, however old the listing is. A mode change replaces a
//!    node, but [reports a change first](super::update_entry). So a deletion as a watch's first
//!    event means that the predecessor has left.
//! 3. **The waiter's entry still exists.** A connection delivers events in commit order ("ZooKeeper
//!    Watches" in the Programmer's Guide). The waiter checks its own watch *after* it has seen the
//!    deletion. A watch that is set and has not fired proves that the entry has outlived the
//!    predecessor.
//! 4. **Steps 2 and 3 need a single connection**, from before the listing until that check. The
//!    next server may have been restored, and fires the missed events in any order.
//! 5. **The end of a session deletes its nodes in any order.** So the deletion of a predecessor of
//!    the same session counts only if the session has withdrawn that entry.
//! 6. In every other case the engine reads the queue, as after any wake-up. This includes a session
//!    that is short of [watches](crate::connection::watches), and the layouts of other clients.
//!    There, each grant must check for foreign nodes, and Curator can insert a reader ahead.
//! 7. The waiter's future owns the watches. After it is dropped, they are
//!    [removed later](crate::connection::watches), so that no request precedes the release.
//!
//! # Limits
//!
//! Step 3 fails in three cases. The removed waiter is then granted, and is told of its loss like a
//! removed holder.
//!
//! - A transaction deletes first the holder and then the waiter. Its events arrive one by one.
//! - A new ACL keeps the waiter from reading its own node. The server then sends no event for the
//!   node (the fix of CVE-2024-23944).
//! - A proxy drops the event of the removal, but keeps the connection and delivers later events.

use std::pin::pin;
use std::sync::Arc;

use futures::try_join;
use leasehold_core::backend::{AttemptId, BackendError, Contender, Mode, WaitOutcome, WatchTarget};

use crate::connection::watches::WatchKind;
use crate::connection::{Continuity, watch_retry};
use crate::queue::ZooKeeperQueue;
use crate::queue::layout::NodeName;
use crate::queue::listing::Listing;
use crate::queue::wait::{WakeReason, entry_changed, list_with_retry};

/// A waiter's wait for its predecessor.
pub(super) struct Handoff<'a> {
    queue: &'a ZooKeeperQueue,
    own: NodeName,
    predecessor: Contender,
    place: Place,
}

/// The part of a listing that a waiter keeps. Whole listings would take quadratic memory.
struct Place {
    predecessor: Option<Contender>,
    two_ahead: Option<Contender>,
    continuity: Continuity,
}

impl Place {
    /// Returns `None` if the listing does not contain the node.
    fn of(own: NodeName, listing: Arc<Listing>) -> Option<Self> {
        if listing.name_of(own.attempt) != Some(own) {
            return None;
        }

        let mut ahead = listing.contenders.ahead_of(own.attempt);
        Some(Self {
            predecessor: ahead.next(),
            two_ahead: ahead.next(),
            continuity: listing.continuity.clone()?,
        })
    }
}

/// A waiter's knowledge of the entries ahead, after its wait.
#[derive(PartialEq, Eq)]
enum Ahead {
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

        let place = Place::of(own, queue.reader.last_listing()?)?;
        let predecessor = place.predecessor?;
        let expected =
            WatchTarget::Entry { attempt: predecessor.attempt, mode: predecessor.mode, version: None };
        if target != expected {
            return None;
        }

        Some(Self { queue, own, predecessor, place })
    }

    pub(super) async fn wait(mut self) -> Result<WaitOutcome, BackendError> {
        let connection = &self.queue.connection;
        let path = self.queue.path_of(&self.own);
        let (own_watch, ahead) = try_join!(
            watch_retry::register_watch(connection, WatchKind::Data, &path),
            self.wait_for_entries_ahead()
        )?;

        let is_first =
            ahead == Ahead::Gone && own_watch.registered.is_pending() && self.place.continuity.is_unbroken();
        Ok(if is_first { WaitOutcome::First } else { WaitOutcome::ReadAgain })
    }

    /// Waits until the predecessor has changed.
    async fn wait_for_entries_ahead(&mut self) -> Result<Ahead, BackendError> {
        let ZooKeeperQueue { connection, reader, .. } = self.queue;
        let changed = |entry: Contender| entry_changed(connection, reader, entry.attempt, entry.mode, None);
        let mut predecessor_changed = pin!(changed(self.predecessor));

        while let Some(two_ahead) = self.place.two_ahead {
            tokio::select! {
                biased;
                change = &mut predecessor_changed => return change.map(|_| Ahead::Unknown),
                // This watch only saves time. After an error, the wait for the predecessor goes on.
                Ok(_) = changed(two_ahead) => {}
            }

            let listing = list_with_retry(connection, reader).await?;
            let Some(place) = Place::of(self.own, listing) else { return Ok(Ahead::Unknown) };
            self.place = place;

            let Some(predecessor) = self.place.predecessor else { return Ok(Ahead::Gone) };
            if predecessor != self.predecessor {
                return Ok(Ahead::Unknown);
            }
        }

        let WakeReason::Deleted { owner } = predecessor_changed.await? else { return Ok(Ahead::Unknown) };

        // The end of this session may have deleted the predecessor first; see step 5.
        let deletion_counts =
            owner != connection.session_id() || connection.attempts.is_withdrawn(self.predecessor.attempt);
        Ok(if deletion_counts { Ahead::Gone } else { Ahead::Unknown })
    }
}
