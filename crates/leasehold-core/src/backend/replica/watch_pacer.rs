//! Limits how many watches a session opens concurrently for its holders.
//!
//! A session has one watch per held lock. After a reconnection, each of them takes one request to
//! reopen and another to read the state. If these were all sent at once, a waiter's requests would
//! be stuck behind them.
//!
//! # Implementation
//!
//! 1. A watch is *urgent* if a caller needs it to proceed. It opens immediately.
//! 2. Any other watch waits for a [`WatchTurn`] and keeps it until its read has finished. However
//!    many locks are held, at most [`MAX_TURNS`] such requests are ahead of a waiter.
//! 3. Holders can tolerate the delay, because their read shows all earlier changes and neither the
//!    deadline nor reconciliation depends on a watch.
//! 4. Turns are handed out in FIFO order. A cancelled caller loses its place.
//! 5. Periodic loads by polling replicas are spaced a minimum interval apart, so their total rate
//!    does not grow with the number of paths. Only a waiter that expects its turn soon is exempt.
//!    Urgent loads never queue behind loads for holders.
//! 6. Only a few periodic loads are in flight at a time. Otherwise they would pile up on a link
//!    that can't keep up with them, until every request timed out.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::sleep;

/// The maximum number of non-urgent watches being opened at a time.
const MAX_TURNS: usize = 64;

/// The minimum time between a session's periodic loads for holders.
const HOLDER_POLL_SPACING: Duration = Duration::from_millis(10);

/// The minimum time between a session's urgent periodic loads.
const URGENT_POLL_SPACING: Duration = Duration::from_millis(1);

/// The number of periodic loads in flight for holders.
const MAX_HOLDER_POLLS: usize = 4;

/// The number of urgent periodic loads in flight.
const MAX_URGENT_POLLS: usize = 32;

/// Limits how many watches a session opens concurrently. Clones share the same limit.
#[derive(Debug, Clone)]
pub struct WatchPacer {
    turns: Arc<Semaphore>,
    polls: Arc<PollLimits>,
}

#[derive(Debug)]
struct PollLimits {
    for_holders: PollLimit,
    urgent: PollLimit,
}

/// The limit on periodic loads at one level of urgency.
#[derive(Debug)]
struct PollLimit {
    spacing: Duration,
    /// Held by the next load while it waits for the minimum interval to pass.
    first: Mutex<()>,
    in_flight: Semaphore,
}

impl PollLimit {
    fn new(spacing: Duration, max_in_flight: usize) -> Self {
        Self { spacing, first: Mutex::new(()), in_flight: Semaphore::new(max_in_flight) }
    }
}

/// A permit to open a watch and read its initial state. Drop it once the read has finished.
#[derive(Debug)]
#[must_use]
pub struct WatchTurn<'a> {
    _permit: Option<SemaphorePermit<'a>>,
}

impl Default for WatchPacer {
    fn default() -> Self {
        let polls = Arc::new(PollLimits {
            for_holders: PollLimit::new(HOLDER_POLL_SPACING, MAX_HOLDER_POLLS),
            urgent: PollLimit::new(URGENT_POLL_SPACING, MAX_URGENT_POLLS),
        });
        Self { turns: Arc::new(Semaphore::new(MAX_TURNS)), polls }
    }
}

impl WatchPacer {
    /// Waits until there is capacity to open another watch, or until `urgent` completes.
    ///
    /// # Cancel safety
    /// If you drop the future, you lose your place in line.
    pub async fn turn(&self, urgent: impl Future<Output = ()>) -> WatchTurn<'_> {
        tokio::select! {
            biased;
            () = urgent => WatchTurn { _permit: None },
            // The semaphore is never closed.
            permit = self.turns.acquire() => WatchTurn { _permit: permit.ok() },
        }
    }

    /// Waits until a periodic load may start.
    pub(super) async fn wait_for_poll(&self, is_urgent: bool) -> WatchTurn<'_> {
        let limit = if is_urgent { &self.polls.urgent } else { &self.polls.for_holders };

        let _first = limit.first.lock().await;
        sleep(limit.spacing).await;
        WatchTurn { _permit: limit.in_flight.acquire().await.ok() }
    }
}
