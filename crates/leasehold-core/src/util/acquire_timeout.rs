//! The timeout of an acquisition, and the time that remains of it after each step.

use std::time::Duration;

use tokio::time::Instant;

/// How long to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcquireTimeout {
    /// Not for anybody: granted at once or not at all.
    Immediate,
    /// This long in all.
    After(Duration),
    /// As long as it takes.
    Never,
}

impl From<Duration> for AcquireTimeout {
    /// No time at all is a try.
    fn from(time: Duration) -> Self {
        if time.is_zero() { AcquireTimeout::Immediate } else { AcquireTimeout::After(time) }
    }
}

/// How long the rest of an acquisition may wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    timeout: AcquireTimeout,
    instant: Option<Instant>,
}

impl Deadline {
    pub(crate) fn new(timeout: AcquireTimeout) -> Self {
        let instant = match timeout {
            AcquireTimeout::After(time) => Instant::now().checked_add(time),
            AcquireTimeout::Immediate | AcquireTimeout::Never => None,
        };
        Self { timeout, instant }
    }

    /// When the time is up, if ever.
    pub(crate) fn instant(&self) -> Option<Instant> {
        self.instant
    }

    /// `None`: the time is up.
    pub(crate) fn remaining(&self) -> Option<AcquireTimeout> {
        let Some(instant) = self.instant else { return Some(self.timeout) };
        let remaining = instant.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then_some(AcquireTimeout::After(remaining))
    }
}
