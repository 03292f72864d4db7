//! Metrics. The names and labels are stable and listed in `names.md`.

use std::time::Duration;

use metrics::{Unit, describe_counter, describe_gauge, describe_histogram, histogram};

use super::report_queue::METRICS;
use super::series::{DROPPED_REPORTS, Series};
use super::{AcquireOutcome, Origin, Reporter, ScheduleEvent, WorkFailure, reason_name};
use crate::contract::key_path::KeyKind;
use crate::contract::loss::LossReason;

const ACQUISITIONS: &str = "leasehold_acquisitions_total";
const WAIT: &str = "leasehold_wait_seconds";
const HOLD: &str = "leasehold_hold_seconds";
const HOLDS: &str = "leasehold_holds";
const WAITERS: &str = "leasehold_waiters";
const LONG_WAITERS: &str = "leasehold_long_waiters";
const SHED_CALLS: &str = "leasehold_shed_calls_total";
const SHEDDING: &str = "leasehold_shedding_coordinators";
const LOSSES: &str = "leasehold_losses_total";
const WORK_FAILURES: &str = "leasehold_work_failures_total";
const UNCLAIMED_ITEMS: &str = "leasehold_unclaimed_items";
const OFFERING_MEMBERS: &str = "leasehold_offering_members";
const OCCURRENCES: &str = "leasehold_occurrences_total";
const LATE_RUNS: &str = "leasehold_late_runs_total";
const LATE_SCHEDULES: &str = "leasehold_late_schedules";
const LATE_RENEWALS: &str = "leasehold_late_renewals_total";
const WITHDRAWALS: &str = "leasehold_withdrawals_pending";
const SESSION_CHANGES: &str = "leasehold_session_changes_total";
const ALERTS: &str = "leasehold_alerts_total";

/// The values of the `reason` label.
const LOSS_REASONS: [LossReason; 10] = [
    LossReason::DeadlinePassed,
    LossReason::SessionEnded,
    LossReason::EntryRemoved,
    LossReason::ForceReleased,
    LossReason::FalseGrant,
    LossReason::MaxHoldPassed,
    LossReason::GracePassed,
    LossReason::NotPolled,
    LossReason::ShutDown,
    LossReason::DriverGone,
];

/// The recipes that report failures in application code.
const KINDS_WITH_WORK: [KeyKind; 4] =
    [KeyKind::Election, KeyKind::Partition, KeyKind::Schedule, KeyKind::OnceRun];

/// Registers the metric descriptions with the installed recorder.
///
/// Calling this is optional, since exporters only use the descriptions as help text next to the
/// values.
pub fn describe_metrics() {
    describe_counter!(ACQUISITIONS, Unit::Count, "Finished acquisitions, by outcome.");
    describe_histogram!(WAIT, Unit::Seconds, "Time from the call to the grant.");
    describe_histogram!(HOLD, Unit::Seconds, "How long locks were held until released or lost.");
    describe_gauge!(HOLDS, Unit::Count, "Current holds.");
    describe_gauge!(WAITERS, Unit::Count, "Acquisitions waiting for other contenders.");
    describe_gauge!(LONG_WAITERS, Unit::Count, "Acquisitions that have waited for more than 10 s.");
    describe_counter!(SHED_CALLS, Unit::Count, "Acquisitions that were shed because of overload.");
    describe_gauge!(SHEDDING, Unit::Count, "Coordinators that cap their requests because of overload.");
    describe_counter!(LOSSES, Unit::Count, "Holds that ended without a release, by reason.");

    describe_counter!(WORK_FAILURES, Unit::Count, "Runs of the application's work that failed, by cause.");
    describe_gauge!(UNCLAIMED_ITEMS, Unit::Count, "Listed items that no member has claimed for 15 s.");
    describe_gauge!(OFFERING_MEMBERS, Unit::Count, "Members offering their items because most fail.");
    describe_counter!(OCCURRENCES, Unit::Count, "Settled occurrences of schedules, by outcome.");
    describe_counter!(LATE_RUNS, Unit::Count, "Occurrences that started more than a minute late.");
    describe_gauge!(LATE_SCHEDULES, Unit::Count, "Schedules with a run that is more than a minute late.");

    describe_counter!(
        LATE_RENEWALS,
        Unit::Count,
        "Renewals that succeeded with less than a quarter of the TTL left."
    );
    describe_gauge!(WITHDRAWALS, Unit::Count, "Withdrawals not yet confirmed by the service.");
    describe_counter!(SESSION_CHANGES, Unit::Count, "Session state changes.");
    describe_counter!(ALERTS, Unit::Count, "Alerts that were raised.");
    describe_counter!(DROPPED_REPORTS, Unit::Count, "Dropped events, spans, samples and alerts.");
}

/// Initialises the series for rare events by adding 0 to each.
///
/// Without this, a dashboard panel would show no data while all is well, and Prometheus' `increase`
/// would miss the first event.
pub(super) fn start_at_zero(origin: Origin) {
    let backend = ("backend", origin.backend);
    let start = |series: Series| series.add(origin.delivery, 0);

    for kind in KeyKind::QUEUES {
        for reason in LOSS_REASONS {
            let labels = [backend, ("kind", kind.segment()), ("reason", reason_name(reason))];
            start(Series::counter(LOSSES, &labels));
        }
    }
    for kind in KINDS_WITH_WORK {
        for cause in ["error", "panic"] {
            start(Series::counter(WORK_FAILURES, &[backend, ("kind", kind.segment()), ("cause", cause)]));
        }
    }

    start(Series::counter(SHED_CALLS, &[backend]));
    start(Series::gauge(SHEDDING, &[backend]));
    start(Series::counter(LATE_RENEWALS, &[backend]));
    start(Series::gauge(UNCLAIMED_ITEMS, &[backend]));
    start(Series::gauge(OFFERING_MEMBERS, &[backend]));
    start(Series::gauge(WITHDRAWALS, &[backend]));
}

/// Adds a sample to a histogram.
fn sample(reporter: &Reporter, name: &'static str, time: Duration) {
    let backend = reporter.backend();
    let kind = reporter.kind;
    reporter.origin.delivery.deliver(&METRICS, move || {
        histogram!(name, "backend" => backend, "kind" => kind).record(time.as_secs_f64());
    });
}

pub(super) fn acquisition_ended(reporter: &Reporter, outcome: AcquireOutcome) {
    let name = match outcome {
        AcquireOutcome::Acquired(waited) => {
            sample(reporter, WAIT, waited);
            "acquired"
        }
        AcquireOutcome::Contended => "contended",
        AcquireOutcome::TimedOut => "timed_out",
        AcquireOutcome::Cancelled => "cancelled",
        AcquireOutcome::Shed | AcquireOutcome::Failed => "failed",
    };

    let labels = [("backend", reporter.backend()), ("kind", reporter.kind), ("outcome", name)];
    Series::counter(ACQUISITIONS, &labels).add(reporter.origin.delivery, 1);
}

pub(super) fn call_shed(reporter: &Reporter) {
    Series::counter(SHED_CALLS, &[("backend", reporter.backend())]).add(reporter.origin.delivery, 1);
}

pub(super) fn hold_began(reporter: &Reporter) {
    let labels = [("backend", reporter.backend()), ("kind", reporter.kind)];
    Series::gauge(HOLDS, &labels).add(reporter.origin.delivery, 1);
}

pub(super) fn hold_ended(reporter: &Reporter, held: Duration, reason: LossReason) {
    let backend = ("backend", reporter.backend());
    let kind = ("kind", reporter.kind);
    Series::gauge(HOLDS, &[backend, kind]).add(reporter.origin.delivery, -1);
    sample(reporter, HOLD, held);

    if reason != LossReason::Released {
        let labels = [backend, kind, ("reason", reason_name(reason))];
        Series::counter(LOSSES, &labels).add(reporter.origin.delivery, 1);
    }
}

pub(super) fn work_failed(reporter: &Reporter, failure: &WorkFailure) {
    let labels = [("backend", reporter.backend()), ("kind", reporter.kind), ("cause", failure.cause())];
    Series::counter(WORK_FAILURES, &labels).add(reporter.origin.delivery, 1);
}

pub(super) fn schedule_event(reporter: &Reporter, event: &ScheduleEvent) {
    let backend = ("backend", reporter.backend());
    let settled = |outcome| Series::counter(OCCURRENCES, &[backend, ("outcome", outcome)]);
    let late_runs = Series::counter(LATE_RUNS, &[backend]);
    let add =
        |series: Series, change| series.of_schedule(&reporter.name).add(reporter.origin.delivery, change);

    match event {
        // See `start_at_zero`.
        ScheduleEvent::Joined { .. } => {
            for outcome in ["succeeded", "failed", "skipped"] {
                add(settled(outcome), 0);
            }
            add(late_runs, 0);
            add_late_schedules(reporter, 0);
        }
        ScheduleEvent::Started { is_late: true, .. } => add(late_runs, 1),
        ScheduleEvent::Succeeded { .. } => add(settled("succeeded"), 1),
        ScheduleEvent::Failed { .. } => add(settled("failed"), 1),
        ScheduleEvent::Skipped { .. } => add(settled("skipped"), 1),
        _ => {}
    }
}

/// Adds one to a gauge until it is dropped.
pub(crate) struct GaugeGuard {
    name: &'static str,
    origin: Origin,
    kind: Option<&'static str>,
}

impl GaugeGuard {
    fn begin(name: &'static str, origin: Origin, kind: Option<&'static str>) -> Self {
        let tracked = Self { name, origin, kind };
        tracked.add(1);
        tracked
    }

    fn add(&self, change: i64) {
        let backend = ("backend", self.origin.backend);
        let series = match self.kind {
            Some(kind) => Series::gauge(self.name, &[backend, ("kind", kind)]),
            None => Series::gauge(self.name, &[backend]),
        };
        series.add(self.origin.delivery, change);
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.add(-1);
    }
}

pub(super) fn track_withdrawal(origin: Origin) -> GaugeGuard {
    GaugeGuard::begin(WITHDRAWALS, origin, None)
}

pub(super) fn track_shedding(origin: Origin) -> GaugeGuard {
    GaugeGuard::begin(SHEDDING, origin, None)
}

pub(super) fn track_waiter(reporter: &Reporter) -> GaugeGuard {
    GaugeGuard::begin(WAITERS, reporter.origin, Some(reporter.kind))
}

pub(super) fn track_long_waiter(reporter: &Reporter) -> GaugeGuard {
    GaugeGuard::begin(LONG_WAITERS, reporter.origin, Some(reporter.kind))
}

pub(super) fn add_late_schedules(reporter: &Reporter, change: i64) {
    let series = Series::gauge(LATE_SCHEDULES, &[("backend", reporter.backend())]);
    series.of_schedule(&reporter.name).add(reporter.origin.delivery, change);
}

pub(super) fn add_unclaimed_items(origin: Origin, change: i64) {
    Series::gauge(UNCLAIMED_ITEMS, &[("backend", origin.backend)]).add(origin.delivery, change);
}

pub(super) fn add_offering_members(origin: Origin, change: i64) {
    Series::gauge(OFFERING_MEMBERS, &[("backend", origin.backend)]).add(origin.delivery, change);
}

pub(super) fn session_changed(origin: Origin, change: &'static str) {
    let labels = [("backend", origin.backend), ("change", change)];
    Series::counter(SESSION_CHANGES, &labels).add(origin.delivery, 1);
}

pub(super) fn renewal_late(origin: Origin) {
    Series::counter(LATE_RENEWALS, &[("backend", origin.backend)]).add(origin.delivery, 1);
}

pub(super) fn alert(origin: Origin, alert: &'static str) {
    Series::counter(ALERTS, &[("backend", origin.backend), ("alert", alert)]).add(origin.delivery, 1);
}
