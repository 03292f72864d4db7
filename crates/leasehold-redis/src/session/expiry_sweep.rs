//! Removes expired sessions.
//!
//! Redis does not report expired keys. A sweep runs a script, which removes expired sessions and
//! publishes the removal of their entries.
//!
//! Every session waiting behind a dead session sweeps, and the first sweep does the removal. The
//! [`ExpirySweeper`](leasehold_core::backend::replica::ExpirySweeper) sets the schedule.

use std::time::Duration;

use leasehold_core::backend::BackendError;

use crate::connection::Call;
use crate::error::{Idempotency, corrupt};
use crate::queue::codec;
use crate::queue::replica_source::QueueReplicas;
use crate::scripts;
use crate::session::SessionContext;

const WHAT: &str = "removal of expired sessions";

/// Sweeps once if a queue is watched, and returns the time until the next session may expire.
pub(crate) async fn sweep(
    context: &SessionContext,
    queues: &QueueReplicas,
) -> Result<Option<Duration>, BackendError> {
    if !queues.is_any_running() {
        return Ok(None);
    }
    let (keys, args) = (context.keyspace.script_keys(), context.args(&[]));
    let call = Call {
        what: WHAT,
        idempotency: Idempotency::ReadOnly,
        script: &scripts::SWEEP,
        keys: &keys,
        args: &args,
    };
    let reply = context.connection.run(&call).await?;
    Ok(codec::parse_delay(reply.first().ok_or_else(|| corrupt(WHAT))?))
}
