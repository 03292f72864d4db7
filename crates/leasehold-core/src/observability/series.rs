//! Counters and gauges that stay exact even if the recorder blocks.
//!
//! # Implementation
//!
//! 1. Dropping a change would leave a gauge wrong forever, so queued changes are summed in
//!    [`PENDING`] and never dropped.
//! 2. Each series in `PENDING` has exactly one report in the queue, which removes the series and
//!    then calls the recorder. Because the labels have low cardinality, the number of these reports
//!    is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::{counter, gauge};

use super::delivery::Delivery;
use super::report_queue::{METRICS, contain_panic};
use crate::util::sync::Mutex;

pub(super) const DROPPED_REPORTS: &str = "leasehold_dropped_reports_total";

/// The changes not yet passed to the recorder.
static PENDING: Mutex<BTreeMap<Series, i64>> = Mutex::new(BTreeMap::new());

type Label = (&'static str, &'static str);

/// A counter or a gauge, with up to three constant labels.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Series {
    name: &'static str,
    labels: [Option<Label>; 3],
    schedule: Option<Arc<str>>,
    is_gauge: bool,
}

impl Series {
    pub(super) fn counter(name: &'static str, labels: &[Label]) -> Self {
        Self {
            name,
            labels: std::array::from_fn(|at| labels.get(at).copied()),
            schedule: None,
            is_gauge: false,
        }
    }

    pub(super) fn gauge(name: &'static str, labels: &[Label]) -> Self {
        Self { is_gauge: true, ..Self::counter(name, labels) }
    }

    /// Adds the `schedule` label. It isn't called `job` because Prometheus reserves that name.
    pub(super) fn of_schedule(self, name: &Arc<str>) -> Self {
        Self { schedule: Some(name.clone()), ..self }
    }

    /// Adds `change`, which must not be negative for a counter.
    pub(super) fn add(self, delivery: Delivery, change: i64) {
        if delivery.on_this_thread() == Delivery::InPlace {
            return contain_panic(|| self.record(change));
        }

        let mut pending = PENDING.lock();
        if let Some(sum) = pending.get_mut(&self) {
            *sum += change;
            return;
        }

        let series = self.clone();
        METRICS.push_always(move || {
            let sum = PENDING.lock().remove(&self);
            self.record(sum.unwrap_or(0));
        });
        pending.insert(series, change);
    }

    fn record(self, change: i64) {
        let labels = self.labels.iter().flatten();
        let mut labels: Vec<_> =
            labels.map(|&(key, value)| metrics::Label::from_static_parts(key, value)).collect();
        if let Some(name) = self.schedule {
            labels.push(metrics::Label::new("schedule", name));
        }

        if self.is_gauge {
            gauge!(self.name, labels).increment(change as f64);
        } else {
            counter!(self.name, labels).increment(change.unsigned_abs());
        }
    }
}

pub(super) fn report_dropped(queue: &'static str) {
    Series::counter(DROPPED_REPORTS, &[("queue", queue)]).add(Delivery::Queued, 1);
}
