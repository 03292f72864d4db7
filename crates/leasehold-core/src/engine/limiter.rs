//! Backpressure for requests: a limit on how many a session has in flight.
//!
//! Without a limit, a burst of requests would queue up in the network and in the service. That time
//! counts towards the request timeout, and every retry would join the same backlog, so we make
//! excess requests wait here instead.
//!
//! # Implementation
//!
//! 1. A request needs a [`Slot`] in its [`Lane`]. Each lane has `size` slots, so a burst in one
//!    lane doesn't starve the others. Renewals, reconciliation and waiting for changes don't need a
//!    slot.
//! 2. The waiters in a lane queue on a fair lock, and only the first one waits for a slot. They all
//!    run on the driver. Dropping a waiter leaves nothing behind, and dropping a slot wakes the
//!    first waiter.
//! 3. Each fast reply adds a slot, which under load doubles the limit per round trip. A slow reply
//!    removes a slot, but not below [`INITIAL_SIZE`], because the service may be slow without any
//!    backlog.
//! 4. A timeout halves the limit, but only once for any group of requests that were in flight
//!    together.
//! 5. An idle limiter returns to its initial size, because the service may be slower by now.
//! 6. A waiter fails once its lane has gone a whole request timeout without a reply. A backlog
//!    therefore only delays a call, whereas an outage makes it fail after at most two timeouts.
//! 7. [Load shedding](super::overload) depends on these rules. A request that queues here counts as
//!    a sign of overload, and [`Limiter::can_grow`] helps decide whether its reply is late. Run the
//!    engine's `shedding` tests with `LEASEHOLD_NIGHTLY=1` after changing them.

use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::util::sync::Mutex;

const MIN_SIZE: usize = 4;
const INITIAL_SIZE: usize = 32;

/// A limiter is considered idle once no lane has been half full for this long.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// The purpose of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Starts new work: an enqueue, a listing or a register operation.
    New,
    /// Continues an acquisition, a hold or a wait.
    Upkeep,
    /// Reads one of the session's own entries, which is how a holder learns that it was removed.
    OwnEntry,
    /// Withdraws an entry.
    Release,
}

const LANES: usize = 4;

pub(crate) struct ConcurrencyLimiter {
    request_timeout: Duration,
    /// A limiter that is above its initial size only grows while the latency is below this.
    fast_latency: Duration,
    initial_size: usize,
    max_size: usize,
    state: Mutex<State>,
    waiters: [LaneWaiters; LANES],
}

#[derive(Default)]
struct LaneWaiters {
    first: tokio::sync::Mutex<()>,
    slot_freed: Notify,
}

struct State {
    size: usize,
    in_flight: [usize; LANES],
    /// When each lane last received a reply.
    progress_at: [Instant; LANES],
    busy_at: Instant,
    halved_at: Option<Instant>,
}

impl State {
    fn is_busy(&self) -> bool {
        self.in_flight.iter().any(|in_flight| in_flight * 2 >= self.size)
    }
}

impl ConcurrencyLimiter {
    pub(crate) fn new(request_timeout: Duration, ttl: Duration, max_size: usize) -> Self {
        let now = Instant::now();
        let max_size = max_size.max(1);
        let size = INITIAL_SIZE.min(max_size);

        Self {
            request_timeout,
            // Leave room for the latency to double once more. A renewal may share the connection
            // and should still get its reply within a sixth of the TTL.
            fast_latency: (request_timeout / 8).min(ttl / 24),
            initial_size: size,
            max_size,
            state: Mutex::new(State {
                size,
                in_flight: [0; LANES],
                progress_at: [now; LANES],
                busy_at: now,
                halved_at: None,
            }),
            waiters: Default::default(),
        }
    }

    /// Waits for a slot, and runs `request` in it.
    pub(crate) async fn run<T>(
        &self,
        lane: Lane,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        self.admit(lane).await?.run(request).await
    }

    /// Waits for a slot. Fails with `Unavailable` during an outage.
    pub(crate) async fn admit(&self, lane: Lane) -> Result<Slot<'_>, BackendError> {
        match self.try_admit(lane) {
            Some(slot) => Ok(slot),
            // Boxed, because the future would enlarge every request.
            None => Box::pin(self.wait_for_slot(lane)).await,
        }
    }

    /// Returns a free slot, unless other requests are waiting.
    pub(crate) fn try_admit(&self, lane: Lane) -> Option<Slot<'_>> {
        let _first = self.waiters[lane as usize].first.try_lock().ok()?;
        self.take_slot(lane)
    }

    /// Returns `true` if replies with this latency add slots, so that waiters will soon get
    /// through.
    ///
    /// This helps decide whether a reply counts as late for [load shedding](super::overload).
    pub(crate) fn can_grow(&self, latency: Duration) -> bool {
        latency < self.fast_latency && self.state.lock().size < self.max_size
    }

    async fn wait_for_slot(&self, lane: Lane) -> Result<Slot<'_>, BackendError> {
        let since = Instant::now();
        let waiters = &self.waiters[lane as usize];
        let _first = waiters.first.lock().await;

        loop {
            let progress_at = self.state.lock().progress_at[lane as usize];
            let deadline = since.max(progress_at) + self.request_timeout;
            if Instant::now() >= deadline {
                let message =
                    format!("the service did not answer earlier requests within {:?}", self.request_timeout);
                return Err(BackendError::new(BackendErrorKind::Unavailable, message));
            }

            if let Some(slot) = self.take_slot(lane) {
                return Ok(slot);
            }
            let _ = timeout_at(deadline, waiters.slot_freed.notified()).await;
        }
    }

    fn take_slot(&self, lane: Lane) -> Option<Slot<'_>> {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.size != self.initial_size && !state.is_busy() && now - state.busy_at >= IDLE_TIME {
            state.size = self.initial_size;
        }

        if state.in_flight[lane as usize] >= state.size {
            return None;
        }

        state.in_flight[lane as usize] += 1;
        Some(Slot { limiter: self, lane, since: now, is_sample: true, outcome: Outcome::Abandoned })
    }
}

/// A permit to have one request in flight.
pub(crate) struct Slot<'a> {
    limiter: &'a ConcurrencyLimiter,
    lane: Lane,
    since: Instant,
    is_sample: bool,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Answered,
    /// The service has replied with a permanent error.
    Refused,
    Failed,
    Abandoned,
}

impl Slot<'_> {
    pub(crate) fn taken_at(&self) -> Instant {
        self.since
    }

    /// Marks the request as possibly served from a cache, in which case a fast reply says nothing
    /// about the service.
    pub(crate) fn maybe_cached(mut self) -> Self {
        self.is_sample = false;
        self
    }

    pub(crate) async fn run<T>(
        mut self,
        request: impl Future<Output = Result<T, BackendError>>,
    ) -> Result<T, BackendError> {
        let reply = request.await;
        self.outcome = match &reply {
            Ok(_) => Outcome::Answered,
            Err(error) if error.is_transient() => Outcome::Failed,
            Err(_) => Outcome::Refused,
        };
        reply
    }

    /// Adapts the limiter's size to the outcome and latency of this request; see clauses 3 and 4.
    fn adjust_limit(&self, state: &mut State, was_busy: bool, now: Instant) {
        let limiter = self.limiter;
        let size = state.size;
        let latency = now - self.since;

        match self.outcome {
            Outcome::Failed => {
                let has_timed_out = latency >= limiter.request_timeout / 2;
                let began_after_halving = state.halved_at.is_none_or(|halved_at| halved_at <= self.since);
                if has_timed_out && began_after_halving {
                    state.size = (size / 2).max(MIN_SIZE).min(limiter.initial_size);
                    state.halved_at = Some(now);
                }
            }
            Outcome::Answered if latency > limiter.fast_latency * 2 && size > limiter.initial_size => {
                state.size -= 1
            }
            Outcome::Answered if self.is_sample => {
                let is_fast = if size < limiter.initial_size {
                    latency < limiter.request_timeout / 4
                } else {
                    was_busy && latency < limiter.fast_latency
                };
                state.size = limiter.max_size.min(size + usize::from(is_fast));
            }
            Outcome::Answered | Outcome::Refused | Outcome::Abandoned => {}
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let limiter = self.limiter;
        let lane = self.lane as usize;
        let now = Instant::now();

        let mut state = limiter.state.lock();
        let was_busy = state.is_busy();
        if was_busy {
            state.busy_at = now;
        }
        self.adjust_limit(&mut state, was_busy, now);

        if matches!(self.outcome, Outcome::Answered | Outcome::Refused) {
            state.progress_at[lane] = now;
        }
        state.in_flight[lane] -= 1;
        drop(state);

        limiter.waiters[lane].slot_freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::{FutureExt, join_all};
    use tokio::time::{sleep, sleep_until, timeout};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn limiter() -> ConcurrencyLimiter {
        ConcurrencyLimiter::new(TIMEOUT, TIMEOUT * 3, 1024)
    }

    /// Sends requests to a service that handles them one at a time, taking `cost` for each and
    /// replying `latency` later. It serves abandoned requests too. Returns the total number of
    /// requests and the peak number in flight.
    async fn burst(
        limiter: &ConcurrencyLimiter,
        count: usize,
        cost: Duration,
        latency: Duration,
    ) -> (usize, usize) {
        let free_at = Cell::new(Instant::now());
        let sent = Cell::new(0);
        let most = Cell::new(0);

        let request = async || {
            sent.set(sent.get() + 1);
            most.set(most.get().max(limiter.state.lock().in_flight[0]));
            free_at.set(free_at.get().max(Instant::now()) + cost);
            let reply = timeout(TIMEOUT, sleep_until(free_at.get() + latency)).await;
            reply.map_err(|_| BackendError::new(BackendErrorKind::Indeterminate, "no reply"))
        };

        let until_answered = |_| async { while limiter.run(Lane::New, request()).await.is_err() {} };
        timeout(TIMEOUT * 1000, join_all((0..count).map(until_answered))).await.expect("the burst ends");
        (sent.get(), most.get())
    }

    #[tokio::test(start_paused = true)]
    async fn bursts_cause_few_retries_on_fast_and_slow_services() {
        let limiter = limiter();
        for millis in [1, 10, 100, 1, 300, 1000] {
            let (sent, _) = burst(&limiter, 600, Duration::from_millis(millis), Duration::ZERO).await;
            assert!(sent <= if millis <= 100 { 600 } else { 900 }, "{sent} requests of {millis} ms");
            sleep(IDLE_TIME).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn latency_without_a_backlog_does_not_lower_the_limit() {
        for (millis, expected) in [(200, 1024), (3_000, INITIAL_SIZE)] {
            let (_, most) = burst(&limiter(), 10_000, Duration::ZERO, Duration::from_millis(millis)).await;
            assert_eq!(most, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn outage_fails_waiters_promptly_and_the_limit_recovers() {
        let limiter = limiter();
        let begun = Instant::now();
        let silence = async || {
            sleep(TIMEOUT).await;
            Err::<(), _>(BackendError::new(BackendErrorKind::Indeterminate, "no reply"))
        };

        assert!(
            join_all((0..1_000).map(|_| limiter.run(Lane::New, silence()))).await.iter().all(Result::is_err)
        );
        assert!(begun.elapsed() <= TIMEOUT * 2 && limiter.state.lock().size < INITIAL_SIZE);
        assert_eq!(burst(&limiter, 10_000, Duration::ZERO, Duration::from_millis(1)).await.1, 1024);
    }

    #[tokio::test(start_paused = true)]
    async fn fast_failures_do_not_count_as_progress() {
        let limiter = limiter();
        let begun = Instant::now();
        let refusal = async || {
            sleep(Duration::from_millis(100)).await;
            Err::<(), _>(BackendError::new(BackendErrorKind::Unavailable, "connection refused"))
        };

        join_all((0..10_000).map(|_| limiter.run(Lane::New, refusal()))).await;
        assert!(begun.elapsed() <= TIMEOUT * 2, "{:?}", begun.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn lanes_are_independent_and_dropped_waiters_do_not_leak_slots() {
        let limiter = limiter();
        let mut slots: Vec<_> = std::iter::from_fn(|| limiter.try_admit(Lane::New)).collect();
        assert!(limiter.admit(Lane::New).now_or_never().is_none());
        assert!(limiter.try_admit(Lane::Release).is_some() && limiter.try_admit(Lane::Upkeep).is_some());

        let mut waiter = Box::pin(limiter.admit(Lane::New));
        assert!((&mut waiter).now_or_never().is_none());
        slots.pop();
        assert!(limiter.try_admit(Lane::New).is_none(), "a waiter comes first");

        drop(waiter);
        assert!(limiter.try_admit(Lane::New).is_some());
    }
}
