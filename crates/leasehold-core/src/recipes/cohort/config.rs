//! Limits on how long a process keeps a lock.

use std::time::Duration;

use crate::engine::held::HoldLimits;

/// Settings for sharing a lock among the tasks in a process, used by
/// [`Mutex::cohort`](crate::Mutex::cohort).
///
/// A *turn* is one task's use of the lock, from acquisition to release. By default
/// ([`CohortConfig::new`]), the limit is 100 turns or 100 ms, whichever comes first. When the limit
/// is reached, the process releases the lock at the end of the current turn. The lock is also
/// released as soon as no task is holding it or waiting for it.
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

    /// Sets how many turns the process may take in a row before it releases the lock and goes to
    /// the back of the queue.
    ///
    /// If `turns` is 1, the lock is never passed directly between tasks. If it is zero, every
    /// acquisition fails with [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    pub const fn max_turns(mut self, turns: u32) -> Self {
        self.max_turns = turns;
        self
    }

    /// Sets how long the process may keep starting new turns before it has to release the lock.
    ///
    /// A turn in progress is not interrupted, so contenders outside the cohort may have to wait for
    /// `time` to elapse and then for the last turn to finish. If `time` is zero, every acquisition
    /// fails with [`InvalidArgument`](crate::ErrorKind::InvalidArgument).
    pub const fn max_time(mut self, time: Duration) -> Self {
        self.max_time = time;
        self
    }

    /// Sets how long the process keeps the lock when none of its tasks are using the lock or
    /// waiting for it.
    ///
    /// During this time, the process watches the queue and releases the lock as soon as someone
    /// outside the cohort starts waiting or [asks for it to be
    /// released](crate::admin::Admin::ask_to_release).
    ///
    /// If the lock becomes idle and stays that way for half of the remaining
    /// [`max_time`](CohortConfig::max_time), the process asks the service whether anyone else is
    /// waiting. This one-off check costs a write. If there is no reply before `max_time`
    /// runs out, the process releases the lock.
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
