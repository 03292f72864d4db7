//! Fault injection, with a file per family of faults.
//!
//! To add a family, implement [`Fault`] in a new file and add a line to the table in [`registry`].

mod admin;
mod clock_jumps;
mod connections;
mod disks;
pub mod fault;
mod partitions;
mod pauses;
pub mod registry;
mod servers;

use std::time::{Duration, Instant};

use leasehold_history::EventKind;
use leasehold_testkit::SeededRng;
use tokio::time::sleep;

pub use fault::{Exemptions, Fault, FaultClass, FaultContext, Injection};

/// The delay between two faults of a loop.
#[derive(Debug, Clone, Copy)]
pub struct FaultInterval {
    /// The minimum in milliseconds.
    pub min_ms: u64,
    /// The maximum in milliseconds.
    pub max_ms: u64,
}

/// Injects randomly chosen faults in sequence until `until`, and leaves them all healed. Several
/// loops may run concurrently.
pub async fn run_fault_loop(
    context: &FaultContext,
    faults: &mut [Box<dyn Fault>],
    rng: &SeededRng,
    pace: FaultInterval,
    until: Instant,
) {
    if faults.is_empty() {
        return;
    }
    loop {
        let rest = rng.millis_in(pace.min_ms..=pace.max_ms);
        let left = until.saturating_duration_since(Instant::now());
        if left <= rest {
            return sleep(left).await;
        }
        sleep(rest).await;
        let number = rng.index(faults.len());
        inject_once(context, faults[number].as_mut(), rng, until).await;
    }
}

/// Injects a fault, and heals it after its duration or at `until`.
async fn inject_once(context: &FaultContext, fault: &mut dyn Fault, rng: &SeededRng, until: Instant) {
    let Some(injection) = fault.choose_target(context, rng).await else { return };
    let id = context.recorder.next_id();
    let lasting = injection.duration > Duration::ZERO;
    if !fault.records_own_events() {
        let kind = fault.name().to_owned();
        let target = injection.target;
        context.recorder.record(EventKind::Fault { id, kind, target, lasting });
    }
    fault.inject(context, rng).await;
    if !lasting {
        return;
    }
    sleep(injection.duration.min(until.saturating_duration_since(Instant::now()))).await;
    fault.heal(context).await;
    if !fault.records_own_events() {
        context.recorder.record(EventKind::Healed { id });
    }
}
