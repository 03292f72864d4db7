//! Removes expired sessions.
//!
//! PostgreSQL deletes nothing by itself. A sweep removes each expired session in its own
//! transaction, and triggers publish the removed entries. If a queue is watched, the sweep then
//! asks when the next session may expire. The
//! [`ExpirySweeper`](leasehold_core::backend::replica::ExpirySweeper) sets the schedule.

use std::time::Duration;

use leasehold_core::backend::BackendError;
use leasehold_core::backend::replica::PathCache;

use crate::connection::{Call, Connection, text};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::column;
use crate::queue::replica_source::{QueueReplicaTask, delay_from_millis};
use crate::session::SessionContext;

const WHAT: &str = "removal of expired sessions";

/// Removes all expired sessions, unless another process is already removing them.
pub(crate) async fn delete_expired_sessions(
    connection: &Connection,
    limit: Duration,
) -> Result<(), BackendError> {
    let call = Call {
        what: WHAT,
        idempotency: Idempotency::ReadOnly,
        statement: "SELECT leasehold.sweep()",
        args: &[],
    };
    loop {
        let rows = connection.run_within(limit, &call).await?;
        if !column::<bool>(rows.first().ok_or_else(|| corrupt(WHAT))?, 0, WHAT)? {
            return Ok(());
        }
    }
}

/// Sweeps once, and returns the time until the next session may expire.
pub(crate) async fn sweep(
    context: &SessionContext,
    queues: &PathCache<QueueReplicaTask>,
) -> Result<Option<Duration>, BackendError> {
    delete_expired_sessions(&context.connection, context.connection.request_timeout()).await?;
    if !queues.is_any_running() {
        return Ok(None);
    }
    let statement = "SELECT ceil(extract(epoch FROM min(expires_at) - clock_timestamp()) * 1000)::bigint \
         FROM leasehold.sessions WHERE id <> $1";
    let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[text(&context.id)] };
    let rows = context.connection.run(&call).await?;
    Ok(delay_from_millis(column(rows.first().ok_or_else(|| corrupt(WHAT))?, 0, WHAT)?))
}
