//! The removal of an entry.
//!
//! Whoever leaves the head of a queue in which others wait for their turn alone ([`head_notify`](crate::queue::head_notify)) tells the one who comes next, in the
//! transaction that removes his own entry. Who that is he knows from the turn that he was told himself, or he lists the queue.
//!
//! Where nobody waits so, which the queue's mark tells, a removal is one transaction, and the copies show it. Whoever waits at the end of
//! such a queue from then on puts the mark first and looks at the queue after that, so either he sees the removal or the mark is seen here.
//! The mark goes when a look shows nobody who waits so.
//!
//! What is not told, because somebody comes or goes between the looks and the transactions too often, is found out by those it concerns.

use etcd_client::{Compare, CompareOp, GetOptions, SortOrder, SortTarget, Txn, TxnOp, TxnOpResponse};
use leasehold_core::{AttemptId, BackendError, BackendErrorKind};

use crate::connection::txn_batcher::TxnOutcome;
use crate::error::{Idempotency, corrupt};
use crate::queue::head_notify::QueuePosition;
use crate::queue::head_notify::notification::{self, EntryRef};
use crate::queue::{EntryKey, EtcdQueue, keys};

pub(crate) const WHAT: &str = "withdrawal of an entry";

/// How often the queue is looked at anew that changed between the look and the transaction.
const MAX_ROUNDS: usize = 3;

/// How many entries are looked at, the own one among them.
const HEAD_LISTING_LIMIT: i64 = 18;

/// Whether the entry was there, and the revision of its removal.
pub(crate) type DeleteOutcome = (bool, Option<u64>);

/// Removes an entry, which may be anywhere in the queue, and does what else is to be done if that is done.
pub(crate) async fn delete_entry(
    queue: &EtcdQueue,
    attempt: AttemptId,
    key: EntryKey,
    extra_ops: &[TxnOp],
) -> Result<DeleteOutcome, BackendError> {
    let mut deletion = EntryDeletion { queue, attempt, key, extra_ops };
    if queue.layout().is_foreign() {
        return deletion.delete().await;
    }
    // A server without space refuses to tell and to bury, and still removes. So the entry goes first, and the caller asks again for the rest.
    if queue.head_waiters.take_delete_failed() {
        deletion.extra_ops = &[];
        let removed = deletion.delete().await?;
        if extra_ops.is_empty() {
            return Ok(removed);
        }
        let message = format!("{WHAT}: its enqueue may still come");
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
    /// There are no others.
    is_complete: bool,
}

impl EntryDeletion<'_> {
    /// Tells the one that comes next, if the entry is at the head and others wait for their turn alone.
    async fn delete_with_handoff(&self) -> Result<DeleteOutcome, BackendError> {
        match self.queue.head_waiters.position(self.attempt) {
            // It is nobody's turn by that.
            QueuePosition::Waiting => return self.delete().await,
            QueuePosition::Head(behind) => {
                if let Some((next, behind)) = behind.split_first()
                    && let Some(removed) = self.delete_and_notify(*next, behind, None).await?
                {
                    return Ok(removed);
                }
            }
            QueuePosition::Untracked if !self.queue.head_waiters.is_flagged() => {
                if let Some(removed) = self.delete_if_unflagged().await? {
                    return Ok(removed);
                }
                self.queue.head_waiters.set_flagged(true);
            }
            QueuePosition::Untracked => {}
        }
        self.delete_after_listing().await
    }

    /// Without telling anybody.
    async fn delete(&self) -> Result<DeleteOutcome, BackendError> {
        Ok(self.transact(Vec::new(), Vec::new()).await?.map_or((false, None), |(removed, _)| removed))
    }

    /// `None` if the queue is marked.
    async fn delete_if_unflagged(&self) -> Result<Option<DeleteOutcome>, BackendError> {
        let flag = self.queue.layout().notify_flag_key();
        let unflagged = Compare::create_revision(flag, CompareOp::Equal, 0);
        Ok(self.transact(vec![unflagged], Vec::new()).await?.map(|(removed, _)| removed))
    }

    /// `None` if `next` is not there any more. By a look, the mark may go too.
    async fn delete_and_notify(
        &self,
        next: EntryRef,
        behind: &[EntryRef],
        listing: Option<&HeadListing>,
    ) -> Result<Option<DeleteOutcome>, BackendError> {
        let layout = self.queue.layout();
        let exists = notification::entry_exists(layout, next);
        let mut then = vec![notification::notify_op(layout, next, behind)];
        let clear_flag =
            listing.filter(|listing| listing.is_complete).map(|listing| self.clear_flag_op(listing));
        let clears_flag = clear_flag.is_some();
        then.extend(clear_flag);
        Ok(self.transact(vec![exists], then).await?.map(|(removed, unflagged)| {
            if clears_flag && unflagged {
                self.queue.head_waiters.set_flagged(false);
            }
            removed
        }))
    }

    async fn delete_after_listing(&self) -> Result<DeleteOutcome, BackendError> {
        for _ in 0..MAX_ROUNDS {
            let listing = self.list_head().await?;
            let removed = match listing.entries.split_first() {
                Some((first, behind)) if first.attempt == self.attempt => match behind.split_first() {
                    Some((next, behind)) => self.delete_and_notify(*next, behind, Some(&listing)).await?,
                    None => self.delete_and_clear_flag(&listing).await?,
                },
                // Others are ahead, or it is gone.
                _ => return self.delete().await,
            };
            if let Some(removed) = removed {
                return Ok(removed);
            }
        }
        self.delete().await
    }

    /// With the mark, where nobody is behind; `None` if somebody has come since the look.
    async fn delete_and_clear_flag(
        &self,
        listing: &HeadListing,
    ) -> Result<Option<DeleteOutcome>, BackendError> {
        let then = vec![TxnOp::delete(self.queue.layout().notify_flag_key(), None)];
        let removed = self.transact(vec![self.no_new_entries(listing)], then).await?;
        if removed.is_some() {
            self.queue.head_waiters.set_flagged(false);
        }
        Ok(removed.map(|(removed, _)| removed))
    }

    /// Removes the mark, if none of those who are there waits for his turn alone.
    fn clear_flag_op(&self, listing: &HeadListing) -> TxnOp {
        let layout = self.queue.layout();
        let others = listing.entries.iter().filter(|entry| entry.attempt != self.attempt);
        let copies = others.map(|other| {
            Compare::create_revision(
                layout.notification_key(other.attempt.session_nonce()),
                CompareOp::Equal,
                0,
            )
        });
        let conditions: Vec<_> = copies.chain([self.no_new_entries(listing)]).collect();
        TxnOp::txn(Txn::new().when(conditions).and_then([TxnOp::delete(layout.notify_flag_key(), None)]))
    }

    fn no_new_entries(&self, listing: &HeadListing) -> Compare {
        let prefix = self.queue.layout().prefix();
        let since = listing.revision.saturating_add(1);
        Compare::create_revision(prefix, CompareOp::Less, since).with_range(keys::prefix_end(prefix))
    }

    async fn list_head(&self) -> Result<HeadListing, BackendError> {
        let (context, layout) = (&self.queue.context, self.queue.layout());
        let first = GetOptions::new()
            .with_range(keys::prefix_end(layout.prefix()))
            .with_sort(SortTarget::Create, SortOrder::Ascend)
            .with_limit(HEAD_LISTING_LIMIT);
        let response = context
            .connection
            .call(WHAT, Idempotency::ReadOnly, |server| {
                let (mut kv, first) = (server.kv.clone(), first.clone());
                async move { kv.get(layout.prefix(), Some(first)).await }
            })
            .await?;
        let revision = response.header().ok_or_else(|| corrupt(WHAT))?.revision();
        let entries = response.kvs().iter().filter_map(|kv| EntryRef::of(&layout.read(kv)?));
        Ok(HeadListing { entries: entries.collect(), revision, is_complete: !response.more() })
    }

    /// `None` if the conditions do not hold; else also whether the last operation, if it is a transaction, was done.
    async fn transact(
        &self,
        mut conditions: Vec<Compare>,
        rest: Vec<TxnOp>,
    ) -> Result<Option<(DeleteOutcome, bool)>, BackendError> {
        let EntryKey { key, created } = &self.key;
        conditions.extend(created.map(|created| notification::created_at(key.as_slice(), created)));
        let mut then = vec![TxnOp::delete(key.as_slice(), None)];
        then.extend(self.extra_ops.iter().cloned().chain(rest));
        let response = self.queue.txn(WHAT, conditions, then, Vec::new()).await?;
        let done = matches!(response.responses.last(), Some(TxnOpResponse::Txn(last)) if last.succeeded());
        Ok(delete_outcome(&response)?.map(|removed| (removed, done)))
    }
}

/// What an answer says of the removal that came first; `None` if the conditions did not hold.
fn delete_outcome(response: &TxnOutcome) -> Result<Option<DeleteOutcome>, BackendError> {
    if !response.succeeded {
        return Ok(None);
    }
    match response.responses.first() {
        Some(TxnOpResponse::Delete(delete)) => {
            Ok(Some((delete.deleted() > 0, keys::revision(response.revision))))
        }
        _ => Err(corrupt(WHAT)),
    }
}
