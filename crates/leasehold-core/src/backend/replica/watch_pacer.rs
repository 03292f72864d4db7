//! A limit on the watches that a session opens at the same time for its holders.
//!
//! A session has a watch per held lock. After a reconnection, each watch costs a request to open it
//! and a read. If all were sent at once, a waiter's requests would queue behind them.
//!
//! # Implementation
//!
//! 1. A watch is *urgent* if a caller needs it to proceed. It opens immediately.
//! 2. Any other watch waits for a [`WatchTurn`], and keeps the turn until its read has ended. So
//!    at most [`MAX_TURNS`] such requests are ahead of a waiter, however many locks are held.
//! 3. A holder tolerates the delay. Its read shows all earlier changes, and its deadline and the
//!    session's reconciliation need no watch.
//! 4. Turns are given in order of arrival. A dropped wait gives up its place.
//! 5. The periodic loads of polling replicas keep a minimum distance, so their total rate does not
//!    grow with the number of paths. Only a waiter that expects its turn soon is exempt. Urgent
//!    loads never queue behind the loads for holders.
//! 6. Only a few periodic loads are in flight. Otherwise they would fill a link that is slower than
//!    their rate, until every request times out.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::sleep;

/// The number of watches that open at the same time, apart from urgent watches.
const MAX_TURNS: usize = 64;

/// The minimum time between a session's periodic loads for holders.
const HOLDER_POLL_DISTANCE: Duration = Duration::from_millis(10);

/// The minimum time between a session's urgent periodic loads.
const URGENT_POLL_DISTANCE: Duration = Duration::from_millis(1);

/// The number of periodic loads in flight for holders.
const MAX_HOLDER_POLLS: usize = 4;

/// The number of urgent periodic loads in flight.
const MAX_URGENT_POLLS: usize = 32;

/// A session's limit on watches that are being opened. Clones share the limit.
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

/// The limit on the periodic loads of one urgency.
#[derive(Debug)]
struct PollLimit {
    distance: Duration,
    /// Held by the next load while it keeps the distance.
    first: Mutex<()>,
    in_flight: Semaphore,
}

impl PollLimit {
    fn new(distance: Duration, max_in_flight: usize) -> Self {
        Self { distance, first: Mutex::new(()), in_flight: Semaphore::new(max_in_flight) }
    }
}

/// The permission to open a watch and to read its state. Drop it after the read.
#[derive(Debug)]
#[must_use]
pub struct WatchTurn<'a> {
    _permit: Option<SemaphorePermit<'a>>,
}

impl Default for WatchPacer {
    fn default() -> Self {
        let polls = Arc::new(PollLimits {
            for_holders: PollLimit::new(HOLDER_POLL_DISTANCE, MAX_HOLDER_POLLS),
            urgent: PollLimit::new(URGENT_POLL_DISTANCE, MAX_URGENT_POLLS),
        });
        Self { turns: Arc::new(Semaphore::new(MAX_TURNS)), polls }
    }
}

impl WatchPacer {
    /// Waits until few other watches are being opened, or until `urgent` completes.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the place in the order.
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
        sleep(limit.distance).await;
        WatchTurn { _permit: limit.in_flight.acquire().await.ok() }
    }
}
