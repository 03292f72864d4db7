//! The caller's timeout.
//!
//! # Implementation
//!
//! 1. **The deadline is measured from the start of the task** and covers all attempts. If it were
//!    measured from the call, an overloaded driver would reach each call just before its deadline
//!    and waste its time on requests that can't finish.
//! 2. **A call that is already overdue when its task starts gets no more time**, and fails without
//!    a request. This sheds the excess load and limits every other call to twice its timeout.
//! 3. **[`AcquireTimeout::Immediate`] has no duration of its own**, so it uses the request timeout.
//!    That deadline is *suspended* during the first requests, which are bounded by the
//!    [limiter](crate::engine::limiter) and the backend. It resumes after an error, before waiting
//!    for contenders or their removal, while the call is [deferred](crate::engine::overload), and
//!    when the attempt ends.
//! 4. **A [pending expiry](super::dead_entries)** also suspends the deadline, and then extends it
//!    by the time spent waiting.

use std::time::Duration;

use tokio::time::Instant;

use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// The time at which the caller stops waiting.
#[derive(Clone, Copy)]
pub(super) enum CallerDeadline {
    Never,
    Running(Instant),
    /// The deadline is not currently enforced.
    Suspended(Instant),
}

impl CallerDeadline {
    /// Returns the deadline for a call whose task runs for the first time at `started_at`.
    pub(super) fn new(
        called_at: Instant,
        started_at: Instant,
        timeout: AcquireTimeout,
        request_timeout: Duration,
    ) -> Self {
        match timeout {
            // A non-blocking attempt doesn't wait for contenders, but still needs the service's
            // reply.
            AcquireTimeout::Immediate => Self::after(started_at, request_timeout),
            AcquireTimeout::After(timeout) => {
                let is_overdue = started_at.duration_since(called_at) >= timeout;
                let start = if is_overdue { called_at } else { started_at };
                Self::after(start, timeout)
            }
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

    /// Returns `true` if a running deadline has passed. On a busy runtime, this can happen well
    /// before [`wait_passed`](Self::wait_passed) completes.
    pub(super) fn has_passed(self) -> bool {
        matches!(self, Self::Running(time) if time <= Instant::now())
    }

    /// Waits until a running deadline has passed. Never completes in any other state.
    pub(super) fn wait_passed(self) -> impl Future<Output = ()> {
        let running = match self {
            Self::Running(time) => Some(time),
            Self::Never | Self::Suspended(_) => None,
        };
        sleep_until_deadline(running)
    }
}
