//! The timeout of an acquisition, and the time that remains of it after each step.

use std::time::Duration;

use tokio::time::Instant;

/// How long to wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Not for anybody: granted at once or not at all.
    Try,
    /// This long in all.
    For(Duration),
    /// As long as it takes.
    Forever,
}

impl From<Duration> for Patience {
    /// No time at all is a try.
    fn from(time: Duration) -> Self {
        if time.is_zero() { Patience::Try } else { Patience::For(time) }
    }
}

/// How long the rest of an acquisition may wait.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    patience: Patience,
    deadline: Option<Instant>,
}

impl Budget {
    pub(crate) fn new(patience: Patience) -> Self {
        let deadline = match patience {
            Patience::For(time) => Instant::now().checked_add(time),
            Patience::Try | Patience::Forever => None,
        };
        Self { patience, deadline }
    }

    /// When the time is up, if ever.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// `None`: the time is up.
    pub(crate) fn rest(&self) -> Option<Patience> {
        let Some(deadline) = self.deadline else { return Some(self.patience) };
        let rest = deadline.saturating_duration_since(Instant::now());
        (!rest.is_zero()).then_some(Patience::For(rest))
    }
}
