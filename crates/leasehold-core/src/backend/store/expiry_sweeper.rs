//! A timer for removing expired sessions, on a service that does not remove them itself.
//!
//! # Implementation
//!
//! 1. Each session has a task that calls the backend's `sweep` at the next time a session could
//!    expire, and at least three times per TTL.
//! 2. Between sweeps, `due` only moves earlier. Whenever the backend loads a queue, it reports when
//!    a session in that queue could expire.
//! 3. A failed sweep is retried soon.
//! 4. The task is only dropped with its session or runtime and doesn't need any cleanup.

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::contract::backend_error::BackendError;
use crate::util::environment::{Backoff, deadline_after};
use crate::util::sync::Mutex;

/// Services count in milliseconds, and may round down.
const MARGIN: Duration = Duration::from_millis(5);

/// The minimum time between sweeps. A session about to expire may be found alive several times.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(10);

const FIRST_RETRY_DELAY: Duration = MIN_SWEEP_INTERVAL.saturating_mul(2);

/// A scheduler for a backend's sweeps, for services that do not report expired sessions.
#[derive(Debug)]
pub(super) struct ExpirySweeper {
    due: Mutex<Instant>,
    rescheduled: Notify,
}

impl Default for ExpirySweeper {
    fn default() -> Self {
        Self { due: Mutex::new(Instant::now()), rescheduled: Notify::new() }
    }
}

impl ExpirySweeper {
    /// Schedules a sweep for a session that may expire after `time`. `None` has no effect.
    pub(super) fn sweep_within(&self, time: Option<Duration>) {
        let Some(time) = time else { return };
        // For a distant expiry, the periodic sweep is enough.
        let Some(at) = deadline_after(Instant::now() + MARGIN, time) else { return };

        let mut due = self.due.lock();
        if at < *due {
            *due = at;
            self.rescheduled.notify_one();
        }
    }

    /// Calls `sweep` until the future is dropped. `sweep` removes expired sessions, and returns the
    /// time until the next possible expiry.
    ///
    /// # Cancel safety
    /// Dropping the future drops the running sweep.
    pub(super) async fn run<S>(&self, ttl: Duration, sweep: impl Fn() -> S)
    where
        S: Future<Output = Result<Option<Duration>, BackendError>>,
    {
        let period = (ttl / 3).max(MIN_SWEEP_INTERVAL);
        let new_backoff = || Backoff::new(FIRST_RETRY_DELAY, period.max(FIRST_RETRY_DELAY));
        let mut backoff = new_backoff();

        loop {
            self.wait_until_due(period).await;

            let delay = match sweep().await {
                Ok(next_expiry) => {
                    backoff = new_backoff();
                    match next_expiry {
                        Some(time) => time.clamp(MIN_SWEEP_INTERVAL, period),
                        None => period,
                    }
                }
                Err(_) => backoff.next_delay(),
            };
            self.sweep_within(Some(delay));
        }
    }

    /// Waits until a sweep is due, and schedules the next sweep a `period` later.
    async fn wait_until_due(&self, period: Duration) {
        loop {
            let rescheduled = self.rescheduled.notified();
            let at = {
                let mut due = self.due.lock();
                let now = Instant::now();
                if *due <= now {
                    *due = now + period;
                    return;
                }
                *due
            };

            tokio::select! {
                () = sleep_until(at) => {}
                () = rescheduled => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::timeout;

    use super::*;
    use crate::contract::backend_error::BackendErrorKind;

    /// Returns the times of the sweeps, in milliseconds from the start.
    async fn sweeps(next: impl Fn(u32) -> Result<Option<Duration>, BackendError>) -> Vec<u128> {
        let sweeper = ExpirySweeper::default();
        let start = Instant::now();
        let count = AtomicU32::new(0);
        let times = Mutex::new(Vec::new());

        let sweeping = sweeper.run(Duration::from_secs(3), || {
            times.lock().push(start.elapsed().as_millis());
            std::future::ready(next(count.fetch_add(1, Ordering::Relaxed)))
        });
        let _ = timeout(Duration::from_millis(2500), sweeping).await;
        times.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn sweeps_run_three_times_per_ttl_and_at_the_next_expiry() {
        assert_eq!(sweeps(|_| Ok(None)).await.len(), 3);

        let times = sweeps(|nth| Ok((nth == 0).then_some(Duration::from_millis(100)))).await;
        assert!((100..120).contains(&times[1]), "{times:?}");

        let refused = |_| Err(BackendError::new(BackendErrorKind::Unavailable, "down"));
        assert!(sweeps(refused).await.len() > 4, "a failed sweep is retried promptly");
    }
}
