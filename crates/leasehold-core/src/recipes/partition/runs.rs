//! The recent runs of an item's work on this member.
//!
//! Sound work usually never returns `Ok`. So the length of a run can end a series of failures too:
//!
//! - A [long run](LONG_RUN) has made progress, unless the run before has failed after the same
//!   time. This is the mark of a long timeout.
//! - A failing item has recovered once a run clearly outlasts the failed runs.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::work_loop::RunEnd;

/// The number of failures in a row that make an item *failing*.
const FAILURES_IN_A_ROW: u32 = 3;

const MIN_PROOF_TIME: Duration = Duration::from_secs(5);

/// The length of a run that always counts as progress.
pub(super) const MAX_PROOF_TIME: Duration = Duration::from_secs(300);

/// The length of a run that exceeds the usual timeouts of a step.
const LONG_RUN: Duration = Duration::from_secs(70);

/// The record of an item's runs, since the member has claimed the item.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Runs {
    /// The start of the current run.
    started: Option<Instant>,
    /// The number of failures since the last success.
    failures: u32,
    /// The lengths of the last two failed runs. The run before may have worked for a long time.
    failed_after: [Duration; 2],
    has_succeeded: bool,
}

impl Runs {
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
            if length < MAX_PROOF_TIME {
                self.failed_after = [self.failed_after[1], length];
            }
            self.has_succeeded = false;
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures >= FAILURES_IN_A_ROW && self.has_failed_recently()
    }

    /// Returns `true` from the second failure in a row, which a transient error rarely causes.
    pub(super) fn has_failed_repeatedly(&self) -> bool {
        self.failures >= 2 && self.has_failed_recently()
    }

    pub(super) fn has_failed_recently(&self) -> bool {
        self.failures > 0 && self.running_for() < self.proof_time()
    }

    /// Returns `true` if the last run has succeeded, or the current run has lasted `proof_time`.
    pub(super) fn is_working(&self, proof_time: Duration) -> bool {
        self.has_succeeded || (self.running_for() >= proof_time && !self.is_failing())
    }

    /// Returns the length of a run which shows that the cause of the failures is gone.
    pub(super) fn proof_time(&self) -> Duration {
        let [earlier, later] = self.failed_after;
        (2 * earlier.max(later) + MIN_PROOF_TIME).min(MAX_PROOF_TIME)
    }

    fn has_made_progress(&self) -> bool {
        let length = self.running_for();
        let [_, previous] = self.failed_after;

        let looks_like_timeout = length < MAX_PROOF_TIME && length.abs_diff(previous) <= previous / 10;
        let has_recovered = self.failures >= FAILURES_IN_A_ROW && !self.is_failing();
        has_recovered || (length >= LONG_RUN && !looks_like_timeout)
    }

    fn running_for(&self) -> Duration {
        self.started.map_or(Duration::ZERO, |started| started.elapsed())
    }
}
