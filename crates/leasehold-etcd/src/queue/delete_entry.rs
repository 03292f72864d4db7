//! Deletes an entry and notifies its successor.
//!
//! 1. In a flagged queue, waiters expect a notification
//!    ([`head_notify`](crate::queue::head_notify)). The transaction that deletes the head also
//!    notifies the successor. The head knows its successor from its own notification, or lists the
//!    queue.
//! 2. In an unflagged queue, a deletion is a single transaction, and waiters see the result in
//!    their replicas.
//! 3. A new waiter that expects a notification sets the flag before reading the queue, so either
//!    the waiter sees the deletion or the deletion sees the flag.
//! 4. The flag is cleared when no listed waiter expects a notification.
//! 5. If the queue changes too often between the listing and the transaction, no notification is
//!    sent. The waiters then detect the deletion themselves.
//! 6. Each transaction is conditional on the entry's existence ([`EntryKey`]). If the entry is
//!    gone, the transaction neither deletes nor notifies, but still writes the tombstone.
//! 7. A missing entry is reported as `SessionLost` if the session key is missing too. Otherwise,
//!    the engine would assume that an earlier, unanswered request had removed the entry.
//! 8. The usual deletion has no branch for a failed condition, because that branch would be most of
//!    the request. If it fails, we assume a flag and list the queue. A missing entry isn't the
//!    head, so the transaction that follows reports it.

use etcd_client::{Compare, CompareOp, GetOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse};
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind};

use crate::connection::txn_batcher::{Batchable, Space};
use crate::error::{Idempotency, corrupt};
use crate::keys;
use crate::queue::head_notify::QueuePosition;
use crate::queue::head_notify::notification::{self, EntryRef};
use crate::queue::{EntryKey, EtcdQueue};

pub(crate) const WHAT: &str = "removing an entry";

/// How many times to try if the queue keeps changing between the listing and the transaction.
const MAX_ROUNDS: usize = 3;

/// The maximum number of listed entries, including the entry to delete.
const HEAD_LISTING_LIMIT: i64 = 18;

/// The result of a deletion.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    /// The entry existed. The `revision` of its deletion is `None` if etcd reports an invalid one.
    Removed { revision: Option<u64> },
    /// The entry did not exist.
    NotFound,
}

/// The result of a single transaction with additional conditions.
enum DeleteTxnOutcome {
    /// The entry is gone.
    Done {
        removal: Removal,
        /// `true` if the last operation is a nested transaction that succeeded.
        has_nested_succeeded: bool,
    },
    /// A condition has failed, and the entry may still exist.
    ConditionFailed,
}

/// Deletes an entry at any position and applies `extra_ops` in the same transaction.
pub(crate) async fn delete_entry(
    queue: &EtcdQueue,
    attempt: AttemptId,
    key: EntryKey,
    extra_ops: &[TxnOp],
) -> Result<Removal, BackendError> {
    let mut deletion = EntryDeletion { queue, attempt, key, extra_ops };
    if queue.layout().is_foreign() {
        return deletion.delete().await;
    }

    // A full database rejects notifications and tombstones but accepts deletions, so after a
    // failure we only delete the entry. The caller retries to apply `extra_ops`.
    let has_last_failed = queue.head_waiters.take_delete_failed();
    if has_last_failed {
        deletion.extra_ops = &[];
        let removed = deletion.delete().await?;
        if extra_ops.is_empty() {
            return Ok(removed);
        }

        let message = format!("{WHAT}: the enqueue request may still arrive");
        return Err(BackendError::new(BackendErrorKind::Indeterminate, message));
    }

    let removed = deletion.delete_with_handoff().await;
    if matches!(&removed, Err(error) if error.is_transient()) {
        queue.head_waiters.set_delete_failed();
    }
    removed
}

struct EntryDeletion<'a> {
    queue: &'a EtcdQueue,
    attempt: AttemptId,
    key: EntryKey,
    extra_ops: &'a [TxnOp],
}

/// The first entries of a queue as of a revision.
struct HeadListing {
    entries: Vec<EntryRef>,
    revision: i64,
    /// `true` if the queue has no other entries.
    is_complete: bool,
}

impl EntryDeletion<'_> {
    /// Deletes the entry. The head of a flagged queue also notifies its successor.
    async fn delete_with_handoff(&self) -> Result<Removal, BackendError> {
        match self.queue.head_waiters.position(self.attempt) {
            // The head does not change.
            QueuePosition::Waiting => return self.delete().await,
            QueuePosition::Head(behind) => {
                if let Some((next, behind)) = behind.split_first() {
                    let outcome = self.delete_and_notify(*next, behind, None).await?;
                    if let DeleteTxnOutcome::Done { removal, .. } = outcome {
                        return Ok(removal);
                    }
                }
            }
            QueuePosition::Untracked if !self.queue.head_waiters.is_flagged() => {
                match self.delete_if_unflagged().await? {
                    DeleteTxnOutcome::Done { removal, .. } => return Ok(removal),
                    DeleteTxnOutcome::ConditionFailed => self.queue.head_waiters.set_flagged(true),
                }
            }
            QueuePosition::Untracked => {}
        }

        self.delete_after_listing().await
    }

    /// Deletes the entry without a notification.
    async fn delete(&self) -> Result<Removal, BackendError> {
        match self.transact(Vec::new(), Vec::new(), Space::NotNeeded).await? {
            DeleteTxnOutcome::Done { removal, .. } => Ok(removal),
            DeleteTxnOutcome::ConditionFailed => Ok(Removal::NotFound),
        }
    }

    async fn delete_if_unflagged(&self) -> Result<DeleteTxnOutcome, BackendError> {
        let flag = self.queue.layout().notify_flag_key();
        let unflagged = Compare::create_revision(flag, CompareOp::Equal, 0);
        if !self.extra_ops.is_empty() {
            return self.transact(vec![unflagged], Vec::new(), Space::NotNeeded).await;
        }

        let mut conditions = self.key.exists();
        conditions.push(unflagged);
        let then = vec![TxnOp::delete(self.key.key.as_slice(), None)];

        let batchable = Batchable { call: &mut self.queue.call(), space: Space::NotNeeded };
        let response = self.queue.context.txn(WHAT, Some(batchable), conditions, then, Vec::new()).await?;
        if !response.succeeded {
            return Ok(DeleteTxnOutcome::ConditionFailed);
        }

        let removal = Removal::Removed { revision: keys::revision(response.revision) };
        Ok(DeleteTxnOutcome::Done { removal, has_nested_succeeded: false })
    }

    /// Deletes the entry and notifies `next`, provided that `next` still exists. If the listing is
    /// complete, this may also clear the flag.
    async fn delete_and_notify(
        &self,
        next: EntryRef,
        behind: &[EntryRef],
        listing: Option<&HeadListing>,
    ) -> Result<DeleteTxnOutcome, BackendError> {
        let layout = self.queue.layout();
        let exists = notification::entry_exists(layout, next);
        let mut then = vec![notification::notify_op(layout, next, behind)];
        let complete_listing = listing.filter(|listing| listing.is_complete);
        if let Some(listing) = complete_listing {
            then.push(self.clear_flag_op(listing));
        }

        let outcome = self.transact(vec![exists], then, Space::Needed).await?;

        let is_flag_cleared = complete_listing.is_some()
            && matches!(outcome, DeleteTxnOutcome::Done { has_nested_succeeded: true, .. });
        if is_flag_cleared {
            self.queue.head_waiters.set_flagged(false);
        }
        Ok(outcome)
    }

    async fn delete_after_listing(&self) -> Result<Removal, BackendError> {
        for _ in 0..MAX_ROUNDS {
            let listing = self.list_head().await?;
            let successors = match listing.entries.split_first() {
                Some((head, successors)) if head.attempt == self.attempt => successors,
                // The entry is not the head, or is already deleted.
                _ => return self.delete().await,
            };

            let outcome = match successors.split_first() {
                Some((next, behind)) => self.delete_and_notify(*next, behind, Some(&listing)).await?,
                None => self.delete_and_clear_flag(&listing).await?,
            };
            if let DeleteTxnOutcome::Done { removal, .. } = outcome {
                return Ok(removal);
            }
        }

        self.delete().await
    }

    /// Deletes the only entry and the flag, provided that no entry has been added since the
    /// listing.
    async fn delete_and_clear_flag(&self, listing: &HeadListing) -> Result<DeleteTxnOutcome, BackendError> {
        let then = vec![TxnOp::delete(self.queue.layout().notify_flag_key(), None)];
        let outcome = self.transact(vec![self.no_new_entries(listing)], then, Space::NotNeeded).await?;

        if matches!(outcome, DeleteTxnOutcome::Done { .. }) {
            self.queue.head_waiters.set_flagged(false);
        }
        Ok(outcome)
    }

    /// Returns an operation that clears the flag if no remaining waiter expects a notification.
    fn clear_flag_op(&self, listing: &HeadListing) -> TxnOp {
        let layout = self.queue.layout();
        let others = listing.entries.iter().filter(|entry| entry.attempt != self.attempt);
        let none_expects_notification = others.map(|other| {
            let key = layout.notification_key(other.attempt.session_nonce());
            Compare::create_revision(key, CompareOp::Equal, 0)
        });
        let conditions: Vec<_> = none_expects_notification.chain([self.no_new_entries(listing)]).collect();

        let clear_flag = TxnOp::delete(layout.notify_flag_key(), None);
        TxnOp::txn(Txn::new().when(conditions).and_then([clear_flag]))
    }

    fn no_new_entries(&self, listing: &HeadListing) -> Compare {
        let prefix = self.queue.layout().prefix();
        let since = listing.revision.saturating_add(1);
        Compare::create_revision(prefix, CompareOp::Less, since).with_range(keys::prefix_end(prefix))
    }

    async fn list_head(&self) -> Result<HeadListing, BackendError> {
        let context = &self.queue.context;
        let layout = self.queue.layout();
        let first = GetOptions::new()
            .with_range(keys::prefix_end(layout.prefix()))
            .with_sort(SortTarget::Create, SortOrder::Ascend)
            .with_limit(HEAD_LISTING_LIMIT);

        let response = context
            .connection
            .call(WHAT, Idempotency::ReadOnly, |server| {
                let mut kv = server.kv.clone();
                let first = first.clone();
                async move { kv.get(layout.prefix(), Some(first)).await }
            })
            .await?;

        let revision = response.header().ok_or_else(|| corrupt(WHAT))?.revision();
        let entries = response.kvs().iter().filter_map(|kv| EntryRef::of(&layout.read(kv)?));
        Ok(HeadListing { entries: entries.collect(), revision, is_complete: !response.more() })
    }

    /// Deletes the entry and applies `rest`, if the entry exists and the conditions hold.
    async fn transact(
        &self,
        mut conditions: Vec<Compare>,
        rest: Vec<TxnOp>,
        space_for_rest: Space,
    ) -> Result<DeleteTxnOutcome, BackendError> {
        let context = &self.queue.context;
        let space = if self.extra_ops.is_empty() { space_for_rest } else { Space::Needed };

        conditions.extend(self.key.exists());
        let mut then = vec![TxnOp::delete(self.key.key.as_slice(), None)];
        then.extend(self.extra_ops.iter().cloned().chain(rest));

        let mut otherwise = vec![self.key.check_op(), TxnOp::get(context.key.as_str(), None)];
        otherwise.extend_from_slice(self.extra_ops);

        let batchable = Batchable { call: &mut self.queue.call(), space };
        let response = context.txn(WHAT, Some(batchable), conditions, then, otherwise).await?;
        match &response.responses[..] {
            [TxnOpResponse::Delete(_), rest @ ..] => {
                let removal = Removal::Removed { revision: keys::revision(response.revision) };
                let has_nested_succeeded =
                    matches!(rest.last(), Some(TxnOpResponse::Txn(last)) if last.succeeded());
                Ok(DeleteTxnOutcome::Done { removal, has_nested_succeeded })
            }
            [TxnOpResponse::Txn(exists), ..] if exists.succeeded() => Ok(DeleteTxnOutcome::ConditionFailed),
            [_, TxnOpResponse::Get(session), ..] if session.kvs().is_empty() => {
                context.end_session_if_lost(Err(BackendError::session_ended(WHAT)))
            }
            [_, TxnOpResponse::Get(_), ..] => {
                Ok(DeleteTxnOutcome::Done { removal: Removal::NotFound, has_nested_succeeded: false })
            }
            _ => Err(corrupt(WHAT)),
        }
    }
}
