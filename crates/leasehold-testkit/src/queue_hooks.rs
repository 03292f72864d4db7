//! Hooks into the calls to a queue.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use leasehold_core::backend::{
    AttemptId, BackendError, Contenders, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, Mode,
    NewEntry, Queue, QueueScope, UpdateEntry, UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget,
    WithdrawOutcome,
};

/// Hooks into the calls to a queue. The default methods change nothing.
#[async_trait]
pub(crate) trait QueueHooks: Send + Sync + 'static {
    fn on_enqueue(&self) {}

    async fn after_enqueue(&self, _reply: &Result<EnqueueOutcome, BackendError>) {}

    /// Called before `view`.
    fn on_read(&self) {}

    /// Called after the caller has visited the contenders.
    fn after_visit(&self, _contenders: &Contenders) {}

    /// Called before `wait`.
    fn on_watch(&self, _target: &WatchTarget) {}

    /// Wraps a call to `wait`.
    async fn wait<T: Send>(&self, change: BoxFuture<'_, T>) -> T {
        change.await
    }

    async fn on_withdraw(&self) {}
}

/// A wrapper that calls [`QueueHooks`] and forwards every call to a queue.
pub(crate) struct HookedQueue<H> {
    pub(crate) inner: Arc<dyn Queue>,
    pub(crate) hooks: H,
}

#[async_trait]
impl<H: QueueHooks> Queue for HookedQueue<H> {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        self.hooks.on_enqueue();
        let reply = self.inner.enqueue(entry).await;
        self.hooks.after_enqueue(&reply).await;
        reply
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.hooks.on_read();
        let visit = &mut |contenders: &Contenders| {
            visit(contenders);
            self.hooks.after_visit(contenders);
        };
        self.inner.view(scope, visit).await
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        self.hooks.on_watch(&target);
        self.hooks.wait(self.inner.wait(scope, target)).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.hooks.on_withdraw().await;
        self.inner.withdraw(attempt, status).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        self.inner.update_entry(change).await
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        self.inner.entry(attempt).await
    }

    fn notified_entry(&self, attempt: AttemptId) -> Option<Entry> {
        self.inner.notified_entry(attempt)
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        self.inner.entries().await
    }

    async fn reload(&self) {
        self.inner.reload().await;
    }

    fn pending_expiry(&self, mode: Mode) -> Option<Duration> {
        self.inner.pending_expiry(mode)
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        self.inner.confirm_grant(attempt)
    }
}
