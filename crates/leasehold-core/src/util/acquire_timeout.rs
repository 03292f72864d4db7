//! Acquisition timeouts, and tracking how much time is left after each step.

use std::time::Duration;

use tokio::time::Instant;

use crate::util::environment::deadline_after;

/// How long to wait for a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireTimeout {
    /// Don't wait: the lock is granted immediately or not at all.
    Immediate,
    /// A limit on the total wait.
    After(Duration),
    /// No limit.
    Never,
}

impl From<Duration> for AcquireTimeout {
    /// Converts a duration, where zero means a non-blocking attempt.
    fn from(time: Duration) -> Self {
        if time.is_zero() { AcquireTimeout::Immediate } else { AcquireTimeout::After(time) }
    }
}

/// The deadline shared by the steps of an acquisition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    timeout: AcquireTimeout,
    instant: Option<Instant>,
}

impl Deadline {
    pub(crate) fn new(timeout: AcquireTimeout) -> Self {
        let instant = match timeout {
            AcquireTimeout::After(time) => deadline_after(Instant::now(), time),
            AcquireTimeout::Immediate | AcquireTimeout::Never => None,
        };
        Self { timeout, instant }
    }

    /// Returns the deadline, if any.
    pub(crate) fn instant(&self) -> Option<Instant> {
        self.instant
    }

    /// Returns the timeout for the next acquisition. If no time is left, that acquisition fails
    /// without a request, and only reports a busy lock if it knows of a blocker.
    pub(crate) fn next_timeout(&self) -> AcquireTimeout {
        self.remaining().unwrap_or(AcquireTimeout::After(Duration::ZERO))
    }

    /// Returns the timeout for the next step, or `None` if the deadline has passed.
    pub(crate) fn remaining(&self) -> Option<AcquireTimeout> {
        let Some(instant) = self.instant else { return Some(self.timeout) };

        let remaining = instant.saturating_duration_since(Instant::now());
        if remaining.is_zero() { None } else { Some(AcquireTimeout::After(remaining)) }
    }
}
