//! Registers on paused time over the memory service. Injects each fault into each call, with and
//! without concurrent writers.

mod bounds;
mod capabilities;
mod lost_replies;
mod once;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, CoordinatorBuilder};

use crate::fixture::{REQUEST_TIMEOUT, builder_for, session_of};

const TTL: Duration = Duration::from_secs(30);

/// The number of write marks that a register keeps.
const MARKS: i64 = 16;

fn builder(service: &MemoryService) -> CoordinatorBuilder {
    builder_for(service.backend()).ttl(TTL)
}

async fn node(service: &MemoryService) -> Coordinator {
    builder(service).connect().await.unwrap()
}

const FAULTS: [Fault; 8] = [
    Fault::None,
    Fault::Refuse,
    Fault::LoseRequest,
    Fault::LoseReply,
    Fault::Delay(Duration::from_secs(1)),
    Fault::Delay(Duration::from_secs(3)),
    Fault::DelayReply(Duration::from_secs(3)),
    Fault::DeliverLate(Duration::from_millis(5)),
];

/// Returns `true` if the fault delays a call beyond the request timeout.
fn is_too_slow(fault: Fault) -> bool {
    matches!(fault, Fault::Delay(time) | Fault::DelayReply(time) if time > REQUEST_TIMEOUT)
}

/// Injects `fault` into the calls of `node` that `disturbed` selects, and runs `meanwhile` each
/// time. Returns the call counter.
fn disturb(
    service: &MemoryService,
    node: &Coordinator,
    disturbed: impl Fn(u64) -> bool + Send + Sync + 'static,
    fault: Fault,
    meanwhile: impl Fn() + Send + Sync + 'static,
) -> Arc<AtomicU64> {
    let session = session_of(node);
    let calls = Arc::new(AtomicU64::new(0));
    let counted = calls.clone();
    service.on_call(move |call| {
        let ours = call.session == session && !matches!(call.operation, Operation::Renew);
        if !ours {
            return Fault::None;
        }
        let nth = counted.fetch_add(1, Ordering::SeqCst) + 1;
        if !disturbed(nth) {
            return Fault::None;
        }
        meanwhile();
        fault
    });
    calls
}
