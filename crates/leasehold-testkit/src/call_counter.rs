//! Counters of the engine's calls to a backend.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use leasehold_core::{
    AttemptId, BackendError, Contenders, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, KeyPath,
    NewEntry, Queue, Session, UpdateEntry, UpdateEntryOutcome, VisitContenders, WatchTarget, WithdrawOutcome,
};

use crate::hooks::BackendHooks;

/// The number of calls of each operation.
#[derive(Debug, Default)]
pub(crate) struct CallCounter {
    enqueues: AtomicUsize,
    reads: AtomicUsize,
    wake_ups: AtomicUsize,
    withdrawals: AtomicUsize,
    waiting: AtomicUsize,
    last_read_len: AtomicUsize,
    watched_queue_len: AtomicUsize,
    register_waits: AtomicUsize,
}

/// A pending wait for a change.
struct WaiterGuard<'a>(&'a CallCounter);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl CallCounter {
    pub(crate) fn enqueues(&self) -> usize {
        self.enqueues.load(Ordering::SeqCst)
    }

    /// Returns the number of calls of `contenders` and `predecessor`.
    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    /// Returns how often a wait for a change has ended.
    pub(crate) fn wake_ups(&self) -> usize {
        self.wake_ups.load(Ordering::SeqCst)
    }

    /// Returns the number of pending waits for a change, including waits of holders.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }

    pub(crate) fn withdrawals(&self) -> usize {
        self.withdrawals.load(Ordering::SeqCst)
    }

    /// Returns the queue length last read before the latest wait on a whole queue.
    pub(crate) fn watched_queue_len(&self) -> usize {
        self.watched_queue_len.load(Ordering::SeqCst)
    }

    /// Returns the number of calls of `register_changed`.
    pub(crate) fn register_waits(&self) -> usize {
        self.register_waits.load(Ordering::SeqCst)
    }

    async fn count_wait(
        &self,
        change: impl Future<Output = Result<(), BackendError>>,
    ) -> Result<(), BackendError> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let waiting = WaiterGuard(self);
        let changed = change.await;
        drop(waiting);
        self.wake_ups.fetch_add(1, Ordering::SeqCst);
        changed
    }

    /// Counts a read, and wraps the visitor to record the queue length.
    fn count_read<'a>(&'a self, look: VisitContenders<'a>) -> impl FnMut(&Contenders) + Send + 'a {
        self.reads.fetch_add(1, Ordering::SeqCst);
        |contenders| {
            look(contenders);
            self.last_read_len.store(contenders.len(), Ordering::SeqCst);
        }
    }
}

/// Counts the operations on queues, and the waits for registers.
#[async_trait]
impl BackendHooks for Arc<CallCounter> {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(CountingQueue { inner: session.queue(path), counts: self.clone() })
    }

    fn on_register_wait(&self) {
        self.register_waits.fetch_add(1, Ordering::SeqCst);
    }
}

struct CountingQueue {
    inner: Arc<dyn Queue>,
    counts: Arc<CallCounter>,
}

#[async_trait]
impl Queue for CountingQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        self.counts.enqueues.fetch_add(1, Ordering::SeqCst);
        self.inner.enqueue(entry).await
    }

    async fn contenders(&self, look: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.contenders(&mut self.counts.count_read(look)).await
    }

    async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        if matches!(target, WatchTarget::Queue { .. }) {
            self.counts
                .watched_queue_len
                .store(self.counts.last_read_len.load(Ordering::SeqCst), Ordering::SeqCst);
        }
        self.counts.count_wait(self.inner.changed(target)).await
    }

    async fn predecessor(&self, look: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.predecessor(&mut self.counts.count_read(look)).await
    }

    async fn predecessor_changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.counts.count_wait(self.inner.predecessor_changed(target)).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.counts.withdrawals.fetch_add(1, Ordering::SeqCst);
        self.inner.withdraw(attempt, enqueue_status).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        self.inner.update_entry(change).await
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        self.inner.entry(attempt).await
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        self.inner.entries().await
    }

    async fn reload(&self) {
        self.inner.reload().await;
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        self.inner.confirm_grant(attempt)
    }
}
