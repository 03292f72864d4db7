//! Backoff between failed connection attempts.
//!
//! # Implementation
//!
//! 1. Callers take turns using a [`ConnectBackoff`], while holding the connection's lock.
//! 2. If an attempt that started after a caller arrived fails, that caller shares its error. This
//!    keeps the number of attempts from growing with the number of callers.
//! 3. A cancelled attempt records nothing, and the next caller waits for the rest of the delay.

use std::time::Duration;

use leasehold_core::backend::{BackendError, Backoff};
use tokio::time::{Instant, sleep_until};

/// The delays stay short, because renewals wait for them too.
const MAX_DELAY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct ConnectBackoff(Option<Failure>);

struct Failure {
    error: BackendError,
    begun_at: Instant,
    retry_at: Instant,
    backoff: Backoff,
}

impl ConnectBackoff {
    /// Runs `connect` after the current delay, unless an attempt since `asked_at` has failed.
    pub(super) async fn run<T>(
        &mut self,
        asked_at: Instant,
        connect: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        match &self.0 {
            Some(failure) if failure.begun_at > asked_at => return Err(failure.error.duplicate()),
            Some(failure) => sleep_until(failure.retry_at).await,
            None => {}
        }

        let begun_at = Instant::now();
        let result = connect.await;

        let earlier = self.0.take();
        if let Err(error) = &result {
            let mut backoff = match earlier {
                Some(earlier) => earlier.backoff,
                None => Backoff::new(MAX_DELAY / 16, MAX_DELAY),
            };
            let retry_at = Instant::now() + backoff.next_delay();
            self.0 = Some(Failure { error: error.duplicate(), begun_at, retry_at, backoff });
        }
        result
    }
}
