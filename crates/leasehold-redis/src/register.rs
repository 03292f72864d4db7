//! Versioned registers: hashes with a version and a value.
//!
//! # Implementation
//!
//! With [`RedisConfig::replicas`](crate::RedisConfig::replicas), the engine must not see a value
//! before the Redis replicas have it. A read could otherwise report a failed write as done.
//!
//! 1. A write stores its version in the field `unconfirmed` too, and waits for the Redis replicas.
//! 2. If this field has the current version, a read is repeated, and waits in the same way.
//! 3. After a successful wait, both remove the field unless the version has changed. So later
//!    reads need no Redis replica. A remaining field only costs the next read a wait.
//! 4. The format version is exempt, so a session opens without Redis replicas. After a loss, the
//!    next session writes the format version again.

use leasehold_core::{
    BackendError, BackendErrorKind, KeyPath, RegisterWrite, RegisterWriteOutcome, VersionedValue,
};
use tokio::time::{Instant, timeout_at};

use crate::connection::Call;
use crate::connection::replication::Receipt;
use crate::error::{Idempotency, corrupt};
use crate::queue::keys::MAX_VALUE_BYTES;
use crate::queue::{codec, flag};
use crate::scripts;
use crate::session::SessionContext;

/// The stored name of the format version's register.
const FORMAT_NAME: &str = "!format";

pub(crate) async fn read(
    context: &SessionContext,
    register: &KeyPath,
) -> Result<Option<VersionedValue>, BackendError> {
    const WHAT: &str = "read of a register";
    let key = context.keyspace.register_key(&context.keyspace.name(register));
    let (connection, begun) = (&context.connection, Instant::now());
    let fields = connection.read_hash_fields(WHAT, &key, &["version", "value", "unconfirmed"]).await?;
    let [mut version, mut value, unconfirmed] = <[_; 3]>::try_from(fields).map_err(|_| corrupt(WHAT))?;
    if connection.needs_replicas() && value.is_some() && unconfirmed.is_some() && unconfirmed == version {
        let (mut keys, args) = (context.keyspace.script_keys(), context.args(&[]));
        keys.push(&key);
        let call = Call {
            what: WHAT,
            effect: Idempotency::ReadOnly,
            script: &scripts::READ,
            keys: &keys,
            args: &args,
        };
        let limit = connection.request_timeout().saturating_sub(begun.elapsed());
        let (reply, receipt) = connection.run_with_receipt(limit, &call).await?;
        let mut fields = reply.into_iter();
        (version, value) = (fields.next(), fields.next());
        if let Some(version) = &version {
            confirm(context, WHAT, BackendErrorKind::Unavailable, &receipt, &key, version).await?;
        }
    }
    match (version, value) {
        (Some(version), Some(value)) => {
            // The scripts compare versions as strings, so another spelling would never match.
            let version = codec::parse_number(&version)
                .filter(|number| codec::encode_version(*number).as_bytes() == version)
                .ok_or_else(|| foreign_key_error(WHAT, &key))?;
            Ok(Some(VersionedValue { value: value.into(), version }))
        }
        (None, None) => Ok(None),
        _ => Err(foreign_key_error(WHAT, &key)),
    }
}

/// Waits until the Redis replicas have `version`, and records this for later reads.
async fn confirm(
    context: &SessionContext,
    what: &'static str,
    kind: BackendErrorKind,
    receipt: &Receipt,
    key: &str,
    version: &[u8],
) -> Result<(), BackendError> {
    receipt.wait(what, kind).await?;
    let script = &scripts::MARK_CONFIRMED;
    let call = Call { what, effect: Idempotency::Idempotent, script, keys: &[key], args: &[version] };
    let _ = timeout_at(receipt.deadline, context.connection.run(&call)).await;
    Ok(())
}

fn foreign_key_error(what: &str, key: &str) -> BackendError {
    let message = format!("{what}: {key} is not a register created by leasehold");
    BackendError::new(BackendErrorKind::Corrupt, message)
}

pub(crate) async fn write(
    context: &SessionContext,
    register: &KeyPath,
    write: RegisterWrite,
) -> Result<RegisterWriteOutcome, BackendError> {
    const WHAT: &str = "write of a register";
    BackendError::check_size(WHAT, &write.value, MAX_VALUE_BYTES)?;
    let keyspace = &context.keyspace;
    let name = keyspace.name(register);
    let key = keyspace.register_key(&name);
    let mut keys = keyspace.script_keys();
    keys.push(&key);
    let held = write.if_held.map(|held| {
        let (order, mode) = (codec::encode_version(held.order), held.mode.without_hint().to_string());
        [keyspace.name(&held.queue), held.attempt.to_string(), order, mode]
    });
    let if_version = write.if_version.map(codec::encode_version).unwrap_or_default();
    let is_confirmed = context.connection.needs_replicas() && name != FORMAT_NAME;
    let mut args = context.args(&[name.as_bytes(), &write.value, if_version.as_bytes(), flag(is_confirmed)]);
    args.extend(held.iter().flatten().map(String::as_bytes));
    let call = Call {
        what: WHAT,
        effect: Idempotency::AtMostOnce,
        script: &scripts::WRITE,
        keys: &keys,
        args: &args,
    };
    let (reply, receipt) = context.run_with_receipt(&call).await?;
    match reply.first().map(Vec::as_slice) {
        Some(b"written") => {
            let text = reply.get(1).ok_or_else(|| corrupt(WHAT))?;
            let version = codec::parse_number(text).ok_or_else(|| corrupt(WHAT))?;
            if is_confirmed {
                confirm(context, WHAT, BackendErrorKind::Indeterminate, &receipt, &key, text).await?;
            }
            Ok(RegisterWriteOutcome::Written { version })
        }
        Some(b"differs") => Ok(RegisterWriteOutcome::VersionDiffers),
        Some(b"not-held") => Ok(RegisterWriteOutcome::NotHeld),
        _ => Err(corrupt(WHAT)),
    }
}
