//! Removes the sessions that have expired, and finds entries that an administrator deleted by hand.
//!
//! Redis does not tell when a key expires. A sweep is one script, or one for each [`MAX_BATCH_SIZE`] entries. It removes the expired sessions, which
//! publishes the ends of their entries like any other. It answers which of the entries that are waited for do not exist any more, and in what time the next
//! session may expire. Every session that waits behind a dead one sweeps; the first one removes it. The
//! [`ExpirySweeper`](leasehold_core::replica::ExpirySweeper) says when.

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

/// How many entries one script looks for: the server does nothing else meanwhile.
const MAX_BATCH_SIZE: usize = 500;

/// Sweeps once; returns in what time the next session may expire.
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
            // It has to be told which entry is next ahead now.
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
