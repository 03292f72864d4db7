//! Helpers shared by several recipe suites.

use std::assert_matches;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{
    AttemptId, Contenders, EnqueueOutcome, EnqueueStatus, Mode, NewEntry, Queue, QueueScope, WatchTarget,
    WithdrawOutcome,
};
use leasehold_core::{Error, ErrorKind, Held, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::fixture::{Fixture, QUIET_PERIOD, new_attempt, soon, spawn};
use crate::polls::poll_times;

pub(super) fn spawn_lock(mutex: leasehold_core::Mutex) -> JoinHandle<Result<MutexGuard, Error>> {
    spawn(async move { mutex.lock().await })
}

pub(super) fn spawn_read(lock: RwLock) -> JoinHandle<Result<RwLockReadGuard, Error>> {
    spawn(async move { lock.read().await })
}

pub(super) fn spawn_write(lock: RwLock) -> JoinHandle<Result<RwLockWriteGuard, Error>> {
    spawn(async move { lock.write().await })
}

/// The numbers of confirmed and of indeterminate updates.
#[derive(Debug, Default)]
pub(super) struct UpdateTally {
    pub(super) applied: i64,
    indeterminate: i64,
}

impl UpdateTally {
    /// Keeps updating through all `handles` concurrently while replies are briefly dropped.
    pub(super) async fn run_with_lost_replies<H, T>(
        &mut self,
        fixture: &Fixture,
        cut_after: Duration,
        handles: &[H],
        update: impl AsyncFn(&H) -> Result<T, Error>,
    ) {
        let healed = Cell::new(false);
        let updating = join_all(handles.iter().map(async |handle| {
            let mut outcomes = Vec::new();
            while !healed.get() {
                outcomes.push(update(handle).await);
                sleep(Duration::from_millis(2)).await;
            }
            outcomes
        }));

        let fault = async {
            sleep(cut_after).await;
            fixture.service.cut_replies().await;
            sleep(fixture.service.ttl() / 20).await;
            fixture.service.heal().await;
            healed.set(true);
        };

        let (outcomes, ()) = soon("all are answered", async { tokio::join!(updating, fault) }).await;
        for outcome in outcomes.into_iter().flatten() {
            match outcome {
                Ok(_) => self.applied += 1,
                Err(error) if error.kind() == ErrorKind::Indeterminate => self.indeterminate += 1,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
            }
        }
    }

    /// Asserts that `total` counts each confirmed update once, and each other update at most once.
    #[track_caller]
    pub(super) fn assert_consistent_with(&self, total: i64) {
        assert!(
            (self.applied..=self.applied + self.indeterminate).contains(&total),
            "{total} after {self:?}"
        );
    }
}

/// A counter of the total weight of holders, which panics above the limit. A writer's weight is the
/// whole limit.
#[derive(Clone)]
pub(super) struct ConcurrencyCounter {
    limit: u32,
    /// The current weight and the peak weight.
    counts: Arc<Mutex<(u32, u32)>>,
}

/// A counted holder.
pub(super) struct ConcurrencyGuard {
    counter: ConcurrencyCounter,
    weight: u32,
}

impl ConcurrencyCounter {
    pub(super) fn new(limit: u32) -> Self {
        Self { limit, counts: Arc::default() }
    }

    pub(super) fn enter(&self, held: &Held, weight: u32) -> ConcurrencyGuard {
        assert!(held.is_held(), "a grant is held");
        let mut counts = self.counts.lock();
        counts.0 += weight;
        counts.1 = counts.1.max(counts.0);
        assert!(counts.0 <= self.limit, "the held weight {} exceeds the limit {}", counts.0, self.limit);
        ConcurrencyGuard { counter: self.clone(), weight }
    }

    /// Returns the highest total weight so far.
    pub(super) fn peak(&self) -> u32 {
        self.counts.lock().1
    }
}

impl Drop for ConcurrencyGuard {
    fn drop(&mut self) {
        self.counter.counts.lock().0 -= self.weight;
    }
}

/// An entry created directly through the backend, without an acquisition.
pub(super) struct ForeignEntry {
    queue: Arc<dyn Queue>,
    attempt: AttemptId,
}

impl ForeignEntry {
    pub(super) async fn enqueue(queue: Arc<dyn Queue>, mode: Mode) -> Self {
        let attempt = new_attempt();
        let value = Bytes::from_static(b"\xff not a holder's");
        let entry = NewEntry { attempt, mode, value, only_if_free: false };
        let enqueued = queue.enqueue(entry).await.expect("the service is reachable");
        assert_matches!(enqueued, EnqueueOutcome::Placed { .. });
        Self { queue, attempt }
    }

    /// Waits until the entry is at the head of the queue.
    pub(super) async fn wait_until_first(&self) {
        loop {
            let mut seen = (false, 0);
            let visit = &mut |contenders: &Contenders| {
                let first = contenders.first().is_some_and(|first| first.attempt == self.attempt);
                seen = (first, contenders.revision());
            };
            self.queue.view(QueueScope::Whole, visit).await.expect("the service is reachable");
            if seen.0 {
                return;
            }
            self.queue
                .wait(QueueScope::Whole, WatchTarget::Queue { revision: seen.1 })
                .await
                .expect("the service is reachable");
        }
    }

    pub(super) async fn remove(self) {
        let removed = self.queue.withdraw(self.attempt, EnqueueStatus::Confirmed).await;
        assert_eq!(removed.expect("the service is reachable"), WithdrawOutcome::Removed);
    }
}

/// Asserts that the task stays pending for the quiet period.
pub(super) async fn assert_still_waiting<T>(what: &str, waiting: &mut JoinHandle<T>) {
    let ended = tokio::time::timeout(QUIET_PERIOD, waiting).await;
    assert!(ended.is_err(), "{what}");
}

/// Drops an acquisition after a growing number of polls, first on a free lock and then on a held
/// lock. The short poll interval reaches every stage. After each drop, `probe` must be able to
/// acquire the whole lock.
pub(super) async fn assert_cancel_safe<G, B>(
    fixture: &Fixture,
    acquire: impl AsyncFn() -> G,
    probe: impl AsyncFn(),
    block: impl AsyncFn() -> B,
) {
    let poll_interval = Duration::from_micros(150);
    fixture.drop_acquisition_at_every_poll(poll_interval, &acquire, &probe).await;
    // Raise the count until all watches are set up.
    for polls in (1..40).chain([80, 160, 320, 640]) {
        let blocking = block().await;
        assert!(poll_times(acquire(), polls, poll_interval).await.is_none(), "granted while another holds");
        drop(blocking);
        soon("the lock is available", probe()).await;
    }
    fixture.wait_until_empty().await;
}
