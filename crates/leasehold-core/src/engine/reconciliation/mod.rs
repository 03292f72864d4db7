//! The task that compares a session's expected state with the actual state of the service.
//!
//! A session can survive a failover, a restore or a watch that has gone silent, and in those cases
//! the service doesn't send events for what changed. We therefore rely on notifications only for
//! speed, and on this comparison for correctness. As long as the session is alive and the service
//! responds, the following happen within one TTL:
//!
//! 1. A holder is notified if its entry is gone.
//! 2. *Orphans*, which are entries in this session that no attempt owns, are removed.
//! 3. A waiter is woken if its entry, queue or register differs from the state that it last saw.
//!
//! # Implementation
//!
//! 1. Each session has one task, which starts a *round* three times per TTL, soon after a failed
//!    round, and after each reconnection. It therefore takes at most two thirds of the TTL to
//!    remove an orphan and grant the lock to the waiter behind it.
//! 2. A round copies the [`ExpectedState`] before sending its requests, so every reply is newer
//!    than the copy it is compared with. If the copy is empty, it sends nothing.
//! 3. **A round never ends a hold or grants a lock.** When it finds a difference, it reloads the
//!    backend's cache and wakes the waiter, which then reads the state for itself as it would after
//!    any wake-up. A stale or late reply only costs an extra read.
//! 4. **A round only removes orphans.** An attempt is owned from before its first request until its
//!    task has finished with the entry, and attempt ids are never reused. An attempt that isn't
//!    owned *after* the reply will therefore never be owned. A shutdown leaves entries to expire
//!    with the session: it sets `abandon` first, and a round checks `abandon` last.
//! 5. **The cost doesn't grow with the number of locks held.** One listing shows which of the
//!    session's entries exist. Each round also reads one held entry, in rotation, to pick up
//!    release requests. See [`Planner::plan`] for the other entries. They are read in batches,
//!    together with the small registers.
//! 6. The same version may refer to a different state after a restore, so a round compares
//!    contents. For a large register it only compares a fingerprint, and relies on that only if the
//!    session hasn't reconnected since the waiter's read. Every round wakes those waiting on a
//!    whole queue, who make the comparison themselves. Registers come first, since a double barrier
//!    waits on both and only rereads its register if that is what woke it. All observers of a path
//!    share a single waiter.
//! 7. A request can hang on a dead connection for longer than the TTL, so a second round may start
//!    while the first is still running. By steps 3 and 4, rounds don't interfere with each other.
//! 8. The task exits when the session ends or the coordinator shuts down. At most, a dropped round
//!    leaves an orphan's withdrawal in flight.

mod auth_failures;
mod comparison;
mod expected_state;
mod plan;
mod round_schedule;
mod session;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

pub(crate) use self::expected_state::{Awaited, ExpectedState, Ownership, SeenEntry, SeenRegister};
use self::plan::Planner;
pub(crate) use self::round_schedule::period;
use self::round_schedule::{RoundKind, RoundSchedule};
pub(crate) use self::session::{ReconciledQueue, ReconciledSession};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::loss::LossReason;
use crate::contract::queue::EnqueueStatus;
use crate::contract::session::{OwnEntry, Session};
use crate::engine::Engine;
use crate::engine::batch::{self, is_retryable};
use crate::observability::Origin;
use crate::util::sync::Mutex;

/// The number of paths that a round checks, reloads or cleans up at the same time.
const MAX_CONCURRENT_PATHS: usize = 32;

const MAX_CONCURRENT_ROUNDS: usize = 2;

/// The task's state.
pub(crate) struct Reconciler {
    /// The backend's own session, which doesn't record any expected state.
    session: Arc<dyn Session>,
    expected: Arc<ExpectedState>,
    request_timeout: Duration,
    abandon: CancellationToken,
    origin: Origin,
    planner: Mutex<Planner>,
    /// The number of reads per batch, which depends on the replies in the last round.
    batch_size: AtomicUsize,
}

impl Reconciler {
    pub(crate) fn new(engine: &Engine, session: Arc<dyn Session>, expected: Arc<ExpectedState>) -> Self {
        Self {
            session,
            expected,
            request_timeout: engine.request_timeout,
            abandon: engine.abandon.clone(),
            origin: engine.origin(),
            planner: Mutex::default(),
            batch_size: AtomicUsize::new(batch::FIRST_SIZE),
        }
    }

    /// Runs until the session is lost or a shutdown abandons it.
    pub(crate) async fn run(self) {
        let liveness = self.session.liveness();
        let mut schedule = RoundSchedule::new(period(self.session.ttl()));
        let mut rounds = FuturesUnordered::new();

        loop {
            tokio::select! {
                biased;
                () = self.abandon.cancelled() => return,
                _ = liveness.wait_loss_noticed() => return,
                Some(outcome) = rounds.next() => match outcome {
                    Err::<(), BackendError>(error) if error.kind() == BackendErrorKind::SessionLost => {
                        liveness.end(LossReason::SessionEnded);
                    }
                    Err(error) if error.is_transient() => schedule.record_failure(),
                    // Waiters find out about permanent errors from their own requests.
                    Ok(()) | Err(_) => {}
                },
                () = liveness.wait_reconnected() => schedule.record_reconnection(),
                () = sleep_until(schedule.due()), if rounds.len() < MAX_CONCURRENT_ROUNDS => {
                    let kind = schedule.start_round();
                    if kind == RoundKind::AfterReconnection {
                        self.expected.record_reconnection();
                    }
                    rounds.push(self.run_round());
                }
            }
        }
    }

    async fn run_round(&self) -> Result<(), BackendError> {
        let expected = self.expected.snapshot();
        let listed = if expected.has_enqueued { self.session.own_entries().await } else { Ok(Vec::new()) };
        let listed = match listed {
            Ok(listed) => Some(listed),
            Err(error) if is_retryable(&error) => return Err(error),
            // The service rejected the listing, so read each awaited entry individually.
            Err(_) => None,
        };

        let plans = self.planner.lock().plan(&expected, listed.as_deref());

        // An attempt that was owned before the listing has probably been withdrawn since.
        let unowned = listed.iter().flatten().filter(|entry| !expected.owned.contains_key(&entry.attempt));
        let removals: Vec<_> = unowned.map(|entry| self.remove_if_orphan(entry)).collect();

        let (compared, removed) = tokio::join!(self.compare(&expected, plans), run_all(removals));
        compared.and(removed)
    }

    async fn remove_if_orphan(&self, entry: &OwnEntry) -> Result<(), BackendError> {
        if !self.expected.is_orphan(entry.attempt) || self.abandon.is_cancelled() {
            return Ok(());
        }

        // If a late enqueue creates the entry again, the next round finds it.
        self.session.queue(&entry.queue).withdraw(entry.attempt, EnqueueStatus::Confirmed).await.map(drop)
    }
}

/// Runs all steps, even if some fail. Only returns an error that calls for an early round, or ends
/// the session.
async fn run_all(steps: Vec<impl Future<Output = Result<(), BackendError>>>) -> Result<(), BackendError> {
    let mut steps = stream::iter(steps).buffer_unordered(MAX_CONCURRENT_PATHS);
    let mut outcome = Ok(());
    while let Some(step) = steps.next().await {
        if let Err(error) = step
            && is_retryable(&error)
        {
            outcome = Err(error);
        }
    }
    outcome
}
