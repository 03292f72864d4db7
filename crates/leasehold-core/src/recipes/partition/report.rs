//! A member's contribution to the status, metrics and alerts.

use std::mem;
use std::sync::Arc;

use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::KeyPath;
use crate::engine::Engine;
use crate::observability::{PartitionEvent, Reporter};

/// The problems reported for a membership. Dropping this clears them from the status and gauges.
pub(super) struct Report {
    engine: Arc<Engine>,
    reporter: Reporter,
    unclaimed: usize,
    is_offering: bool,
}

impl Report {
    pub(super) fn new(group: &KeyHandle, path: &KeyPath) -> Self {
        let engine = group.coordinator().engine().clone();
        let reporter = Reporter::new(group.name().clone(), path, engine.origin());
        Self { engine, reporter, unclaimed: 0, is_offering: false }
    }

    pub(super) fn event(&self, event: PartitionEvent) {
        self.reporter.partition_event(&self.engine.alerts, event);
    }

    pub(super) fn set_unclaimed(&mut self, count: usize) {
        let previous = mem::replace(&mut self.unclaimed, count);
        if count == previous {
            return;
        }

        self.engine
            .update_status(|status| status.unclaimed_items = status.unclaimed_items - previous + count);
        self.reporter.add_unclaimed_items(count as i64 - previous as i64);
        if previous == 0 {
            self.event(PartitionEvent::Unclaimed { count });
        }
    }

    pub(super) fn set_offering(&mut self, is_offering: bool) {
        let was_offering = mem::replace(&mut self.is_offering, is_offering);
        if is_offering == was_offering {
            return;
        }

        if is_offering {
            self.engine.update_status(|status| status.offering_members += 1);
            self.reporter.add_offering_members(1);
            self.event(PartitionEvent::Offered);
        } else {
            self.engine.update_status(|status| status.offering_members -= 1);
            self.reporter.add_offering_members(-1);
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        self.set_unclaimed(0);
        self.set_offering(false);
    }
}
