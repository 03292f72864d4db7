//! What disturbs a run: one file a family of faults, and [`registry`] has them all.
//!
//! To add a family: a file with a type that implements [`Fault`], and a line in the table of [`registry`].

mod admin;
mod clock_jumps;
mod connections;
mod disks;
pub mod fault;
mod maintenance;
mod partitions;
mod pauses;
pub mod registry;
mod servers;

use std::time::{Duration, Instant};

use leasehold_history::EventKind;
use tokio::time::sleep;

pub use fault::{Exemptions, Fault, FaultClass, FaultContext, Injection};

use crate::seeded_rng::SeededRng;

/// How long a strand rests between two faults.
#[derive(Debug, Clone, Copy)]
pub struct FaultInterval {
    /// At least, in milliseconds.
    pub min_ms: u64,
    /// At most, in milliseconds.
    pub max_ms: u64,
}

/// Injects these faults, one at a time and each time another one by chance, until `until`; then everything is healed. Several strands may
/// do so side by side.
pub async fn run_fault_loop(
    context: &FaultContext,
    mut faults: Vec<Box<dyn Fault>>,
    mut rng: SeededRng,
    pace: FaultInterval,
    until: Instant,
) {
    if faults.is_empty() {
        return;
    }
    loop {
        let rest = rng.millis(pace.min_ms..=pace.max_ms);
        let left = until.saturating_duration_since(Instant::now());
        if left <= rest {
            return sleep(left).await;
        }
        sleep(rest).await;
        let number = rng.below(faults.len());
        inject_once(context, faults[number].as_mut(), &mut rng, until).await;
    }
}

/// Injects a fault once, and heals it: after its time, or when the run is over.
async fn inject_once(context: &FaultContext, fault: &mut dyn Fault, rng: &mut SeededRng, until: Instant) {
    let Some(injection) = fault.choose_target(context, rng).await else { return };
    let id = context.recorder.next_id();
    let lasting = injection.duration > Duration::ZERO;
    if !fault.records_own_events() {
        let (kind, target) = (fault.name().to_owned(), injection.target);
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
