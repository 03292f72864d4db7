//! Counts the calls that the engine makes to a backend.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use leasehold_core::backend::{
    AttemptId, BackendError, Contenders, EnqueueOutcome, EnqueueStatus, KeyPath, NewEntry, Queue, QueueScope,
    Session, VisitContenders, WaitOutcome, WatchTarget, WithdrawOutcome,
};

use crate::hooks::BackendHooks;
use crate::queue_hooks::{HookedQueue, QueueHooks};

/// How many times each operation has been called.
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

    /// Returns the number of calls to `view`.
    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    /// Returns how many times a waiter has woken up.
    pub(crate) fn wake_ups(&self) -> usize {
        self.wake_ups.load(Ordering::SeqCst)
    }

    /// Returns how many callers, including holders, are waiting for a change.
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

    /// Returns the number of calls to `register_changed`.
    pub(crate) fn register_waits(&self) -> usize {
        self.register_waits.load(Ordering::SeqCst)
    }
}

/// Counts the operations on queues, and the waits for registers.
#[async_trait]
impl BackendHooks for Arc<CallCounter> {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(HookedQueue { inner: session.queue(path), hooks: self.clone() })
    }

    fn on_register_wait(&self) {
        self.register_waits.fetch_add(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl QueueHooks for Arc<CallCounter> {
    async fn enqueue(&self, inner: &dyn Queue, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        self.enqueues.fetch_add(1, Ordering::SeqCst);
        inner.enqueue(entry).await
    }

    async fn view(
        &self,
        inner: &dyn Queue,
        scope: QueueScope,
        visit: VisitContenders<'_>,
    ) -> Result<(), BackendError> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        let visit = &mut |contenders: &Contenders| {
            visit(contenders);
            self.last_read_len.store(contenders.len(), Ordering::SeqCst);
        };
        inner.view(scope, visit).await
    }

    async fn wait(
        &self,
        inner: &dyn Queue,
        scope: QueueScope,
        target: WatchTarget,
    ) -> Result<WaitOutcome, BackendError> {
        if matches!(target, WatchTarget::Queue { .. }) {
            self.watched_queue_len.store(self.last_read_len.load(Ordering::SeqCst), Ordering::SeqCst);
        }

        self.waiting.fetch_add(1, Ordering::SeqCst);
        let waiting = WaiterGuard(self);
        let changed = inner.wait(scope, target).await;
        drop(waiting);
        self.wake_ups.fetch_add(1, Ordering::SeqCst);
        changed
    }

    async fn withdraw(
        &self,
        inner: &dyn Queue,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.withdrawals.fetch_add(1, Ordering::SeqCst);
        inner.withdraw(attempt, status).await
    }
}
