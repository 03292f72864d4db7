//! Reads that share a transaction.
//!
//! # Implementation
//!
//! 1. A transaction that only has comparisons and ranges is served like a linearizable read, and
//!    isn't logged. Nesting transactions would make it a write. It needs a range in at least one
//!    branch, or the member answers from its local state, which may be stale.
//! 2. etcd can't limit a reply by size, so we limit its number of keys. A queue that doesn't fit is
//!    read again in a later transaction, now that we know its length.
//! 3. A read is left unanswered if its queue needs a whole transaction, or if an entry isn't under
//!    the expected key.

use std::collections::VecDeque;

use etcd_client::{
    Compare, CompareOp, GetOptions, GetResponse, KeyValue, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use leasehold_core::backend::{
    AttemptId, BackendError, BatchAnswer, BatchRead, Entry, Fingerprint, KeyPath, MAX_BATCH_READS,
};

use crate::connection::Connection;
use crate::connection::listing::Listing;
use crate::error::{Idempotency, corrupt, is_database_full};
use crate::keys::{self, Keyspace, Layout, MAX_VALUE_BYTES};
use crate::register;

const WHAT: &str = "reading a batch";

/// The maximum number of keys in a reply.
const MAX_KEYS: usize = 1024;

// gRPC can't send a message of 2 GiB, and etcd allows 128 operations per transaction by default.
const _: () = assert!(MAX_KEYS * MAX_VALUE_BYTES < i32::MAX as usize && MAX_BATCH_READS <= 128);

/// Room for the entries that join a queue before it is read again.
const SPARE_KEYS: usize = 4;

/// The keys that answer one read.
struct KeyRange {
    /// The read's position in the batch.
    index: usize,
    from: Vec<u8>,
    /// `None` for a single key.
    to: Option<String>,
    limit: usize,
}

impl KeyRange {
    fn get(&self) -> TxnOp {
        let limit = i64::try_from(self.limit).unwrap_or(i64::MAX);
        let options = self.to.as_deref().map(|to| GetOptions::new().with_range(to).with_limit(limit));
        TxnOp::get(self.from.as_slice(), options)
    }
}

/// Answers a batch. `key_of` returns the likely key of an entry, if there is one.
pub(crate) async fn read(
    connection: &Connection,
    keyspace: &Keyspace,
    reads: &[BatchRead],
    key_of: impl Fn(&KeyPath, AttemptId) -> Option<Vec<u8>>,
) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
    let range_of = |(index, read): (usize, &BatchRead)| {
        let single = |key| KeyRange { index, from: key, to: None, limit: 1 };
        match read {
            BatchRead::Entries(queue) => {
                let layout = Layout::of(keyspace, queue);
                let to = Some(keys::prefix_end(layout.prefix()));
                Some(KeyRange { index, from: layout.prefix().into(), to, limit: MAX_KEYS / reads.len() })
            }
            BatchRead::Entry(queue, attempt) => key_of(queue, *attempt).map(single),
            BatchRead::Register(register) => Some(single(keyspace.key(register).into())),
        }
    };
    let mut unread: VecDeque<_> = reads.iter().enumerate().filter_map(range_of).collect();

    let mut answers = vec![None; reads.len()];
    while !unread.is_empty() {
        let ranges = take_ranges(&mut unread);
        let gets: Vec<_> = ranges.iter().map(KeyRange::get).collect();
        let Some(response) = transact(connection, Txn::new().and_then(gets)).await? else { break };

        for (range, response) in ranges.into_iter().zip(response.op_responses()) {
            let TxnOpResponse::Get(mut response) = response else { return Err(corrupt(WHAT)) };
            if response.more() {
                unread.extend(widen(range, &response));
            } else {
                answers[range.index] = answer(keyspace, &reads[range.index], response.take_kvs())?;
            }
        }
    }
    Ok(answers)
}

/// Takes the ranges for the next transaction.
fn take_ranges(unread: &mut VecDeque<KeyRange>) -> Vec<KeyRange> {
    let mut keys = 0;
    let fits = |range: &&KeyRange| {
        keys += range.limit;
        keys <= MAX_KEYS
    };
    let count = unread.iter().take_while(fits).count();
    unread.drain(..count).collect()
}

/// Returns a range with room for the whole queue, unless the queue is too long.
fn widen(range: KeyRange, response: &GetResponse) -> Option<KeyRange> {
    let len = usize::try_from(response.count()).ok()?.max(range.limit);
    let limit = len + SPARE_KEYS;
    if limit > MAX_KEYS { None } else { Some(KeyRange { limit, ..range }) }
}

fn answer(
    keyspace: &Keyspace,
    read: &BatchRead,
    kvs: Vec<KeyValue>,
) -> Result<Option<BatchAnswer>, BackendError> {
    let entries_of = |queue, kvs| -> Vec<Entry> {
        let listing = Listing { revision: 0, kvs };
        Layout::of(keyspace, queue).entries(&listing).into_iter().map(Entry::from).collect()
    };

    let answer = match read {
        BatchRead::Entries(queue) => BatchAnswer::Entries(entries_of(queue, kvs)),
        BatchRead::Entry(queue, attempt) => {
            let entries = entries_of(queue, kvs);
            if entries.iter().all(|entry| entry.attempt != *attempt) {
                return Ok(None);
            }
            BatchAnswer::Entries(entries)
        }
        BatchRead::Register(_) => BatchAnswer::Register(register::content(WHAT, &kvs)?),
    };
    Ok(Some(answer))
}

/// Has the server compare a register with a fingerprint.
pub(crate) async fn register_matches(
    connection: &Connection,
    key: &str,
    seen: &Fingerprint,
) -> Result<bool, BackendError> {
    let Ok(version) = i64::try_from(seen.version) else { return Ok(false) };
    let mut conditions = vec![Compare::mod_revision(key, CompareOp::Equal, version)];
    if !seen.prefix.is_empty() {
        conditions.push(Compare::value(key, CompareOp::Greater, &*seen.prefix));
    }
    if let Some(end) = end_of_prefix(&seen.prefix) {
        conditions.push(Compare::value(key, CompareOp::Less, end));
    }

    // The range is only there to make the member consult a quorum.
    let count = TxnOp::get(key, Some(GetOptions::new().with_count_only()));
    let txn = Txn::new().when(conditions).or_else([count]);

    match transact(connection, txn).await? {
        Some(response) => Ok(response.succeeded()),
        None => Ok(seen.matches(register::read(connection, WHAT, key).await?.as_ref())),
    }
}

/// Returns the smallest value that is greater than all values with this prefix, if there is one.
fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Returns `None` if the database is over its quota. etcd 3.4 then rejects every transaction, but
/// still serves plain reads.
async fn transact(connection: &Connection, txn: Txn) -> Result<Option<TxnResponse>, BackendError> {
    let reply = connection.call(WHAT, Idempotency::ReadOnly, |server| {
        let mut kv = server.kv.clone();
        let txn = txn.clone();
        async move { kv.txn(txn).await }
    });

    match reply.await {
        Ok(response) => Ok(Some(response)),
        Err(error) if is_database_full(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
#[test]
fn the_end_of_a_prefix_skips_bytes_that_cannot_be_raised() {
    assert_eq!(end_of_prefix(b"ab"), Some(b"ac".to_vec()));
    assert_eq!(end_of_prefix(b"a\xff\xff"), Some(b"b".to_vec()));
    assert_eq!(end_of_prefix(b"\xff"), None);
    assert_eq!(end_of_prefix(b""), None);
}
