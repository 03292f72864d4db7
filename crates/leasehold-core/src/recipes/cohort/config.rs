//! Limits on how long a process keeps a lock.

use std::time::Duration;

use crate::engine::held::HoldLimits;

/// Settings for sharing a lock among the tasks of a process. See
/// [`Mutex::cohort`](crate::Mutex::cohort).
///
/// The defaults of [`CohortConfig::new`] are 100 turns within 100 ms, and no lingering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "pass the settings to `Mutex::cohort`"]
pub struct CohortConfig {
    pub(super) max_turns: u32,
    pub(super) max_time: Duration,
    pub(super) linger: Duration,
}

impl CohortConfig {
    /// Returns the default settings.
    pub const fn new() -> Self {
        Self { max_turns: 100, max_time: Duration::from_millis(100), linger: Duration::ZERO }
    }

    /// Sets the maximum number of consecutive turns. The process then releases the lock and rejoins
    /// the end of the queue.
    ///
    /// With 1, the lock is never passed between tasks. With zero, every acquisition fails with
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    pub const fn max_turns(mut self, turns: u32) -> Self {
        self.max_turns = turns;
        self
    }

    /// Sets the time after which no new turn begins.
    ///
    /// A running turn is not interrupted, so outside contenders wait for this time plus one turn.
    /// With zero, every acquisition fails with
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    pub const fn max_time(mut self, time: Duration) -> Self {
        self.max_time = time;
        self
    }

    /// Sets how long the process keeps the lock while no task holds or wants it.
    ///
    /// The process watches the queue meanwhile. It releases the lock as soon as an outside
    /// contender enqueues or [asks for a release](crate::admin::Admin::ask_to_release).
    ///
    /// After lingering for half of the remaining [`max_time`](CohortConfig::max_time), the process
    /// checks the service for contenders once, which costs a write. Without a reply before
    /// `max_time` ends, the lock is released.
    pub const fn linger(mut self, time: Duration) -> Self {
        self.linger = time;
        self
    }

    /// Returns the reason why the settings are invalid, if any.
    pub(super) fn invalid_reason(&self, limits: HoldLimits) -> Option<&'static str> {
        if self.max_turns == 0 {
            return Some("a cohort's max_turns must be at least 1");
        }
        if self.max_time.is_zero() {
            return Some("a cohort's max_time must not be zero");
        }

        if !limits.min.is_zero() {
            return Some("a cohort does not support a minimum hold: the next task would not wait for it");
        }
        match limits.max {
            Some(max) if max <= self.max_time => Some(
                "the maximum hold must exceed the cohort's max_time, or a turn could begin as the hold ends",
            ),
            _ => None,
        }
    }
}

impl Default for CohortConfig {
    fn default() -> Self {
        Self::new()
    }
}
