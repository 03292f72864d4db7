//! The checker and its settings.

use std::time::Duration;

use super::checks::{
    CheckInput, deadlines, early_expiry_spans, errors, fence, leftovers, linearizability, losses,
    mutual_exclusion, order, progress, sections, tokens, versions,
};
use super::operations::History;
use super::report::Report;
use super::violation::{Violation, ViolationKind};
use super::{event_log, holds};

/// A checker of histories. By default, it checks all the library's promises except
/// [safe deadlines](Checker::with_safe_deadlines), allows no delays and sets no bound on progress.
///
/// The cost is O(n log n) for n events, times the number of concurrent contenders or writers.
///
/// ```
/// use leasehold_core::backend::Clock;
/// use leasehold_history::{Call, Checker, History, ViolationKind, Outcome, Recorder};
///
/// let recorder = Recorder::in_memory("a", Clock::system());
/// let write = |token: u64, based_on| {
///     let token = leasehold_core::FencingToken::new(0, token, 0);
///     let value = based_on + 1;
///     recorder.invoke(Call::Write { resource: "disk".into(), token, based_on, value })
/// };
/// let first = write(1, 0);
/// recorder.ok(first, Outcome::Written { version: 1 });
/// let second = write(2, 0);
/// recorder.ok(second, Outcome::Written { version: 2 });
///
/// let report = Checker::new().check(&History::new(recorder.events()));
/// let kinds: Vec<_> = report.violations.iter().map(|violation| violation.kind).collect();
/// assert_eq!(kinds, [ViolationKind::LostUpdate], "{report}");
/// ```
#[derive(Debug, Clone)]
pub struct Checker {
    pub(super) mutual_exclusion: bool,
    safe_deadlines: bool,
    pub(super) early_expiry_faults: Vec<String>,
    pub(super) order: bool,
    pub(super) try_lock_is_atomic: bool,
    pub(super) grace: u64,
    pub(super) event_log_lag: u64,
    pub(super) progress: Option<u64>,
    pub(super) documented: Vec<(String, String)>,
    expected_rejections: usize,
}

impl Default for Checker {
    fn default() -> Self {
        Self::new()
    }
}

impl Checker {
    /// Creates a checker with the default, strict settings.
    pub fn new() -> Self {
        Self {
            mutual_exclusion: true,
            safe_deadlines: false,
            early_expiry_faults: Vec::new(),
            order: true,
            try_lock_is_atomic: true,
            grace: 0,
            event_log_lag: 0,
            progress: None,
            documented: Vec::new(),
            expected_rejections: 0,
        }
    }

    /// Allows conflicting holders, for services that do not promise mutual exclusion.
    #[must_use]
    pub fn without_mutual_exclusion(mut self) -> Self {
        self.mutual_exclusion = false;
        self
    }

    /// Requires each holder's deadline to precede the next grant, even if the holder is paused or
    /// learns of its loss in time. Use this for backends that declare
    /// [`safe_deadline`](leasehold_core::backend::Capabilities::safe_deadline).
    ///
    /// The check needs the event log, which shows whose entries expired.
    #[must_use]
    pub fn with_safe_deadlines(mut self) -> Self {
        self.safe_deadlines = true;
        self
    }

    /// Declares that faults of this kind trigger a known server bug that expires live sessions.
    ///
    /// An expiry is exempt from [safe deadlines](Self::with_safe_deadlines) if it is logged during
    /// such a fault or within the [event log's delay](Self::event_log_lag) afterwards. If it is
    /// also logged before the holder's deadline, the other checks treat it as a forced removal.
    #[must_use]
    pub fn allow_early_expiry_during(mut self, fault: &str) -> Self {
        self.early_expiry_faults.push(fault.into());
        self
    }

    /// Allows grants out of order, for services and recipes that do not promise FIFO order.
    #[must_use]
    pub fn without_order(mut self) -> Self {
        self.order = false;
        self
    }

    /// Allows a non-blocking attempt to create its entry first and read the queue afterwards.
    ///
    /// ZooKeeper and Kubernetes cannot make creating an entry conditional on the queue being free.
    /// If a predecessor leaves between the two steps, that does not count as waiting. Overtaking is
    /// still checked when the lock is granted.
    #[must_use]
    pub fn without_atomic_try_lock(mut self) -> Self {
        self.try_lock_is_atomic = false;
        self
    }

    /// Sets the time allowed to notify a process of a loss, from the loss or the end of a pause.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = nanos(grace);
        self
    }

    /// Sets the maximum delay of the event log.
    #[must_use]
    pub fn event_log_lag(mut self, lag: Duration) -> Self {
        self.event_log_lag = nanos(lag);
        self
    }

    /// Sets the maximum duration of an operation while no fault is active. Allow for a TTL, the
    /// service's expiry delay, the holds of all predecessors, and a busy machine.
    #[must_use]
    pub fn progress_within(mut self, bound: Duration) -> Self {
        self.progress = Some(nanos(bound));
        self
    }

    /// Accepts an error that correct use of an operation does not cause. `operation` is a
    /// [`Call::name`](super::Call::name).
    #[must_use]
    pub fn also_documented(mut self, operation: &str, error: &str) -> Self {
        self.documented.push((operation.into(), error.into()));
        self
    }

    /// Requires at least this many stale rejections, as proof that the run tested the fence.
    #[must_use]
    pub fn expect_stale_rejections(mut self, at_least: usize) -> Self {
        self.expected_rejections = at_least;
        self
    }

    /// Checks a history.
    pub fn check(&self, history: &History) -> Report {
        let holds = holds::collect(history, self.grace);
        let queues = event_log::queues(history);
        let early_expiry_spans = &early_expiry_spans(self, history);
        let case = CheckInput { history, holds: &holds, queues: &queues, early_expiry_spans, checker: self };

        let mut report = Report::count(history, &queues);
        report.violations = history.malformed();
        for check in [
            versions::check,
            fence::check,
            sections::check,
            tokens::check,
            losses::check,
            order::check,
            order::entries,
            leftovers::check,
            progress::check,
            errors::check,
            linearizability::check,
        ] {
            report.violations.extend(check(&case));
        }
        if self.mutual_exclusion {
            report.violations.extend(mutual_exclusion::check(&case));
        }
        if self.safe_deadlines {
            report.violations.extend(deadlines::check(&case));
        }

        if report.stale_rejections < self.expected_rejections {
            let why = format!(
                "{} stale accesses were rejected, and at least {} were expected",
                report.stale_rejections, self.expected_rejections
            );
            report.violations.push(Violation::new(history, ViolationKind::NotSeen, why, []));
        }

        report.violations.sort_by_key(|violation| violation.events.first().map(|(index, _)| *index));
        report
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
