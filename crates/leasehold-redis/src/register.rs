//! Versioned registers: hashes with a version and a value.

use leasehold_core::{
    BackendError, BackendErrorKind, KeyPath, RegisterWrite, RegisterWriteOutcome, VersionedValue,
};

use crate::connection::Call;
use crate::error::{Idempotency, corrupt};
use crate::queue::codec;
use crate::queue::keys::MAX_VALUE_BYTES;
use crate::scripts;
use crate::session::SessionContext;

pub(crate) async fn read(
    context: &SessionContext,
    register: &KeyPath,
) -> Result<Option<VersionedValue>, BackendError> {
    const WHAT: &str = "read of a register";
    let key = context.keyspace.register_key(&context.keyspace.name(register));
    let fields = context.connection.read_hash_fields(WHAT, &key, &["version", "value"]).await?;
    let [version, value] = <[_; 2]>::try_from(fields).map_err(|_| corrupt(WHAT))?;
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
    let mut args = context.args(&[name.as_bytes(), &write.value, if_version.as_bytes()]);
    args.extend(held.iter().flatten().map(String::as_bytes));
    let call = Call {
        what: WHAT,
        effect: Idempotency::AtMostOnce,
        script: &scripts::WRITE,
        keys: &keys,
        args: &args,
    };
    let reply = context.run(&call).await?;
    match reply.first().map(Vec::as_slice) {
        Some(b"written") => {
            let version = reply.get(1).and_then(|version| codec::parse_number(version));
            Ok(RegisterWriteOutcome::Written { version: version.ok_or_else(|| corrupt(WHAT))? })
        }
        Some(b"differs") => Ok(RegisterWriteOutcome::VersionDiffers),
        Some(b"not-held") => Ok(RegisterWriteOutcome::NotHeld),
        _ => Err(corrupt(WHAT)),
    }
}
