//! No-op stubs for builds without the `metrics` feature.

use std::time::Duration;

use super::{AcquireOutcome, Origin, Reporter};
use crate::contract::session_deadline::LossReason;

pub(super) fn acquisition_ended(_: &Reporter, _: AcquireOutcome) {}

pub(super) fn hold_began(_: &Reporter) {}

pub(super) fn hold_ended(_: &Reporter, _: Duration, _: LossReason) {}

pub(super) fn withdrawals_pending(_: Origin, _: i64) {}

pub(super) fn session_changed(_: Origin, _: &'static str) {}

pub(super) fn renewal_late(_: Origin) {}

pub(super) fn alert(_: Origin, _: &'static str) {}
