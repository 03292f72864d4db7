//! Removes expired sessions, and finds rows deleted without firing the triggers.
//!
//! PostgreSQL deletes nothing by itself. A sweep removes each expired session in its own
//! transaction, and triggers publish the removed entries. The sweep then asks which watched entries
//! are missing, and when the next session may expire. The
//! [`ExpirySweeper`](leasehold_core::replica::ExpirySweeper) sets the schedule.

use std::time::Duration;

use leasehold_core::BackendError;
use leasehold_core::replica::{PathCache, ReplicaSource};

use crate::connection::{Call, Connection, text, texts};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::column;
use crate::queue::replica_source::{QueueReplicaTask, RegisterReplicaTask, delay_from_millis};
use crate::session::SessionContext;

const WHAT: &str = "removal of expired sessions";

/// Removes all expired sessions, unless another process is already removing them.
pub(crate) async fn delete_expired_sessions(
    connection: &Connection,
    limit: Duration,
) -> Result<(), BackendError> {
    let call =
        Call { what: WHAT, effect: Idempotency::ReadOnly, statement: "SELECT leasehold.sweep()", args: &[] };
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
    registers: &PathCache<RegisterReplicaTask>,
) -> Result<Option<Duration>, BackendError> {
    delete_expired_sessions(&context.connection, context.connection.request_timeout()).await?;
    let mut watched = Vec::new();
    for queue in queues.running() {
        watched.extend(queue.replica().watched().into_iter().map(|attempt| (queue.clone(), attempt)));
    }
    let mut next = None;
    if !watched.is_empty() {
        let paths: Vec<&str> = watched.iter().map(|(queue, _)| queue.source().path()).collect();
        let attempts: Vec<String> = watched.iter().map(|(_, attempt)| attempt.to_string()).collect();
        let statement = "SELECT gone, expires_in_ms FROM leasehold.look($1, $2, $3)";
        let args = &[texts(&paths), texts(&attempts), text(&context.id)];
        let rows = context
            .connection
            .run(&Call { what: WHAT, effect: Idempotency::ReadOnly, statement, args })
            .await?;
        let row = rows.first().ok_or_else(|| corrupt(WHAT))?;
        // The indexes start at 1.
        for number in column::<Vec<i32>>(row, 0, WHAT)? {
            let at = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
            let (queue, attempt) = at.and_then(|at| watched.get(at)).ok_or_else(|| corrupt(WHAT))?;
            queue.replica().remove_entry(*attempt);
        }
        next = delay_from_millis(column(row, 1, WHAT)?);
    }
    for register in registers.running() {
        register.replica().refresh(register.source().load().await?);
    }
    Ok(next)
}
