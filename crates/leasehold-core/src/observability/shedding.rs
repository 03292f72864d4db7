//! Events and metrics for load shedding.

use std::time::Duration;

use super::{GaugeGuard, Origin, Reporter, events, metrics};

/// Counts a coordinator as shedding load. Dropping it reports that the cap was lifted.
pub(crate) struct SheddingReport {
    origin: Origin,
    _gauge: GaugeGuard,
}

/// Reports that a coordinator has capped its enqueues, because callers give up after `patience`.
pub(crate) fn shedding_started(origin: Origin, cap: usize, patience: Duration) -> SheddingReport {
    events::shedding_started(origin, cap, patience);
    SheddingReport { origin, _gauge: metrics::track_shedding(origin) }
}

/// Reports how many calls have been shed since the last such report.
pub(crate) fn calls_shed(origin: Origin, count: u64) {
    events::calls_shed(origin, count);
}

impl Drop for SheddingReport {
    fn drop(&mut self) {
        events::shedding_stopped(self.origin);
    }
}

impl Reporter {
    pub(crate) fn call_shed(&self) {
        metrics::call_shed(self);
    }
}
