//! Reads, writes and deletes registers, whose names are listed in a sorted set.
//!
//! # Implementation
//!
//! With [`RedisConfig::replicas`](crate::RedisConfig::replicas), the engine must not see a value
//! before the Redis replicas have it. A read could otherwise report a failed write as done.
//!
//! 1. A write stores its version in the `unconfirmed` field too, and waits for the Redis replicas.
//! 2. A read that finds the current version in this field is repeated and waits in the same way.
//! 3. Once the Redis replicas have confirmed, the write or read removes the field unless the
//!    version has changed, so that later reads don't depend on them. A leftover field only makes
//!    the next read wait.
//! 4. The format version is exempt, so that a session can open without Redis replicas. If the
//!    version is lost, the next session writes it again.
//! 5. A deletion leaves a tombstone: a hash with only the `unconfirmed` field, which stays listed.
//!    The deletion waits for the Redis replicas, and so does each read or deletion that finds a
//!    tombstone. They return only after they have removed the tombstone.

use leasehold_core::backend::replica::RegisterState;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, DeleteOutcome, KeyKind, KeyPage, KeyPath, RegisterWrite,
    RegisterWriteOutcome, VersionedValue,
};

use crate::connection::Call;
use crate::connection::replication::Receipt;
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::{self, flag};
use crate::store::RedisStore;
use crate::{register, scripts};

/// The stored name of the format version's register.
const FORMAT_NAME: &str = "!format";

pub(super) async fn read(
    store: &RedisStore,
    register: &KeyPath,
) -> Result<Option<VersionedValue>, BackendError> {
    const WHAT: &str = "reading a register";
    let name = store.keyspace.name(register);
    let key = store.keyspace.register_key(name);
    let connection = &store.connection;

    let fields = connection.read_hash_fields(WHAT, &key, &["version", "value", "unconfirmed"]).await?;
    let [version, value, unconfirmed] = <[_; 3]>::try_from(fields).map_err(|_| corrupt(WHAT))?;

    let is_tombstone = version.is_none() && value.is_none();
    let is_current = connection.needs_replicas() && value.is_some() && unconfirmed == version;
    if unconfirmed.is_some() && (is_tombstone || is_current) {
        return read_confirmed(store, WHAT, name, &key).await;
    }

    register::parse(WHAT, &key, version, value)
}

/// Reads a register again, and waits until the Redis replicas have what was read.
async fn read_confirmed(
    store: &RedisStore,
    what: &'static str,
    name: &str,
    key: &str,
) -> Result<Option<VersionedValue>, BackendError> {
    let mut keys = store.keyspace.script_keys();
    keys.push(key);
    let args = &store.args(&[]);
    let call = Call { what, idempotency: Idempotency::ReadOnly, script: &scripts::READ, keys: &keys, args };

    let connection = &store.connection;
    let (reply, receipt) = connection.run_with_receipt(connection.request_timeout(), &call).await?;

    let kind = BackendErrorKind::Unavailable;
    let mut fields = reply.into_iter();
    let Some(number) = fields.next() else { return Ok(None) };
    let Some(value) = fields.next() else {
        // A tombstone contains only the deletion's sequence number.
        confirm_deletion(store, what, kind, &receipt, name, &number).await?;
        return Ok(None);
    };

    confirm_write(store, what, kind, &receipt, name, &number).await?;
    register::parse(what, key, Some(number), Some(value))
}

/// Waits until the Redis replicas have `version`, and records this for later reads.
async fn confirm_write(
    store: &RedisStore,
    what: &'static str,
    kind: BackendErrorKind,
    receipt: &Receipt,
    name: &str,
    version: &[u8],
) -> Result<(), BackendError> {
    receipt.wait(what, kind).await?;
    mark_confirmed(store, what, name, version).await;
    Ok(())
}

/// Waits until the Redis replicas have the deletion with `number`, and removes its tombstone.
async fn confirm_deletion(
    store: &RedisStore,
    what: &'static str,
    kind: BackendErrorKind,
    receipt: &Receipt,
    name: &str,
    number: &[u8],
) -> Result<(), BackendError> {
    receipt.wait(what, kind).await?;

    let is_removed = mark_confirmed(store, what, name, number).await;
    if is_removed {
        return Ok(());
    }
    Err(BackendError::new(kind, format!("{what}: Redis did not remove the tombstone of {name} in time")))
}

/// Marks the change numbered `number` as confirmed. Returns `true` if the server recorded this.
async fn mark_confirmed(store: &RedisStore, what: &'static str, name: &str, number: &[u8]) -> bool {
    let key = store.keyspace.register_key(name);
    let index = store.keyspace.register_index();
    let script = &scripts::MARK_CONFIRMED;
    let args = &[name.as_bytes(), number];
    let call = Call { what, idempotency: Idempotency::Idempotent, script, keys: &[&key, &index], args };
    store.connection.run(&call).await.is_ok()
}

pub(super) async fn write(
    store: &RedisStore,
    register: &KeyPath,
    write: RegisterWrite,
) -> Result<RegisterWriteOutcome, BackendError> {
    const WHAT: &str = "writing a register";
    let keyspace = &store.keyspace;
    let name = keyspace.name(register);
    let key = keyspace.register_key(name);
    let index = keyspace.register_index();
    let mut keys = keyspace.script_keys();
    keys.push(&key);
    if name != FORMAT_NAME {
        keys.push(&index);
    }

    let held = write.if_held.map(|held| {
        let order = codec::encode_version(held.order);
        let mode = held.mode.unmarked().to_string();
        [keyspace.name(&held.queue).to_owned(), held.attempt.to_string(), order, mode]
    });
    let if_version = write.if_version.map(codec::encode_version).unwrap_or_default();
    let is_confirmed = store.connection.needs_replicas() && name != FORMAT_NAME;
    let mut args = store.args(&[name.as_bytes(), &write.value, if_version.as_bytes(), flag(is_confirmed)]);
    args.extend(held.iter().flatten().map(String::as_bytes));

    let call = Call {
        what: WHAT,
        idempotency: Idempotency::AtMostOnce,
        script: &scripts::WRITE,
        keys: &keys,
        args: &args,
    };
    let (reply, receipt) = store.run_with_receipt(&call).await?;

    match reply.first().map(Vec::as_slice) {
        Some(b"written") => {
            let text = reply.get(1).ok_or_else(|| corrupt(WHAT))?;
            let version = codec::parse_number(text).ok_or_else(|| corrupt(WHAT))?;
            if is_confirmed {
                confirm_write(store, WHAT, BackendErrorKind::Indeterminate, &receipt, name, text).await?;
            }
            Ok(RegisterWriteOutcome::Written { version })
        }
        Some(b"differs") => Ok(RegisterWriteOutcome::VersionDiffers),
        Some(b"not-held") => Ok(RegisterWriteOutcome::NotHeld),
        _ => Err(corrupt(WHAT)),
    }
}

pub(super) async fn delete(
    store: &RedisStore,
    register: &KeyPath,
    version: u64,
) -> Result<DeleteOutcome, BackendError> {
    const WHAT: &str = "deleting a register";
    let keyspace = &store.keyspace;
    let name = keyspace.name(register);
    let version = codec::encode_version(version);
    let key = keyspace.register_key(name);
    let index = keyspace.register_index();
    let keys = [keyspace.script_keys(), vec![&key, &index]].concat();

    let is_confirmed = store.connection.needs_replicas();
    let script = &scripts::DELETE;
    let args = store.args(&[name.as_bytes(), version.as_bytes(), flag(is_confirmed)]);
    let call = Call { what: WHAT, idempotency: Idempotency::AtMostOnce, script, keys: &keys, args: &args };
    let (reply, receipt) = store.run_with_receipt(&call).await?;

    if let [_status, number, ..] = reply.as_slice() {
        confirm_deletion(store, WHAT, BackendErrorKind::Indeterminate, &receipt, name, number).await?;
    }

    match reply.first().map(Vec::as_slice) {
        Some(b"deleted") => Ok(DeleteOutcome::Deleted),
        Some(b"differs") => Ok(DeleteOutcome::VersionDiffers),
        _ => Err(corrupt(WHAT)),
    }
}

/// Loads the version for the core's local copy of a register.
pub(super) async fn load(store: &RedisStore, register: &KeyPath) -> Result<RegisterState, BackendError> {
    const WHAT: &str = "waiting for a register";
    let key = store.keyspace.register_key(store.keyspace.name(register));
    let keys = &[store.keyspace.script_keys(), vec![&key]].concat();
    let script = &scripts::VERSION;
    let args = &store.args(&[]);
    let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys, args };
    let reply = store.connection.run(&call).await?;

    let [revision, version] = reply.as_slice() else { return Err(corrupt(WHAT)) };
    let revision = codec::parse_number(revision).ok_or_else(|| corrupt(WHAT))?;
    let version = codec::parse_number(version).ok_or_else(|| corrupt(WHAT))?;
    Ok(RegisterState { version, revision })
}

/// Reads a page for [`scan_registers`](leasehold_core::backend::scan_registers).
pub(super) async fn read_keys(
    store: &RedisStore,
    kind: KeyKind,
    page: KeyPage,
) -> Result<Vec<Vec<u8>>, BackendError> {
    const WHAT: &str = "listing registers";
    let index = store.keyspace.register_index();
    let prefix = store.keyspace.register_key("");
    let script = &scripts::REGISTERS;
    let limit = page.limit.to_string();
    let args = &[
        prefix.as_bytes(),
        kind.segment().as_bytes(),
        &page.after,
        page.before.as_bytes(),
        limit.as_bytes(),
    ];
    let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &[&index], args };

    loop {
        let reply = store.connection.run(&call).await?;
        match reply.as_slice() {
            [word, keys @ ..] if word == b"ok" => return Ok(keys.to_vec()),
            [word, ..] if word == b"again" => {}
            _ => return Err(corrupt(WHAT)),
        }
    }
}
