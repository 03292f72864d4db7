//! Adds an entry to a queue.
//!
//! A single transaction creates the entry, provided that the attempt has neither an entry nor a
//! tombstone. If the entry already exists, the request is a retry and returns the same order. A
//! tombstone means that the attempt was withdrawn. The transaction also counts the queue's keys,
//! which saves a read when the new entry is the only one.
//!
//! With `only_if_free`, an exclusive contender also requires an empty queue. For other modes, or if
//! the queue has keys not created by leasehold, the contender lists the queue first. The
//! transaction then requires that the queue [still admits](entry_class) the contender. If that
//! condition fails, the contender lists the queue again, using exponential backoff with jitter.
//!
//! # The fast path
//!
//! If the session doesn't know of any other contenders, an exclusive contender first sends a
//! smaller transaction ([`create_if_empty`]) and falls back to the full one if the queue has keys.
//! Foreign layouts and `only_if_free` have no fast path.
//!
//! 1. The fast path requires an empty queue and no tombstone. This implies the conditions of the
//!    full transaction, so a late or repeated request cannot create a second entry.
//! 2. Since the new entry is the only one, the transaction doesn't need to count the keys.
//! 3. The call can safely be dropped between the two transactions, because it hasn't created
//!    anything yet.
//! 4. After waiting for a lock, the session keeps watching the queue for a few seconds and skips
//!    the fast path, so a contended lock rarely needs both transactions. A failed fast path costs a
//!    commit and makes the server read the whole queue to evaluate the condition.

use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, GetOptions, GetResponse, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse,
};
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Backoff, Contender, Contenders, EnqueueOutcome, KeyKind, Mode,
    NewEntry,
};
use tokio::time::sleep;

use crate::connection::listing;
use crate::connection::txn_batcher::{QueueCall, TxnOutcome};
use crate::error::corrupt;
use crate::keys::{self, MAX_VALUE_BYTES, entry_class, final_slash};
use crate::queue::EtcdQueue;
use crate::queue::head_notify::PendingEnqueue;
use crate::queue::head_notify::notification::{self, EntryRef};
use crate::queue::wait_mode::EnqueuePlan;

const WHAT: &str = "creating an entry";

/// The number of keys read from a non-empty queue to find a valid entry.
const SAMPLE_SIZE: i64 = 8;

/// The number of keys to read after creating an entry: enough to see one besides the new key.
const KEYS_TO_READ_AFTER_CREATE: i64 = 2;

/// How many times to try if the queue keeps changing between the listing and the transaction.
const MAX_ROUNDS: usize = 16;

/// The transaction's condition on the queue.
enum QueueCondition {
    Nothing,
    Empty,
    /// The queue still admits the entry. `contenders` and `keys` (the key count) describe the queue
    /// at `revision`.
    Admits {
        conditions: Vec<Compare>,
        revision: i64,
        contenders: Contenders,
        keys: i64,
    },
}

struct CreateResponse {
    outcome: CreateOutcome,
    /// The number of keys in the queue.
    keys: usize,
    /// `true` if this transaction created the entry.
    is_new: bool,
}

enum CreateOutcome {
    Placed(EnqueueOutcome),
    /// The condition failed. Contains a sample of the queue's keys.
    ConditionFailed(GetResponse),
}

pub(crate) async fn enqueue(queue: &EtcdQueue, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
    queue.context.liveness.check_alive(WHAT)?;
    BackendError::check_size(WHAT, &entry.value, MAX_VALUE_BYTES)?;

    let plan = queue.selector.plan(&entry, queue.replica_task.is_running());
    let enqueued = if entry.only_if_free {
        enqueue_if_free(queue, &entry).await
    } else {
        enqueue_to_wait(queue, &entry, plan).await
    };

    match &enqueued {
        Ok(EnqueueOutcome::Placed { order, .. }) => {
            queue.context.key_pool.set_placed(entry.attempt, &queue.path, *order);
        }
        _ => queue.context.key_pool.release_if_unused(entry.attempt),
    }
    enqueued
}

async fn enqueue_if_free(queue: &EtcdQueue, entry: &NewEntry) -> Result<EnqueueOutcome, BackendError> {
    let layout = queue.layout();
    if entry.mode == Mode::Exclusive {
        let response = try_create_entry(queue, &mut queue.call(), entry, QueueCondition::Empty, None).await?;
        match response.outcome {
            CreateOutcome::Placed(placed) => return Ok(placed),
            CreateOutcome::ConditionFailed(sample) => {
                // A slash sorts before any lease, so the sample includes such keys.
                final_slash::check(layout, &queue.path, sample.kvs().iter().map(KeyValue::key))?;

                let has_entry = sample.kvs().iter().any(|kv| layout.read(kv).is_some());
                if has_entry {
                    return Ok(EnqueueOutcome::Busy);
                }
            }
        }
    }

    let mut backoff = Backoff::new(Duration::from_millis(4), Duration::from_millis(250));
    let mut last_listed = u64::MAX;
    for _ in 0..MAX_ROUNDS {
        let mut call = queue.call();
        let list = || listing::list(&queue.context.connection, WHAT, layout.prefix());
        let listing = queue.context.batcher.read_in_turn(WHAT, &mut call, list).await?;
        let contenders: Contenders = listing
            .kvs
            .iter()
            .filter_map(|kv| layout.read(kv))
            .filter(|other| other.attempt != entry.attempt)
            .map(|other| Contender { attempt: other.attempt, position: other.created, mode: other.mode })
            .collect();
        let is_retry = listing.kvs.iter().any(|kv| layout.attempt_of(kv) == Some(entry.attempt));
        if !is_retry && !contenders.admits(entry.mode) {
            return Ok(EnqueueOutcome::Busy);
        }

        let keys = i64::try_from(listing.kvs.len()).unwrap_or(i64::MAX);
        let revision = listing.revision;
        let conditions = entry_class::conditions(layout, entry.mode, (&contenders, revision), last_listed);
        let condition = QueueCondition::Admits { conditions, revision, contenders, keys };
        let response = try_create_entry(queue, &mut call, entry, condition, None).await?;
        drop(call);

        match response.outcome {
            CreateOutcome::Placed(placed) => return Ok(placed),
            CreateOutcome::ConditionFailed(_) => {}
        }

        last_listed = keys::revision(revision).unwrap_or_default();
        sleep(backoff.next_delay()).await;
    }

    let message = format!("{WHAT}: the queue changed {MAX_ROUNDS} times between the read and the write");
    Err(BackendError::new(BackendErrorKind::Unavailable, message))
}

/// Creates a waiter's entry. In a long queue, also registers the waiter for a notification.
async fn enqueue_to_wait(
    queue: &EtcdQueue,
    entry: &NewEntry,
    plan: EnqueuePlan,
) -> Result<EnqueueOutcome, BackendError> {
    let mut call = queue.call();
    if plan == EnqueuePlan::Replica {
        let response = try_create_entry(queue, &mut call, entry, QueueCondition::Nothing, None).await?;
        return require_placed(response.outcome);
    }

    let slot = queue.context.key_pool.allocate(entry.attempt, entry.mode);
    let expects_notification = plan == EnqueuePlan::Notification;
    let pending = if expects_notification {
        queue.replica_task.stop_if_unused();
        Some(queue.head_waiters.begin_enqueue(entry.attempt, slot))
    } else {
        None
    };

    let alone =
        if plan == EnqueuePlan::FastPath { create_if_empty(queue, &mut call, entry).await? } else { None };
    let CreateResponse { outcome, keys, is_new } = match alone {
        Some(created) => created,
        None => try_create_entry(queue, &mut call, entry, QueueCondition::Nothing, pending).await?,
    };
    // The entry has its place, and registering it below is a call of its own.
    drop(call);
    let enqueued = require_placed(outcome)?;

    if expects_notification && is_new {
        queue.selector.record_keys(keys);
    } else if let EnqueueOutcome::Placed { order, .. } = enqueued {
        // The entry exists even if these requests fail.
        let should_register = if is_new {
            update_is_long(queue, keys).await.unwrap_or(false)
        } else {
            // The request whose reply was lost may have asked for a notification, except in a
            // read/write lock, which never uses them.
            !queue.path.native_kind().is_some_and(KeyKind::has_readers)
        };

        let mut is_registered = false;
        if should_register {
            is_registered = register_waiter(queue, entry.attempt, order).await.is_ok();
        }

        if !is_registered {
            queue.selector.use_replica();
        }
    }

    Ok(enqueued)
}

/// Unwraps the outcome of a transaction without a queue condition.
fn require_placed(outcome: CreateOutcome) -> Result<EnqueueOutcome, BackendError> {
    match outcome {
        CreateOutcome::Placed(placed) => Ok(placed),
        CreateOutcome::ConditionFailed(_) => Err(corrupt(WHAT)),
    }
}

/// Records and returns whether a queue with `keys` keys is long. Before marking the queue as long,
/// lists it to exclude keys that are not entries.
async fn update_is_long(queue: &EtcdQueue, keys: usize) -> Result<bool, BackendError> {
    let selector = &queue.selector;
    let layout = queue.layout();
    if selector.needs_foreign_count(keys) {
        let listing = listing::list(&queue.context.connection, WHAT, layout.prefix()).await?;
        let foreign_keys = listing.kvs.iter().filter(|kv| layout.read(kv).is_none()).count();
        selector.set_foreign_keys(foreign_keys);
    }

    Ok(selector.record_keys(keys))
}

/// Returns the operations that create the flag and, if needed, the notification key.
fn notification_ops(queue: &EtcdQueue, entry: AttemptId, needs_key: bool) -> impl Iterator<Item = TxnOp> {
    let layout = queue.layout();
    let lease = PutOptions::new().with_lease(queue.context.lease.id);

    let flag = layout.notify_flag_key();
    let unflagged = Compare::create_revision(flag.as_str(), CompareOp::Equal, 0);
    let put_flag = TxnOp::put(flag, "", Some(lease.clone()));
    let set_flag = TxnOp::txn(Txn::new().when([unflagged]).and_then([put_flag]));

    let put_key = if needs_key {
        let key = layout.notification_key(entry.session_nonce());
        Some(TxnOp::put(key, "", Some(lease)))
    } else {
        None
    };
    std::iter::once(set_flag).chain(put_key)
}

/// Registers an existing entry for a notification.
async fn register_waiter(queue: &EtcdQueue, entry: AttemptId, order: u64) -> Result<(), BackendError> {
    let slot = queue.context.key_pool.allocate(entry, Mode::Exclusive);
    let pending = queue.head_waiters.begin_enqueue(entry, slot);

    let exists = notification::entry_exists(queue.layout(), EntryRef { attempt: entry, slot, order });
    let then = notification_ops(queue, entry, pending.needs_key).collect();

    let response = queue.txn(&mut queue.call(), WHAT, vec![exists], then, Vec::new()).await?;
    if response.succeeded {
        // The transaction didn't read any other keys, so we need a listing to find the predecessor.
        let is_known_alone = false;
        pending.confirm(response.revision, order, is_known_alone, None);
    }
    // Otherwise, the entry has already been deleted, as the next read will show.
    Ok(())
}

/// Creates the entry in an empty queue. Returns `None` if the queue has keys or the attempt has a
/// tombstone.
async fn create_if_empty(
    queue: &EtcdQueue,
    call: &mut QueueCall<'_>,
    entry: &NewEntry,
) -> Result<Option<CreateResponse>, BackendError> {
    let tombstone = queue.layout().tombstone_key(entry.attempt);
    let conditions = vec![is_empty(queue), Compare::create_revision(tombstone, CompareOp::Equal, 0)];

    let txn = queue.txn(call, WHAT, conditions, vec![put_entry(queue, entry)], Vec::new());
    let response = queue.context.key_pool.track_request(entry.attempt, txn).await?;
    if !response.succeeded {
        return Ok(None);
    }

    let order = keys::revision(response.revision).ok_or_else(|| corrupt(WHAT))?;
    queue.replica_task.replica().require_revision(order);

    let contenders = Some(Contenders::single(entry.attempt, order, entry.mode));
    let outcome = CreateOutcome::Placed(EnqueueOutcome::Placed { order, contenders });
    Ok(Some(CreateResponse { outcome, keys: 1, is_new: true }))
}

fn is_empty(queue: &EtcdQueue) -> Compare {
    let prefix = queue.layout().prefix();
    Compare::create_revision(prefix, CompareOp::Equal, 0).with_range(keys::prefix_end(prefix))
}

fn put_entry(queue: &EtcdQueue, entry: &NewEntry) -> TxnOp {
    let value = queue.layout().encode(entry.attempt, entry.mode, &entry.value);
    let lease = PutOptions::new().with_lease(queue.context.lease.id);
    TxnOp::put(queue.new_key(entry.attempt, entry.mode), value, Some(lease))
}

async fn try_create_entry(
    queue: &EtcdQueue,
    call: &mut QueueCall<'_>,
    entry: &NewEntry,
    condition: QueueCondition,
    pending: Option<PendingEnqueue<'_>>,
) -> Result<CreateResponse, BackendError> {
    let layout = queue.layout();
    let prefix = layout.prefix();
    let key = queue.new_key(entry.attempt, entry.mode);
    let tombstone = layout.tombstone_key(entry.attempt);

    let mut conditions = vec![
        Compare::create_revision(key.as_str(), CompareOp::Equal, 0),
        Compare::create_revision(tombstone.as_str(), CompareOp::Equal, 0),
    ];
    let first_keys = |limit| GetOptions::new().with_range(keys::prefix_end(prefix)).with_limit(limit);
    let mut then = vec![
        put_entry(queue, entry),
        TxnOp::get(prefix, Some(first_keys(KEYS_TO_READ_AFTER_CREATE).with_keys_only())),
    ];

    match &condition {
        QueueCondition::Nothing => {}
        QueueCondition::Empty => conditions.push(is_empty(queue)),
        QueueCondition::Admits { conditions: admits, revision, .. } => {
            conditions.extend_from_slice(admits);
            // etcd evaluates a nested condition before the write.
            let unchanged = entry_class::unchanged_since(layout, *revision);
            then.push(TxnOp::txn(Txn::new().when([unchanged])));
        }
    }
    if let Some(pending) = &pending {
        then.extend(notification_ops(queue, entry.attempt, pending.needs_key));
    }

    let otherwise = vec![
        TxnOp::get(key.as_str(), None),
        TxnOp::get(tombstone.as_str(), Some(GetOptions::new().with_keys_only())),
        TxnOp::get(prefix, Some(first_keys(SAMPLE_SIZE))),
    ];

    let txn = queue.txn(call, WHAT, conditions, then, otherwise);
    let response = queue.context.key_pool.track_request(entry.attempt, txn).await?;
    if response.succeeded {
        on_created(queue, entry, &key, condition, pending, &response)
    } else {
        on_not_created(queue, entry.attempt, &response)
    }
}

/// Handles the reply to [`try_create_entry`] when the transaction created the entry under `key`.
fn on_created(
    queue: &EtcdQueue,
    entry: &NewEntry,
    key: &str,
    condition: QueueCondition,
    pending: Option<PendingEnqueue<'_>>,
    response: &TxnOutcome,
) -> Result<CreateResponse, BackendError> {
    let revision = response.revision;
    let order = keys::revision(revision).ok_or_else(|| corrupt(WHAT))?;
    let [_put, TxnOpResponse::Get(sample), rest @ ..] = &response.responses[..] else {
        return Err(corrupt(WHAT));
    };

    let count = sample.count();
    let keys = usize::try_from(count).unwrap_or_default();
    queue.replica_task.require_len(order, keys);
    queue.replica_task.replica().require_revision(order);

    let is_alone = count == 1;
    let is_unchanged = matches!(rest.first(), Some(TxnOpResponse::Txn(txn)) if txn.succeeded());
    let contenders = match condition {
        _ if is_alone => Some(Contenders::single(entry.attempt, order, entry.mode)),
        // No key was added, so an unchanged count means that none was deleted. The revision
        // check excludes a restored server, which may have different keys.
        QueueCondition::Admits { revision: seen, mut contenders, keys: listed_keys, .. }
            if is_unchanged && count == listed_keys.saturating_add(1) && revision > seen =>
        {
            contenders.insert(Contender { attempt: entry.attempt, position: order, mode: entry.mode });
            contenders.set_revision(order);
            Some(contenders)
        }
        _ => None,
    };

    if let Some(pending) = pending {
        let other_key = sample.kvs().iter().find(|kv| kv.key() != key.as_bytes());
        let other = other_key.and_then(|kv| contender_from_key(queue.layout().prefix(), kv));
        pending.confirm(revision, order, is_alone, other);
    }

    let outcome = CreateOutcome::Placed(EnqueueOutcome::Placed { order, contenders });
    Ok(CreateResponse { outcome, keys, is_new: true })
}

/// Handles the reply to [`try_create_entry`] when a condition failed.
fn on_not_created(
    queue: &EtcdQueue,
    attempt: AttemptId,
    response: &TxnOutcome,
) -> Result<CreateResponse, BackendError> {
    let [TxnOpResponse::Get(own), TxnOpResponse::Get(tombstone), TxnOpResponse::Get(sample), ..] =
        &response.responses[..]
    else {
        return Err(corrupt(WHAT));
    };
    if !tombstone.kvs().is_empty() {
        return Err(withdrawn_error(attempt));
    }

    let keys = usize::try_from(sample.count()).unwrap_or_default();
    let Some(kv) = own.kvs().first() else {
        let outcome = CreateOutcome::ConditionFailed(sample.clone());
        return Ok(CreateResponse { outcome, keys, is_new: false });
    };

    let stored = match queue.layout().read(kv) {
        Some(stored) if stored.attempt == attempt => stored,
        _ => {
            // A restore has brought back an earlier entry. The next attempt gets another key.
            queue.context.key_pool.retire(attempt);
            return Err(withdrawn_error(attempt));
        }
    };
    queue.replica_task.replica().require_revision(stored.modified);

    let order = stored.created;
    let is_alone = sample.count() == 1;
    let contenders = if is_alone { Some(Contenders::single(attempt, order, stored.mode)) } else { None };
    let outcome = CreateOutcome::Placed(EnqueueOutcome::Placed { order, contenders });
    Ok(CreateResponse { outcome, keys, is_new: false })
}

/// Returns an exclusive placeholder contender for a key that was read without its value, or `None`
/// if it is not an entry key.
fn contender_from_key(prefix: &str, kv: &KeyValue) -> Option<Contender> {
    keys::slot_of(prefix, kv.key())?;
    let position = keys::revision(kv.create_revision())?;
    Some(Contender {
        attempt: AttemptId::for_foreign_entry(kv.key(), position),
        position,
        mode: Mode::Exclusive,
    })
}

fn withdrawn_error(attempt: AttemptId) -> BackendError {
    BackendError::new(BackendErrorKind::Withdrawn, format!("{WHAT}: attempt {attempt} was withdrawn"))
}
