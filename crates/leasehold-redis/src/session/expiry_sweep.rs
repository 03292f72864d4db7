//! Removes expired sessions, and finds manually deleted entries.
//!
//! Redis does not report expired keys. A sweep runs a script per [`MAX_BATCH_SIZE`] watched
//! entries. The script removes expired sessions and publishes the removal of their entries. It
//! returns the missing watched entries, and the time until the next possible expiry.
//!
//! Every session waiting behind a dead session sweeps, and the first sweep does the removal. The
//! [`ExpirySweeper`](leasehold_core::replica::ExpirySweeper) sets the schedule.

use std::collections::HashSet;
use std::time::Duration;

use leasehold_core::replica::{PathCache, ReplicaSource};
use leasehold_core::{AttemptId, BackendError};

use crate::connection::Call;
use crate::error::{Idempotency, corrupt};
use crate::queue::codec;
use crate::queue::replica_source::{QueueReplicaTask, QueueReplicas, RegisterReplicaTask, ReplicaScope};
use crate::scripts;
use crate::session::SessionContext;

const WHAT: &str = "removal of expired sessions";

/// Entries checked per script. A script blocks the server.
const MAX_BATCH_SIZE: usize = 500;

/// Sweeps once, and returns the time until the next session may expire.
pub(crate) async fn sweep(
    context: &SessionContext,
    queues: &QueueReplicas,
    registers: &PathCache<RegisterReplicaTask>,
) -> Result<Option<Duration>, BackendError> {
    let queues = queues.active();
    let watched: Vec<(&QueueReplicaTask, Vec<AttemptId>)> =
        queues.iter().map(|queue| (&**queue, queue.replica().watched())).collect();
    let attempts: Vec<String> =
        watched.iter().flat_map(|(_, attempts)| attempts).map(AttemptId::to_string).collect();
    let (mut next, mut gone) = (None, HashSet::new());
    for attempts in attempts.chunks(MAX_BATCH_SIZE) {
        let attempts: Vec<&[u8]> = attempts.iter().map(String::as_bytes).collect();
        let (keys, args) = (context.keyspace.script_keys(), context.args(&attempts));
        let call = Call {
            what: WHAT,
            effect: Idempotency::ReadOnly,
            script: &scripts::CHECK,
            keys: &keys,
            args: &args,
        };
        let reply = context.connection.run(&call).await?;
        let [wait, missing @ ..] = reply.as_slice() else { return Err(corrupt(WHAT)) };
        gone.extend(missing.iter().filter_map(|id| std::str::from_utf8(id).ok()?.parse::<AttemptId>().ok()));
        next = [next, codec::parse_delay(wait)].into_iter().flatten().min();
    }
    for (replica_task, attempts) in &watched {
        let mut gone = attempts.iter().filter(|attempt| gone.contains(attempt));
        match replica_task.source().scope() {
            ReplicaScope::Queue => gone.for_each(|attempt| replica_task.replica().remove_entry(*attempt)),
            // Reload to learn the new predecessor.
            ReplicaScope::Predecessors if gone.next().is_some() => {
                replica_task.replica().refresh(replica_task.source().load().await?);
            }
            ReplicaScope::Predecessors => {}
        }
    }
    for register in registers.running() {
        register.replica().refresh(register.source().load().await?);
    }
    Ok(next)
}
