//! An item's recent runs on this member.
//!
//! A healthy task usually runs forever rather than returning `Ok`, so running for long enough can
//! also end a failure streak:
//!
//! - A [long run](LONG_RUN) counts as progress, unless the previous run failed after the same
//!   length of time, which suggests a long timeout.
//! - A failing item has recovered once a run clearly outlasts the failed runs.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::work_loop::RunEnd;

/// The number of failures in a row that make an item *failing*.
const FAILURE_THRESHOLD: u32 = 3;

const UPTIME_MARGIN: Duration = Duration::from_secs(5);

/// A run this long always counts as progress.
pub(super) const STABLE_UPTIME: Duration = Duration::from_secs(300);

/// A run this long has outlasted the usual timeouts for a single step.
const LONG_RUN: Duration = Duration::from_secs(70);

/// The record of an item's runs since the member claimed it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunHistory {
    /// The start of the current run.
    started: Option<Instant>,
    /// The number of failures since the last success.
    failures: u32,
    /// The lengths of the last two failed runs. Earlier runs are ignored because they may have
    /// worked for a long time before failing.
    failed_after: [Duration; 2],
    has_succeeded: bool,
}

impl RunHistory {
    pub(super) fn record_start(&mut self) {
        self.started = Some(Instant::now());
    }

    pub(super) fn record_end(&mut self, end: RunEnd) {
        let length = self.running_for();
        if end == RunEnd::Success || self.has_made_progress() {
            *self = Self { has_succeeded: true, ..Self::default() };
        }
        self.started = None;

        if end == RunEnd::Failure {
            self.failures = self.failures.saturating_add(1);
            if length < STABLE_UPTIME {
                self.failed_after = [self.failed_after[1], length];
            }
            self.has_succeeded = false;
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures >= FAILURE_THRESHOLD && self.has_failed_recently()
    }

    /// Returns `true` after two or more failures in a row, which a transient error is unlikely to
    /// cause.
    pub(super) fn has_failed_repeatedly(&self) -> bool {
        self.failures >= 2 && self.has_failed_recently()
    }

    pub(super) fn has_failed_recently(&self) -> bool {
        self.failures > 0 && self.running_for() < self.min_uptime()
    }

    /// Returns `true` if the last run succeeded or the current one has lasted for `min_uptime`.
    pub(super) fn is_working(&self, min_uptime: Duration) -> bool {
        self.has_succeeded || (self.running_for() >= min_uptime && !self.is_failing())
    }

    /// Returns how long a run must last to show that the cause of the failures is gone.
    pub(super) fn min_uptime(&self) -> Duration {
        let [earlier, later] = self.failed_after;
        (2 * earlier.max(later) + UPTIME_MARGIN).min(STABLE_UPTIME)
    }

    fn has_made_progress(&self) -> bool {
        let length = self.running_for();
        let [_, previous] = self.failed_after;

        let looks_like_timeout = length < STABLE_UPTIME && length.abs_diff(previous) <= previous / 10;
        let has_recovered = self.failures >= FAILURE_THRESHOLD && !self.is_failing();
        has_recovered || (length >= LONG_RUN && !looks_like_timeout)
    }

    fn running_for(&self) -> Duration {
        self.started.map_or(Duration::ZERO, |started| started.elapsed())
    }
}
