//! The retry policy for endless loops: leaders, partitions, schedules, members and watchers.
//!
//! # Implementation
//!
//! 1. Each loop owns a [`Stall`] and passes every failed request to it.
//! 2. If a coordinator has ever had a session, it was configured correctly. A later refusal is
//!    therefore something that an operator can fix, so the loop backs off and tries again.
//! 3. Refusals are reported immediately, and transient errors after [`REPORT_DELAY`]. We log a
//!    warning and count the loop in the status until it succeeds or is dropped.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::contract::backend_error::BackendErrorKind;
use crate::engine::Engine;
use crate::error::{Error, ErrorKind};
use crate::observability;
use crate::util::environment::Backoff;

const REPORT_DELAY: Duration = Duration::from_secs(1);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// A loop's current series of failures.
pub(crate) struct Stall {
    engine: Arc<Engine>,
    backoff: Backoff,
    since: Option<Instant>,
    is_reported: bool,
}

impl Stall {
    pub(crate) fn new(engine: &Arc<Engine>) -> Self {
        let max_delay = (engine.options.ttl / 3).clamp(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        let backoff = Backoff::with_random_source(FIRST_RETRY_DELAY, max_delay, engine.random_source.clone());
        Self { engine: engine.clone(), backoff, since: None, is_reported: false }
    }

    /// Records a failure and returns the delay before the next attempt.
    ///
    /// # Errors
    /// Returns `error` if the loop must exit.
    pub(crate) fn retry_delay(&mut self, error: Error) -> Result<Duration, Error> {
        use ErrorKind::{Corrupt, InvalidConfig, PermissionDenied, Unauthenticated, Unavailable, Untrusted};

        let can_be_undone = match error.kind() {
            Unauthenticated | PermissionDenied | Untrusted | InvalidConfig | Unavailable => true,
            // This requires every write made by a loop to be safe to repeat.
            ErrorKind::Indeterminate => true,
            // This covers etcd's `CORRUPT` alarm, but not a value that the application can't
            // decode.
            Corrupt => error.backend_kind().is_some(),
            ErrorKind::TooLarge => error.backend_kind() == Some(BackendErrorKind::SessionFull),
            _ => false,
        };

        let had_session = self.engine.status.borrow().ttl.is_some();
        if !(can_be_undone && had_session) {
            return Err(error);
        }

        self.record(&error);
        Ok(self.next_delay())
    }

    /// Returns the delay before the next attempt.
    pub(crate) fn next_delay(&mut self) -> Duration {
        self.backoff.next_delay()
    }

    /// Records a failure that the caller will retry regardless.
    pub(crate) fn record(&mut self, error: &Error) {
        let is_transient = error.is_retryable() || error.kind() == ErrorKind::Indeterminate;
        let since = self.since.get_or_insert_with(Instant::now);
        if since.elapsed() < REPORT_DELAY && is_transient {
            return;
        }

        let is_new = !self.is_reported;
        self.is_reported = true;

        self.engine.update_status(|status| {
            status.stalled_loops += usize::from(is_new);
            status.last_error = Some(error.to_string());
        });
        if is_new {
            observability::loop_stalled(self.engine.origin(), error);
        }
    }

    /// Records a success. The backoff isn't reset, because the loop's next request may fail again.
    pub(crate) fn end(&mut self) {
        self.since = None;
        if self.is_reported {
            self.is_reported = false;
            self.engine.update_status(|status| status.stalled_loops -= 1);
        }
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.end();
    }
}
