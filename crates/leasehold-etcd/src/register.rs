//! Versioned registers: one key each.

use etcd_client::{Compare, CompareOp, GetOptions, TxnOp, TxnOpResponse};
use leasehold_core::{BackendError, KeyPath, RegisterWrite, RegisterWriteOutcome, VersionedValue};

use crate::connection::Connection;
use crate::error::{Idempotency, corrupt};
use crate::queue::keys::{self, Layout, MAX_VALUE_BYTES};
use crate::queue::{EntryKey, locate_entry};
use crate::session::SessionContext;

pub(crate) async fn read(
    connection: &Connection,
    register: &KeyPath,
) -> Result<Option<VersionedValue>, BackendError> {
    const WHAT: &str = "read of a register";
    let response = connection
        .call(WHAT, Idempotency::ReadOnly, |server| {
            let mut kv = server.kv.clone();
            async move { kv.get(register.as_str(), None).await }
        })
        .await?;
    let Some(kv) = response.kvs().first() else { return Ok(None) };
    let version = keys::revision(kv.mod_revision()).ok_or_else(|| corrupt(WHAT))?;
    Ok(Some(VersionedValue { value: kv.value().to_vec().into(), version }))
}

pub(crate) async fn write(
    context: &SessionContext,
    register: &KeyPath,
    write: RegisterWrite,
) -> Result<RegisterWriteOutcome, BackendError> {
    const WHAT: &str = "write of a register";
    BackendError::check_size(WHAT, &write.value, MAX_VALUE_BYTES)?;
    let key = register.as_str();
    let held = match &write.if_held {
        None => None,
        Some((queue, attempt)) => {
            let layout = Layout::of(&context.namespace, queue);
            match locate_entry(context, &layout, WHAT, *attempt).await? {
                Some(entry) => Some(entry),
                None => return Ok(RegisterWriteOutcome::NotHeld),
            }
        }
    };
    let mut conditions = Vec::new();
    match write.if_version {
        None => {}
        Some(0) => conditions.push(Compare::create_revision(key, CompareOp::Equal, 0)),
        // A version outside etcd's range becomes -1 and never matches. Zero would match an absent
        // register.
        Some(version) => {
            let version = i64::try_from(version).unwrap_or(-1);
            conditions.push(Compare::mod_revision(key, CompareOp::Equal, version));
        }
    }
    conditions.extend(held.iter().map(EntryKey::exists));
    let keys_only = || Some(GetOptions::new().with_keys_only());
    let then = vec![TxnOp::put(key, write.value, None)];
    let otherwise = held.iter().map(|entry| TxnOp::get(entry.key.as_slice(), keys_only())).collect();
    let response = context.txn(WHAT, None, conditions, then, otherwise).await?;
    if response.succeeded {
        let version = keys::revision(response.revision).ok_or_else(|| corrupt(WHAT))?;
        return Ok(RegisterWriteOutcome::Written { version });
    }
    match (&held, response.responses.first()) {
        (Some(entry), Some(TxnOpResponse::Get(got))) if !got.kvs().iter().any(|kv| entry.matches(kv)) => {
            Ok(RegisterWriteOutcome::NotHeld)
        }
        _ => Ok(RegisterWriteOutcome::VersionDiffers),
    }
}
