//! Versioned registers, each stored in a single key.
//!
//! # Guarded writes
//!
//! 1. The transaction compares the entry's create revision, along with the attempt and mode at the
//!    start of its value. If the comparison fails, it reads the entry instead of writing.
//! 2. The entry can still be a match even though the comparison failed: its `marked` flag may
//!    differ or, in a foreign layout, its key may contain another session's lease.
//! 3. In that case, the write is resent for the entry that was found. The failed transaction
//!    changed nothing, so the write is applied at most once.
//!
//! # Listings
//!
//! etcd counts every key in a range, even beyond the request's limit. To list records, we therefore
//! start with a narrow range of hashes and move on to wider ones only if we need more keys.

pub(crate) mod feed;

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, TxnOp, TxnOpResponse};
use leasehold_core::backend::{
    BackendError, BackendErrorKind, DeleteOutcome, HeldEntry, KeyKind, KeyPage, KeyPath, Mode, RegisterWrite,
    RegisterWriteOutcome, VersionedValue, check_deletable,
};
use leasehold_core::fencing::EtcdCondition;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::connection::txn_batcher::TxnOutcome;
use crate::context::SessionContext;
use crate::error::{Idempotency, corrupt};
use crate::keys::{self, Keyspace, Layout, MAX_VALUE_BYTES};
use crate::queue::head_notify::notification::created_at;
use crate::queue::{EntryKey, find_entry, locate_entry, own_entry_key};

const WRITE: &str = "writing a register";

/// The widths of the first ranges in a listing of records: 1/256 and 1/16 of all hashes.
const HASH_RANGE_WIDTHS: [u32; 2] = [1 << 24, 1 << 28];

/// Reads a register. `what` names the operation in errors.
pub(crate) async fn read(
    connection: &Connection,
    what: &str,
    key: &str,
) -> Result<Option<VersionedValue>, BackendError> {
    let response = connection
        .call(what, Idempotency::ReadOnly, |server| {
            let mut kv = server.kv.clone();
            async move { kv.get(key, None).await }
        })
        .await?;
    content(what, response.kvs())
}

/// Converts the keys that a read of a register returned.
pub(crate) fn content(what: &str, kvs: &[KeyValue]) -> Result<Option<VersionedValue>, BackendError> {
    let Some(kv) = kvs.first() else { return Ok(None) };
    let version = keys::revision(kv.mod_revision()).ok_or_else(|| corrupt(what))?;
    Ok(Some(VersionedValue { value: kv.value().to_vec().into(), version }))
}

pub(crate) async fn write(
    context: &SessionContext,
    register: &KeyPath,
    write: RegisterWrite,
) -> Result<RegisterWriteOutcome, BackendError> {
    BackendError::check_size(WRITE, &write.value, MAX_VALUE_BYTES)?;
    if let Some(held) = &write.if_held {
        return write_if_held(context, register, &write, held).await;
    }

    let response = send(context, register, &write, Vec::new(), Vec::new()).await?;
    outcome_of(&response)
}

async fn write_if_held(
    context: &SessionContext,
    register: &KeyPath,
    write: &RegisterWrite,
    held: &HeldEntry,
) -> Result<RegisterWriteOutcome, BackendError> {
    let layout = Layout::of(&context.keyspace, &held.queue);
    let since = Instant::now();

    // A foreign layout stores no mode, and all its entries are exclusive.
    if layout.is_foreign() && held.mode != Mode::Exclusive {
        return Ok(RegisterWriteOutcome::NotHeld);
    }
    let Some(EntryKey { mut key, .. }) = locate_entry(context, &layout, WRITE, held.attempt).await? else {
        return Ok(RegisterWriteOutcome::NotHeld);
    };

    let mut mode = held.mode;
    loop {
        let mut conditions = vec![created_at(key.as_slice(), held.order)];
        if !layout.is_foreign() {
            conditions.extend(keys::has_attempt_and_mode(&key, held.attempt, mode));
        }
        let otherwise = vec![TxnOp::get(key.as_slice(), None)];

        let response = send(context, register, write, conditions, otherwise).await?;
        if response.succeeded {
            return outcome_of(&response);
        }

        let Some(TxnOpResponse::Get(got)) = response.responses.first() else { return Err(corrupt(WRITE)) };
        let found = match got.kvs().first() {
            None if layout.is_foreign() => find_entry(context, &layout, WRITE, held.attempt).await?,
            found => found.cloned(),
        };

        let Some(found) = found else { return Ok(RegisterWriteOutcome::NotHeld) };
        let Some(entry) = layout.read(&found) else { return Ok(RegisterWriteOutcome::NotHeld) };
        if entry.attempt != held.attempt || !held.matches(entry.created, entry.mode) {
            return Ok(RegisterWriteOutcome::NotHeld);
        }
        if found.key() == key && entry.mode == mode {
            return Ok(RegisterWriteOutcome::VersionDiffers);
        }

        if since.elapsed() >= context.connection.request_timeout() {
            let message = format!("{WRITE}: the lock's entry kept changing between retries");
            return Err(BackendError::new(BackendErrorKind::Unavailable, message));
        }
        key = found.key().to_vec();
        mode = entry.mode;
    }
}

/// Returns the conditions that [`write_if_held`] uses for one of this session's entries.
pub(crate) fn hold_condition(context: &SessionContext, held: &HeldEntry) -> Option<EtcdCondition> {
    let layout = Layout::of(&context.keyspace, &held.queue);
    let own = own_entry_key(context, &layout, held.attempt)?;

    let key = String::from_utf8(own.key).ok()?;
    let create_revision = held.order.try_into().ok()?;
    let value_bounds =
        if layout.is_foreign() { None } else { Some(keys::value_bounds(held.attempt, held.mode)) };
    Some(EtcdCondition::new(key, create_revision, value_bounds))
}

/// Sends the write with extra `conditions`, running `otherwise` if a condition fails.
async fn send(
    context: &SessionContext,
    register: &KeyPath,
    write: &RegisterWrite,
    mut conditions: Vec<Compare>,
    otherwise: Vec<TxnOp>,
) -> Result<TxnOutcome, BackendError> {
    let key = &*context.keyspace.key(register);
    match write.if_version {
        None => {}
        Some(0) => conditions.push(Compare::create_revision(key, CompareOp::Equal, 0)),
        Some(version) => conditions.push(exists_with_version(key, version)),
    }

    let then = vec![TxnOp::put(key, write.value.clone(), None)];
    context.txn(WRITE, None, conditions, then, otherwise).await
}

/// Returns the outcome of a write that can only have failed because of a version mismatch.
fn outcome_of(response: &TxnOutcome) -> Result<RegisterWriteOutcome, BackendError> {
    if !response.succeeded {
        return Ok(RegisterWriteOutcome::VersionDiffers);
    }

    let version = keys::revision(response.revision).ok_or_else(|| corrupt(WRITE))?;
    Ok(RegisterWriteOutcome::Written { version })
}

fn exists_with_version(key: &str, version: u64) -> Compare {
    // Zero would match an absent register, and -1 never matches.
    let version = match i64::try_from(version) {
        Ok(version) if version > 0 => version,
        _ => -1,
    };
    Compare::mod_revision(key, CompareOp::Equal, version)
}

/// Deletes a register. The transaction stores nothing, so etcd accepts it even when the database is
/// full.
pub(crate) async fn delete(
    context: &SessionContext,
    register: &KeyPath,
    version: u64,
) -> Result<DeleteOutcome, BackendError> {
    const WHAT: &str = "deleting a register";
    check_deletable(register)?;
    context.liveness.check_alive(WHAT)?;

    let key = &*context.keyspace.key(register);
    let conditions = vec![exists_with_version(key, version)];
    let then = vec![TxnOp::delete(key, None)];

    let response = context.txn(WHAT, None, conditions, then, Vec::new()).await?;
    Ok(if response.succeeded { DeleteOutcome::Deleted } else { DeleteOutcome::VersionDiffers })
}

/// Reads a page for [`scan_registers`](leasehold_core::backend::scan_registers).
pub(crate) async fn read_keys(
    connection: &Connection,
    keyspace: &Keyspace,
    kind: KeyKind,
    page: KeyPage,
) -> Result<Vec<Vec<u8>>, BackendError> {
    const WHAT: &str = "listing registers";
    let KeyPage { after, before, limit } = page;
    let prefix = keyspace.prefix(kind);

    let mut ends = Vec::new();
    if kind.is_hashed()
        && let Some(hash) = leading_hash(&after)
    {
        let end_hashes = HASH_RANGE_WIDTHS.into_iter().filter_map(|width| hash.checked_add(width));
        ends.extend(end_hashes.map(|end| format!("{prefix}{end:08x}")));
    }
    ends.push(format!("{prefix}{before}"));

    let mut found = Vec::new();
    let mut from = [prefix.as_bytes(), &after, b"\0"].concat();
    for end in ends {
        let missing = i64::try_from(limit - found.len()).unwrap_or(i64::MAX);
        let options = GetOptions::new().with_range(end.as_str()).with_limit(missing).with_keys_only();
        let response = connection
            .call(WHAT, Idempotency::ReadOnly, |server| {
                let mut kv = server.kv.clone();
                let from = from.clone();
                let options = options.clone();
                async move { kv.get(from, Some(options)).await }
            })
            .await?;

        for kv in response.kvs() {
            let name = kv.key().strip_prefix(prefix.as_bytes()).ok_or_else(|| corrupt(WHAT))?;
            found.push(name.to_vec());
        }

        if found.len() >= limit {
            break;
        }
        from = end.into_bytes();
    }
    Ok(found)
}

/// Parses the hash at the start of a record's key. Missing digits count as zeros.
fn leading_hash(key: &[u8]) -> Option<u32> {
    let mut digits = key.iter().chain(std::iter::repeat(&b'0')).take(8);
    digits.try_fold(0, |hash, digit| Some(hash << 4 | char::from(*digit).to_digit(16)?))
}
