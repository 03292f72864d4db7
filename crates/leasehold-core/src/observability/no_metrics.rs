//! No-op stubs for builds without the `metrics` feature.

use std::time::Duration;

use super::{AcquireOutcome, Origin, Reporter, ScheduleEvent, WorkFailure};
use crate::contract::loss::LossReason;

pub(super) fn start_at_zero(_: Origin) {}

pub(super) fn acquisition_ended(_: &Reporter, _: AcquireOutcome) {}

pub(super) fn call_shed(_: &Reporter) {}

pub(super) fn hold_began(_: &Reporter) {}

pub(super) fn hold_ended(_: &Reporter, _: Duration, _: LossReason) {}

pub(super) fn work_failed(_: &Reporter, _: &WorkFailure) {}

pub(super) fn schedule_event(_: &Reporter, _: &ScheduleEvent) {}

pub(crate) struct GaugeGuard;

pub(super) fn track_withdrawal(_: Origin) -> GaugeGuard {
    GaugeGuard
}

pub(super) fn track_shedding(_: Origin) -> GaugeGuard {
    GaugeGuard
}

pub(super) fn track_waiter(_: &Reporter) -> GaugeGuard {
    GaugeGuard
}

pub(super) fn track_long_waiter(_: &Reporter) -> GaugeGuard {
    GaugeGuard
}

pub(super) fn add_late_schedules(_: &Reporter, _: i64) {}

pub(super) fn add_unclaimed_items(_: Origin, _: i64) {}

pub(super) fn add_offering_members(_: Origin, _: i64) {}

pub(super) fn session_changed(_: Origin, _: &'static str) {}

pub(super) fn renewal_late(_: Origin) {}

pub(super) fn alert(_: Origin, _: &'static str) {}
