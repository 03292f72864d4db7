//! How long a lock may stay with one process.

use std::time::Duration;

use crate::engine::hold_task::HoldLimits;

/// How a lock is shared by the tasks of one process; for [`Mutex::cohort`](crate::Mutex::cohort).
///
/// What is not set is as [`Cohort::new`] has it: 100 turns within 100 ms, and no lingering.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "it is for `Mutex::cohort`"]
pub struct Cohort {
    pub(super) max_turns: u32,
    pub(super) max_time: Duration,
    pub(super) linger: Duration,
}

impl Cohort {
    /// With the limits that are said above.
    pub const fn new() -> Self {
        Self { max_turns: 100, max_time: Duration::from_millis(100), linger: Duration::ZERO }
    }

    /// How many tasks at most have the lock, one after the other, before the process gives it up and asks for it anew, behind the others
    /// who wait for it by then. With one turn nothing is passed on. Zero is an [`InvalidArgument`](crate::ErrorKind::InvalidArgument) of
    /// every acquisition.
    pub const fn max_turns(mut self, turns: u32) -> Self {
        self.max_turns = turns;
        self
    }

    /// How long others are kept waiting: after this time no other turn begins. The one that has begun by then is not cut, so others
    /// wait for this time and one turn. Zero is an [`InvalidArgument`](crate::ErrorKind::InvalidArgument) of every acquisition.
    pub const fn max_time(mut self, time: Duration) -> Self {
        self.max_time = time;
        self
    }

    /// How long the lock stays with the process when nobody there has it or wants it. It is given up at once when somebody else comes for it,
    /// or [asks the holder to release](crate::Mutex::ask_to_release).
    ///
    /// Meanwhile the queue is watched. Where the lock lingers for longer than half of what is left of [`max_time`](Cohort::max_time), the service is
    /// asked once whether somebody else is there, by a write; where it does not answer before that time has passed, the lock is given up.
    pub const fn linger(mut self, time: Duration) -> Self {
        self.linger = time;
        self
    }

    /// Why nothing can be locked like this.
    pub(super) fn invalid_reason(&self, limits: HoldLimits) -> Option<&'static str> {
        if self.max_turns == 0 {
            return Some("a cohort without a turn");
        }
        if self.max_time.is_zero() {
            return Some("a cohort without time");
        }
        if !limits.min.is_zero() {
            return Some("a minimum hold, which the next task of the cohort would not wait for");
        }
        match limits.max {
            Some(max) if max <= self.max_time => Some(
                "a maximum hold that is not longer than the cohort's time: a turn could begin when it ends",
            ),
            _ => None,
        }
    }
}

impl Default for Cohort {
    fn default() -> Self {
        Self::new()
    }
}
