//! Events, metrics and alerts for partition members.

use super::{Alert, AlertSink, Reporter, events, metrics};
use crate::contract::contenders::AttemptId;

/// A problem detected by a partition member.
#[cfg_attr(not(feature = "tracing"), allow(dead_code))]
#[derive(Debug, Clone, Copy)]
pub(crate) enum PartitionEvent {
    Full,
    Unclaimed { count: usize },
    Offered,
    UnreadableClaims { member: AttemptId },
}

impl Reporter {
    pub(crate) fn partition_event(&self, alerts: &AlertSink, event: PartitionEvent) {
        events::partition_event(self, event);

        let name = self.name.clone();
        let backend = self.backend();
        let (label, alert) = match event {
            PartitionEvent::Full => ("partition_full", Alert::PartitionFull { name, backend }),
            PartitionEvent::Unclaimed { count } => {
                ("items_unclaimed", Alert::ItemsUnclaimed { name, backend, count })
            }
            PartitionEvent::Offered => ("items_offered", Alert::ItemsOffered { name, backend }),
            PartitionEvent::UnreadableClaims { .. } => return,
        };

        metrics::alert(self.origin, label);
        alerts.raise(alert);
    }

    pub(crate) fn add_unclaimed_items(&self, change: i64) {
        metrics::add_unclaimed_items(self.origin, change);
    }

    pub(crate) fn add_offering_members(&self, change: i64) {
        metrics::add_offering_members(self.origin, change);
    }
}
