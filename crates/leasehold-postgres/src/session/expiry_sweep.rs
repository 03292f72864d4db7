//! Removes the sessions that have expired, and finds rows that an administrator deleted behind the triggers' back.
//!
//! PostgreSQL deletes nothing by itself. A sweep removes the expired sessions, one per transaction; triggers publish the ends of their entries like any
//! other change. Then it asks which of the entries that are waited for do not exist any more, and in what time the next session may expire. The
//! [`ExpirySweeper`](leasehold_core::replica::ExpirySweeper) says when.

use std::time::Duration;

use leasehold_core::BackendError;
use leasehold_core::replica::{PathCache, ReplicaSource};

use crate::connection::{Call, Connection, text, texts};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::column;
use crate::queue::replica_source::{QueueReplicaTask, RegisterReplicaTask, delay_from_millis};
use crate::session::SessionContext;

const WHAT: &str = "removal of expired sessions";

/// Removes all sessions that have expired and that no other process is removing.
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

/// Sweeps once; returns in what time the next session may expire.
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
        // They are counted from 1.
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
