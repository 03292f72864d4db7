//! What the suites of the locks with several holders share: who is inside, entries of strangers, and the proof of cancel safety.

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

/// Counts how much is inside, and fails as soon as that is more than may be. A lock's writer is as much as all its
/// readers.
#[derive(Clone)]
pub(super) struct ConcurrencyCounter {
    limit: u32,
    /// Now, and at the most so far.
    counts: Arc<Mutex<(u32, u32)>>,
}

/// Somebody inside.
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
        assert!(counts.0 <= self.limit, "{} of {} are inside", counts.0, self.limit);
        ConcurrencyGuard { counter: self.clone(), weight }
    }

    /// The most that was ever inside.
    pub(super) fn peak(&self) -> u32 {
        self.counts.lock().1
    }
}

impl Drop for ConcurrencyGuard {
    fn drop(&mut self) {
        self.counter.counts.lock().0 -= self.weight;
    }
}

/// An entry that no acquisition has made.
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

    /// Waits until nobody is ahead of it.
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

/// The task has not ended and does not for a while.
pub(super) async fn assert_still_waiting<T>(what: &str, waiting: &mut JoinHandle<T>) {
    let ended = tokio::time::timeout(QUIET_PERIOD, waiting).await;
    assert!(ended.is_err(), "{what}");
}

/// For each of the [`poll_counts`]: an acquisition is dropped after so many polls, paced so that the polls fall into every stage of it, while
/// what it wants is free and while it is not. After each, `probe` needs everything for a moment and gets it.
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
        soon("nothing is in the way", probe()).await;
        if finished {
            break;
        }
        if polls % 16 == 1 {
            fixture.wait_until_empty().await;
        }
    }
    fixture.wait_until_empty().await;
    // Past the arming of every watch.
    for polls in (1..40).chain([80, 160, 320, 640]) {
        let blocking = block().await;
        assert!(poll_times(acquire(), polls, pace).await.is_none(), "granted while another holds");
        drop(blocking);
        soon("nothing is in the way", probe()).await;
    }
    fixture.wait_until_empty().await;
}
