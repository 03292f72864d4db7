//! Hooks into the calls to a queue.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use leasehold_core::backend::{
    AttemptId, BackendError, Contenders, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, Mode,
    NewEntry, Queue, UpdateEntry, UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget,
    WithdrawOutcome,
};

/// Hooks into the calls to a queue. The default methods change nothing.
#[async_trait]
pub(crate) trait QueueHooks: Send + Sync + 'static {
    fn on_enqueue(&self) {}

    async fn after_enqueue(&self, _reply: &Result<EnqueueOutcome, BackendError>) {}

    /// Called before `contenders` and `predecessor`.
    fn on_read(&self) {}

    /// Called after the caller has visited the contenders.
    fn after_visit(&self, _contenders: &Contenders) {}

    /// Called before `changed`.
    fn on_watch(&self, _target: &WatchTarget) {}

    /// Runs a call of `changed`, `predecessor_changed` or `wait_until_first`.
    async fn wait<T: Send>(&self, change: BoxFuture<'_, T>) -> T {
        change.await
    }

    fn on_withdraw(&self) {}
}

/// A wrapper that calls [`QueueHooks`] and forwards every call to a queue.
pub(crate) struct HookedQueue<H> {
    pub(crate) inner: Arc<dyn Queue>,
    pub(crate) hooks: H,
}

impl<H: QueueHooks> HookedQueue<H> {
    fn begin_read<'a>(&'a self, visit: VisitContenders<'a>) -> impl FnMut(&Contenders) + Send + 'a {
        self.hooks.on_read();
        |contenders| {
            visit(contenders);
            self.hooks.after_visit(contenders);
        }
    }
}

#[async_trait]
impl<H: QueueHooks> Queue for HookedQueue<H> {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        self.hooks.on_enqueue();
        let reply = self.inner.enqueue(entry).await;
        self.hooks.after_enqueue(&reply).await;
        reply
    }

    async fn contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.contenders(&mut self.begin_read(visit)).await
    }

    async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.hooks.on_watch(&target);
        self.hooks.wait(self.inner.changed(target)).await
    }

    async fn predecessor(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.predecessor(&mut self.begin_read(visit)).await
    }

    async fn predecessor_changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.hooks.wait(self.inner.predecessor_changed(target)).await
    }

    async fn wait_until_first(
        &self,
        attempt: AttemptId,
        target: WatchTarget,
    ) -> Result<WaitOutcome, BackendError> {
        self.hooks.wait(self.inner.wait_until_first(attempt, target)).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.hooks.on_withdraw();
        self.inner.withdraw(attempt, status).await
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

    fn pending_expiry(&self, mode: Mode) -> Option<Duration> {
        self.inner.pending_expiry(mode)
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        self.inner.confirm_grant(attempt)
    }
}
