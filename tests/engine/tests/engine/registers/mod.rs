//! Registers on paused time over the memory service. Injects each fault into each call, with and
//! without concurrent writers.

mod change_polling;
mod deletions;
mod late_writes;
mod lost_replies;
mod once;
mod prefixes;
mod repeated_writes;
mod timeouts;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use leasehold::Coordinator;
use leasehold::memory::{Fault, MemoryService};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::fixture::{REQUEST_TIMEOUT, inject_for, millis};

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

/// A fault in a call, and the start of a rival's work.
#[derive(Debug, Clone, Copy)]
struct Race {
    fault: Fault,
    /// The number of the call that gets the fault.
    nth: u64,
    /// How many calls later the rival starts.
    lag: u64,
}

impl Race {
    /// Returns all races in the first `calls` calls.
    fn all(calls: u64) -> impl Iterator<Item = Self> {
        let faults = FAULTS.into_iter().chain([Fault::Deny, Fault::DeliverLate(Duration::from_secs(5))]);
        faults.flat_map(move |fault| {
            (1..=calls).flat_map(move |nth| (0..3).map(move |lag| Self { fault, nth, lag }))
        })
    }

    /// Runs `work` on `coordinator` against `rival`, and waits for late requests. The other calls
    /// are slow, so the rival finishes between two calls. The rival starts at the latest after
    /// `work`.
    async fn run<T, R>(
        self,
        service: &MemoryService,
        coordinator: &Coordinator,
        work: impl Future<Output = T>,
        rival: impl Future<Output = R>,
    ) -> (T, R) {
        let start = Arc::new(Notify::new());
        let starter = start.clone();
        inject_for(service, coordinator, move |call| {
            if call == self.nth + self.lag {
                starter.notify_one();
            }
            if call == self.nth { self.fault } else { Fault::Delay(millis(10)) }
        });

        let work = async {
            let output = work.await;
            start.notify_one();
            output
        };
        let outputs = tokio::join!(work, async {
            start.notified().await;
            rival.await
        });

        service.clear_on_call();
        sleep(Duration::from_secs(10)).await;
        outputs
    }
}
