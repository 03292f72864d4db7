//! Versioned registers: rows with a version, a value and the id of the last write.

use bytes::Bytes;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, DeleteOutcome, KeyKind, KeyPath, Namespace, RegisterWrite,
    RegisterWriteOutcome, VersionedValue, check_deletable, random_id,
};
use tokio::time::Instant;

use crate::connection::{self, Call, bytes, text};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::{self, column, number};
use crate::session::{MAX_VALUE_BYTES, SessionContext};

pub(crate) async fn read(
    context: &SessionContext,
    register: &KeyPath,
) -> Result<Option<VersionedValue>, BackendError> {
    const WHAT: &str = "read of a register";
    let statement = "SELECT version, value FROM leasehold.registers WHERE path = $1";
    let path = register.as_str();
    let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[text(&path)] };
    let rows = context.connection.run(&call).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let value = Bytes::copy_from_slice(column::<&[u8]>(row, 1, WHAT)?);
    Ok(Some(VersionedValue { value, version: number(row, 0, WHAT)? }))
}

pub(crate) async fn write(
    context: &SessionContext,
    register: &KeyPath,
    write: RegisterWrite,
) -> Result<RegisterWriteOutcome, BackendError> {
    const WHAT: &str = "write of a register";
    context.liveness.check_alive(WHAT)?;
    BackendError::check_size(WHAT, &write.value, MAX_VALUE_BYTES)?;
    let statement =
        "SELECT outcome, written FROM leasehold.write_register($1, $2, $3, $4, $5, $6, $7, $8, $9)";
    let (path, value, write_id) = (register.as_str(), write.value.as_ref(), random_id()?);
    let if_version = write.if_version.map(codec::encode_version);
    let held = write.if_held.as_ref();
    let (queue, attempt) = held.map(|held| (held.queue.to_string(), held.attempt.to_string())).unzip();
    let (order, mode) =
        held.map(|held| (codec::encode_version(held.order), held.mode.without_hint().to_string())).unzip();
    let args = &[
        text(&context.id),
        text(&path),
        bytes(&value),
        text(&write_id),
        connection::int(&if_version),
        text(&queue),
        text(&attempt),
        connection::int(&order),
        text(&mode),
    ];
    let until = Instant::now() + context.connection.request_timeout();
    let row = match context
        .run(&Call { what: WHAT, idempotency: Idempotency::AtMostOnce, statement, args })
        .await
    {
        Err(error) if error.kind() == BackendErrorKind::Indeterminate => {
            // Never repeat the write, but check whether it was applied.
            return match find_written_version(context, path, &write_id, until).await {
                Some(version) => Ok(RegisterWriteOutcome::Written { version }),
                None => Err(error),
            };
        }
        answered => answered?,
    };
    match column(&row, 0, WHAT)? {
        "written" => Ok(RegisterWriteOutcome::Written { version: number(&row, 1, WHAT)? }),
        "differs" => Ok(RegisterWriteOutcome::VersionDiffers),
        "not-held" => Ok(RegisterWriteOutcome::NotHeld),
        _ => Err(corrupt(WHAT)),
    }
}

/// Returns the version created by `write_id`, if `write_id` is still the latest write. `None`
/// proves nothing.
async fn find_written_version(
    context: &SessionContext,
    path: &str,
    write_id: &str,
    until: Instant,
) -> Option<u64> {
    const WHAT: &str = "check for a write of a register";
    let statement = "SELECT leasehold.written_by($1, $2)";
    let call = Call {
        what: WHAT,
        idempotency: Idempotency::ReadOnly,
        statement,
        args: &[text(&write_id), text(&path)],
    };
    let left = until.saturating_duration_since(Instant::now());
    let rows = context.connection.run_within(left, &call).await.ok()?;
    column::<Option<i64>>(rows.first()?, 0, WHAT).ok()?.and_then(|version| u64::try_from(version).ok())
}

pub(crate) async fn delete(
    context: &SessionContext,
    register: &KeyPath,
    version: u64,
) -> Result<DeleteOutcome, BackendError> {
    const WHAT: &str = "deletion of a register";
    check_deletable(register)?;
    context.liveness.check_alive(WHAT)?;
    let statement = "SELECT outcome FROM leasehold.delete_register($1, $2, $3)";
    let (path, version) = (register.as_str(), codec::encode_version(version));
    let args = &[text(&context.id), text(&path), connection::int(&version)];
    let row =
        context.run(&Call { what: WHAT, idempotency: Idempotency::AtMostOnce, statement, args }).await?;
    match column(&row, 0, WHAT)? {
        "deleted" => Ok(DeleteOutcome::Deleted),
        "differs" => Ok(DeleteOutcome::VersionDiffers),
        _ => Err(corrupt(WHAT)),
    }
}

/// Reads a page for [`scan_registers`](leasehold_core::backend::scan_registers).
pub(crate) async fn read_keys(
    context: &SessionContext,
    namespace: &Namespace,
    kind: KeyKind,
    after: Vec<u8>,
    limit: usize,
) -> Result<Vec<Vec<u8>>, BackendError> {
    const WHAT: &str = "listing of registers";
    let statement =
        "SELECT path FROM leasehold.registers WHERE path > $1 AND path < $2 ORDER BY path LIMIT $3";
    let prefix = KeyPath::prefix(namespace, kind);
    let (start, end) = (format!("{prefix}{}", String::from_utf8_lossy(&after)), codec::prefix_end(&prefix));
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    let args = &[text(&start), text(&end), connection::int(&limit)];
    let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args };
    let rows = context.connection.run(&call).await?;
    let key = |row| column::<&str>(row, 0, WHAT)?.strip_prefix(&prefix).ok_or_else(|| corrupt(WHAT));
    rows.iter().map(|row| key(row).map(Vec::from)).collect()
}
