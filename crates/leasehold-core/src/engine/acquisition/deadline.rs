//! The caller's timeout.
//!
//! # Implementation
//!
//! 1. The deadline counts from the call, and covers all attempts. If it counted from the start of
//!    the task, an overloaded driver would keep working for calls that are long overdue.
//! 2. **[`AcquireTimeout::Immediate`] has no time of its own**, and gets the request timeout. This
//!    deadline is *suspended* during the first requests, which the [window](crate::engine::window)
//!    and the backend bound. The deadline runs again after an error, before a wait for contenders
//!    or for their removal, and when the attempt ends.
//! 3. **A [pending expiry](super::dead_entries)** suspends the deadline too, and then postpones it
//!    by the time of the wait.

use std::time::Duration;

use tokio::time::Instant;

use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// The time at which the caller stops waiting.
#[derive(Clone, Copy)]
pub(super) enum CallerDeadline {
    Never,
    Running(Instant),
    /// The time may pass without stopping the caller.
    Suspended(Instant),
}

impl CallerDeadline {
    pub(super) fn new(since: Instant, timeout: AcquireTimeout, request_timeout: Duration) -> Self {
        match timeout {
            // A try waits for no contender, but must wait for the service's reply.
            AcquireTimeout::Immediate => Self::after(since, request_timeout),
            AcquireTimeout::After(timeout) => Self::after(since, timeout),
            AcquireTimeout::Never => Self::Never,
        }
    }

    fn after(start: Instant, time: Duration) -> Self {
        deadline_after(start, time).map_or(Self::Never, Self::Running)
    }

    pub(super) fn time(self) -> Option<Instant> {
        match self {
            Self::Never => None,
            Self::Running(time) | Self::Suspended(time) => Some(time),
        }
    }

    pub(super) fn suspend(&mut self) {
        if let Self::Running(time) = *self {
            *self = Self::Suspended(time);
        }
    }

    pub(super) fn resume(&mut self) {
        self.resume_later_by(Duration::ZERO);
    }

    pub(super) fn resume_later_by(&mut self, delay: Duration) {
        if let Self::Suspended(time) = *self {
            *self = Self::after(time, delay);
        }
    }

    /// Waits until a running deadline has passed. Never completes in the remaining states.
    pub(super) fn wait_passed(self) -> impl Future<Output = ()> {
        let running = match self {
            Self::Running(time) => Some(time),
            Self::Never | Self::Suspended(_) => None,
        };
        sleep_until_deadline(running)
    }
}
