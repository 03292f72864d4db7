//! Registers on paused time over the memory service. Injects each fault into each call, with and
//! without concurrent writers.

mod bounds;
mod capabilities;
mod late_writes;
mod lost_replies;
mod once;

use std::time::Duration;

use leasehold::memory::Fault;

use crate::fixture::REQUEST_TIMEOUT;

const TTL: Duration = Duration::from_secs(30);

/// The number of write marks that a register keeps.
const MARKS: i64 = 16;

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
