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
//!    release requests. See [`Reconciler::plan`] for the other reads.
//! 6. Every round wakes those waiting on a whole queue or a register. Only they can make the
//!    comparison, because the same version may refer to a different state after a restore.
//!    Registers come first, since a double barrier waits on both and only rereads its register if
//!    that is what woke it. All observers of a path share a single waiter.
//! 7. A request can hang on a dead connection for longer than the TTL, so a second round may start
//!    while the first is still running. By steps 3 and 4, rounds don't interfere with each other.
//! 8. The task exits when the session ends or the coordinator shuts down. At most, a dropped round
//!    leaves an orphan's withdrawal in flight.

mod auth_failures;
mod expected_state;
mod round_schedule;
mod session;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::time::{sleep_until, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use self::expected_state::{Awaited, ExpectedState, Ownership};
use self::expected_state::{ExpectedSnapshot, SeenEntry, Wait};
use self::round_schedule::{RoundKind, RoundSchedule};
pub(crate) use self::session::ReconciledSession;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::contract::queue::{EnqueueStatus, Entry, Queue};
use crate::contract::session::{OwnEntry, Session};
use crate::engine::Engine;
use crate::observability::{self, Origin};
use crate::util::sync::Mutex;

/// If more entries than this need to be read from a queue, we list the whole queue instead.
const MAX_SINGLE_READS: usize = 4;

/// The number of paths that a round compares at the same time.
const MAX_CONCURRENT_PATHS: usize = 32;

const MAX_CONCURRENT_ROUNDS: usize = 2;

/// Returns the time between two rounds.
pub(crate) fn period(ttl: Duration) -> Duration {
    // The upper limit keeps the arithmetic on instants from overflowing.
    (ttl / 3).min(Duration::from_secs(3_600))
}

/// The task's state.
pub(crate) struct Reconciler {
    /// The backend's own session, which doesn't record any expected state.
    session: Arc<dyn Session>,
    expected: Arc<ExpectedState>,
    request_timeout: Duration,
    abandon: CancellationToken,
    origin: Origin,
    /// The held entry that the rotation read last.
    last_read_hold: Mutex<Option<AttemptId>>,
}

/// The work of a round for one queue.
#[derive(Default)]
struct QueuePlan<'a> {
    /// The waiters to wake without a read.
    outdated: Vec<&'a Wait>,
    /// The waiters whose entry is known to have changed.
    changed: Vec<&'a Wait>,
    /// The waiters to wake if their entry differs.
    to_compare: Vec<(&'a Wait, &'a SeenEntry)>,
}

impl Reconciler {
    pub(crate) fn new(engine: &Engine, session: Arc<dyn Session>, expected: Arc<ExpectedState>) -> Self {
        Self {
            session,
            expected,
            request_timeout: engine.request_timeout,
            abandon: engine.abandon.clone(),
            origin: engine.origin(),
            last_read_hold: Mutex::default(),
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
                        self.expected.reconnections.send_replace(());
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
            Err(error) if is_actionable(&error) => return Err(error),
            // The service rejected the listing, so read each awaited entry individually.
            Err(_) => None,
        };

        let mut registers = BTreeMap::<_, Vec<_>>::new();
        for wait in expected.waits.iter().filter(|wait| matches!(wait.awaited, Awaited::Register)) {
            registers.entry(&*wait.path).or_default().push(wait);
        }
        // Collected first: the compiler cannot prove that a stream over closures is `Send`.
        let registers: Vec<_> =
            registers.into_iter().map(|(path, waits)| self.reload_register(path, waits)).collect();

        let plans = self.plan(&expected, listed.as_deref());
        let queues: Vec<_> = plans.into_iter().map(|(path, plan)| self.compare_queue(path, plan)).collect();
        let waits = async {
            let reloaded = run_all(registers).await;
            let compared = run_all(queues).await;
            reloaded.and(compared)
        };

        // An attempt that was owned before the listing has probably been withdrawn since.
        let unowned = listed.iter().flatten().filter(|entry| !expected.owned.contains_key(&entry.attempt));
        let removals: Vec<_> = unowned.map(|entry| self.remove_if_orphan(entry)).collect();

        let (compared, removed) = tokio::join!(waits, run_all(removals));
        compared.and(removed)
    }

    async fn remove_if_orphan(&self, entry: &OwnEntry) -> Result<(), BackendError> {
        if !self.expected.is_orphan(entry.attempt) || self.abandon.is_cancelled() {
            return Ok(());
        }

        // If a late enqueue creates the entry again, the next round finds it.
        self.session.queue(&entry.queue).withdraw(entry.attempt, EnqueueStatus::Confirmed).await.map(drop)
    }

    /// Decides what to do about each waiter on a queue.
    ///
    /// We read each awaited entry, unless the listing shows that it belongs to this session. The
    /// session's own entries only change while they are held, and a held entry is read:
    ///
    /// - if a waiter other than the holder depends on it;
    /// - if a late enqueue may have replaced it with a new entry of the same attempt;
    /// - if the rotation has reached it.
    fn plan<'a>(
        &self,
        expected: &'a ExpectedSnapshot,
        listed: Option<&[OwnEntry]>,
    ) -> BTreeMap<&'a KeyPath, QueuePlan<'a>> {
        let existing: Option<HashSet<_>> = listed.map(|all| all.iter().map(|entry| entry.attempt).collect());
        let mut plans = BTreeMap::<_, QueuePlan<'_>>::new();
        let mut on_listed = BTreeMap::<AttemptId, Vec<_>>::new();

        for wait in &expected.waits {
            let seen = match &wait.awaited {
                Awaited::Entry(seen) => seen,
                Awaited::Queue => {
                    plans.entry(&*wait.path).or_default().outdated.push(wait);
                    continue;
                }
                Awaited::Register => continue,
            };

            let is_owned = expected.owned.contains_key(&seen.attempt);
            match &existing {
                Some(existing) if is_owned && existing.contains(&seen.attempt) => {
                    on_listed.entry(seen.attempt).or_default().push((wait, seen));
                }
                Some(_) if is_owned => plans.entry(&*wait.path).or_default().changed.push(wait),
                _ => plans.entry(&*wait.path).or_default().to_compare.push((wait, seen)),
            }
        }

        // If the queue is being reloaded anyway, let the waiters read other sessions' entries
        // themselves.
        for plan in plans.values_mut() {
            if plan.outdated.iter().any(|wait| matches!(wait.awaited, Awaited::Queue)) {
                let others =
                    plan.to_compare.extract_if(.., |(_, seen)| !expected.owned.contains_key(&seen.attempt));
                plan.outdated.extend(others.map(|(wait, _)| wait));
            }
        }

        // Only a holder waits for a version.
        on_listed.retain(|_, waits| waits.iter().any(|(_, seen)| seen.version.is_some()));
        let in_rotation = self.next_in_rotation(&on_listed);
        for (attempt, waits) in on_listed {
            let may_be_replaced = expected.owned.get(&attempt) == Some(&EnqueueStatus::Unknown);
            if waits.len() > 1 || may_be_replaced || in_rotation == Some(attempt) {
                for (wait, seen) in waits {
                    plans.entry(&*wait.path).or_default().to_compare.push((wait, seen));
                }
            }
        }

        plans
    }

    /// Rotates from newer attempts to older ones, so that a stream of new holds can't starve an old
    /// one.
    fn next_in_rotation<T>(&self, held: &BTreeMap<AttemptId, T>) -> Option<AttemptId> {
        let mut last = self.last_read_hold.lock();
        let older = match *last {
            Some(last) => held.range(..last).next_back(),
            None => None,
        };
        let next = older.or(held.last_key_value());

        *last = next.map(|(attempt, _)| *attempt);
        *last
    }

    async fn reload_register(&self, path: &KeyPath, waits: Vec<&Wait>) -> Result<(), BackendError> {
        self.reload_and_wake(self.session.reload_register(path), waits).await;
        Ok(())
    }

    async fn compare_queue(&self, path: &KeyPath, plan: QueuePlan<'_>) -> Result<(), BackendError> {
        let queue = self.session.queue(path);
        let QueuePlan { mut outdated, mut changed, to_compare } = plan;

        let attempts = to_compare.iter().map(|(_, seen)| seen.attempt).collect();
        let found = read_entries(&*queue, attempts).await;
        if let Ok(found) = &found {
            let differs =
                |seen: &SeenEntry| !found.get(&seen.attempt).is_some_and(|entry| seen.matches(entry));
            changed.extend(to_compare.into_iter().filter(|(_, seen)| differs(seen)).map(|(wait, _)| wait));
        }

        // Check before reloading, which may make the backend wake the waiters.
        if changed.iter().any(|wait| self.expected.is_waiting(wait)) {
            observability::change_reconciled(self.origin, path);
        }

        outdated.extend(changed);
        if !outdated.is_empty() {
            self.reload_and_wake(queue.reload(), outdated).await;
        }
        found.map(drop)
    }

    async fn reload_and_wake(&self, reload: impl Future<Output = ()>, waits: Vec<&Wait>) {
        // If this times out, the reload carries on and the backend wakes the affected waiters.
        let _ = timeout(self.request_timeout, reload).await;

        for wait in waits {
            self.expected.wake(wait);
        }
    }
}

/// Returns the existing entries for `attempts`, possibly along with others.
async fn read_entries(
    queue: &dyn Queue,
    attempts: BTreeSet<AttemptId>,
) -> Result<BTreeMap<AttemptId, Entry>, BackendError> {
    let mut entries = Vec::new();
    if attempts.len() > MAX_SINGLE_READS {
        entries = queue.entries().await?;
    } else {
        for attempt in attempts {
            entries.extend(queue.entry(attempt).await?);
        }
    }

    Ok(entries.into_iter().map(|entry| (entry.attempt, entry)).collect())
}

/// Runs all steps, even if some fail. Only returns an error if we need to act on it.
async fn run_all(steps: Vec<impl Future<Output = Result<(), BackendError>>>) -> Result<(), BackendError> {
    let mut steps = stream::iter(steps).buffer_unordered(MAX_CONCURRENT_PATHS);
    let mut outcome = Ok(());
    while let Some(step) = steps.next().await {
        if let Err(error) = step
            && is_actionable(&error)
        {
            outcome = Err(error);
        }
    }
    outcome
}

/// Returns `true` if the error calls for an early round, or ends the session.
fn is_actionable(error: &BackendError) -> bool {
    error.is_transient() || error.kind() == BackendErrorKind::SessionLost
}
