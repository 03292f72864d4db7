//! Helpers for locks with several holders: a holder counter, foreign entries, a cancel safety test.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use leasehold_core::sync::Mutex;
use leasehold_core::{
    AttemptId, AttemptIds, Contenders, EnqueueOutcome, EnqueueStatus, Held, Mode, NewEntry, Queue,
    WatchTarget, WithdrawOutcome,
};
use tokio::task::JoinHandle;

use crate::fixture::{Fixture, soon};
use crate::polls::{poll_counts, poll_times};

pub(super) use crate::fixture::QUIET_PERIOD;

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
        let attempt = AttemptIds::new().expect("randomness").next();
        let value = Bytes::from_static(b"\xff not a holder's");
        let entry = NewEntry { attempt, mode, value, only_if_free: false };
        let enqueued = queue.enqueue(entry).await.expect("the service is reached");
        assert!(matches!(enqueued, EnqueueOutcome::Placed { .. }), "{enqueued:?}");
        Self { queue, attempt }
    }

    /// Waits until the entry is at the head of the queue.
    pub(super) async fn wait_until_first(&self) {
        loop {
            let mut seen = (false, 0);
            let look = &mut |contenders: &Contenders| {
                let first = contenders.first().is_some_and(|first| first.attempt == self.attempt);
                seen = (first, contenders.revision());
            };
            self.queue.contenders(look).await.expect("the service is reached");
            if seen.0 {
                return;
            }
            self.queue
                .changed(WatchTarget::Queue { revision: seen.1 })
                .await
                .expect("the service is reached");
        }
    }

    pub(super) async fn remove(self) {
        let removed = self.queue.withdraw(self.attempt, EnqueueStatus::Confirmed).await;
        assert_eq!(removed.expect("the service is reached"), WithdrawOutcome::Removed);
    }
}

/// Asserts that the task stays pending for the quiet period.
pub(super) async fn assert_still_waiting<T>(what: &str, waiting: &mut JoinHandle<T>) {
    let ended = tokio::time::timeout(QUIET_PERIOD, waiting).await;
    assert!(ended.is_err(), "{what}");
}

/// Drops an acquisition after each of the [`poll_counts`], first on a free lock and then on a held
/// lock. The short poll interval reaches every stage. After each drop, `probe` must be able to
/// acquire the whole lock.
pub(super) async fn dropped_at_every_poll<G, B>(
    fixture: &Fixture,
    acquire: impl Fn() -> BoxFuture<'static, G>,
    probe: impl Fn() -> BoxFuture<'static, ()>,
    block: impl Fn() -> BoxFuture<'static, B>,
) {
    let pace = Duration::from_micros(150);
    for polls in poll_counts() {
        let granted = poll_times(acquire(), polls, pace).await;
        let finished = granted.is_some();
        drop(granted);
        soon("the lock is available", probe()).await;
        if finished {
            break;
        }
        if polls % 16 == 1 {
            fixture.wait_until_empty().await;
        }
    }
    fixture.wait_until_empty().await;
    // Raise the count until all watches are set up.
    for polls in (1..40).chain([80, 160, 320, 640]) {
        let blocking = block().await;
        assert!(poll_times(acquire(), polls, pace).await.is_none(), "granted while another holds");
        drop(blocking);
        soon("the lock is available", probe()).await;
    }
    fixture.wait_until_empty().await;
}
