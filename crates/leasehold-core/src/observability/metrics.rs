//! Metrics. The names and labels are stable and listed in `names.md`.

use std::time::Duration;

use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use super::{Reporter, reason_name};
use crate::contract::session_deadline::LossReason;
use crate::observability::stats::AcquireOutcome;

const ACQUISITIONS: &str = "leasehold_acquisitions_total";
const WAIT: &str = "leasehold_wait_seconds";
const HOLD: &str = "leasehold_hold_seconds";
const HOLDS: &str = "leasehold_holds";
const LOSSES: &str = "leasehold_losses_total";
const LATE_RENEWALS: &str = "leasehold_late_renewals_total";
const WITHDRAWALS: &str = "leasehold_withdrawals_pending";
const SESSION_CHANGES: &str = "leasehold_session_changes_total";
const ALERTS: &str = "leasehold_alerts_total";

/// Registers the metric descriptions with the installed recorder. This is optional: exporters only
/// show them next to the values.
pub fn describe_metrics() {
    describe_counter!(ACQUISITIONS, Unit::Count, "Acquisitions that have ended, by outcome.");
    describe_histogram!(WAIT, Unit::Seconds, "Time from the call to the grant.");
    describe_histogram!(HOLD, Unit::Seconds, "Time from the grant to the release or the loss.");
    describe_gauge!(HOLDS, Unit::Count, "Current holds.");
    describe_counter!(LOSSES, Unit::Count, "Holds that ended without a release, by reason.");
    describe_counter!(
        LATE_RENEWALS,
        Unit::Count,
        "Renewals that succeeded with less than a quarter of the TTL left."
    );
    describe_gauge!(WITHDRAWALS, Unit::Count, "Withdrawals not yet confirmed by the service.");
    describe_counter!(SESSION_CHANGES, Unit::Count, "Session state changes.");
    describe_counter!(ALERTS, Unit::Count, "Alerts that were raised.");
}

pub(super) fn acquisition_ended(reporter: &Reporter, outcome: AcquireOutcome) {
    let (backend, kind) = (reporter.backend(), reporter.kind());
    let name = match outcome {
        AcquireOutcome::Acquired(waited) => {
            histogram!(WAIT, "backend" => backend, "kind" => kind).record(waited.as_secs_f64());
            "acquired"
        }
        AcquireOutcome::Contended => "contended",
        AcquireOutcome::TimedOut => "timed_out",
        AcquireOutcome::Cancelled => "cancelled",
        AcquireOutcome::Failed => "failed",
    };
    counter!(ACQUISITIONS, "backend" => backend, "kind" => kind, "outcome" => name).increment(1);
}

pub(super) fn hold_began(reporter: &Reporter) {
    gauge!(HOLDS, "backend" => reporter.backend(), "kind" => reporter.kind()).increment(1.0);
}

pub(super) fn hold_ended(reporter: &Reporter, held: Duration, reason: LossReason) {
    let (backend, kind) = (reporter.backend(), reporter.kind());
    gauge!(HOLDS, "backend" => backend, "kind" => kind).decrement(1.0);
    histogram!(HOLD, "backend" => backend, "kind" => kind).record(held.as_secs_f64());
    if reason != LossReason::Released {
        let reason = reason_name(reason);
        counter!(LOSSES, "backend" => backend, "kind" => kind, "reason" => reason).increment(1);
    }
}

pub(super) fn withdrawals_pending(backend: &'static str, change: f64) {
    gauge!(WITHDRAWALS, "backend" => backend).increment(change);
}

pub(super) fn session_changed(backend: &'static str, change: &'static str) {
    counter!(SESSION_CHANGES, "backend" => backend, "change" => change).increment(1);
}

pub(super) fn renewal_late(backend: &'static str) {
    counter!(LATE_RENEWALS, "backend" => backend).increment(1);
}

pub(super) fn alert(backend: &'static str, alert: &'static str) {
    counter!(ALERTS, "backend" => backend, "alert" => alert).increment(1);
}
