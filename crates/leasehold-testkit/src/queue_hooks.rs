//! Hooks into the calls to a queue.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{
    AttemptId, BackendError, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, Mode, NewEntry, Queue,
    QueueScope, UpdateEntry, UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget, WithdrawOutcome,
};

/// Replacements for the methods of a queue. By default, each one forwards the call to `inner`.
#[async_trait]
pub trait QueueHooks: Send + Sync + 'static {
    /// Runs in place of [`Queue::enqueue`].
    async fn enqueue(&self, inner: &dyn Queue, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        inner.enqueue(entry).await
    }

    /// Runs in place of [`Queue::view`].
    async fn view(
        &self,
        inner: &dyn Queue,
        scope: QueueScope,
        visit: VisitContenders<'_>,
    ) -> Result<(), BackendError> {
        inner.view(scope, visit).await
    }

    /// Runs in place of [`Queue::wait`].
    async fn wait(
        &self,
        inner: &dyn Queue,
        scope: QueueScope,
        target: WatchTarget,
    ) -> Result<WaitOutcome, BackendError> {
        inner.wait(scope, target).await
    }

    /// Runs in place of [`Queue::withdraw`].
    async fn withdraw(
        &self,
        inner: &dyn Queue,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        inner.withdraw(attempt, status).await
    }

    /// Runs in place of [`Queue::update_entry`].
    async fn update_entry(
        &self,
        inner: &dyn Queue,
        change: UpdateEntry,
    ) -> Result<UpdateEntryOutcome, BackendError> {
        inner.update_entry(change).await
    }

    /// Runs in place of [`Queue::reload`].
    async fn reload(&self, inner: &dyn Queue) {
        inner.reload().await;
    }

    /// Runs in place of [`Queue::confirm_grant`].
    fn confirm_grant<'a>(
        &'a self,
        inner: &'a dyn Queue,
        attempt: AttemptId,
    ) -> Option<GrantConfirmation<'a>> {
        inner.confirm_grant(attempt)
    }
}

/// A queue whose calls pass through [`QueueHooks`].
pub struct HookedQueue<H> {
    /// The wrapped queue.
    pub inner: Arc<dyn Queue>,
    /// The hooks that receive its calls.
    pub hooks: H,
}

#[async_trait]
impl<H: QueueHooks> Queue for HookedQueue<H> {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        self.hooks.enqueue(&*self.inner, entry).await
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.hooks.view(&*self.inner, scope, visit).await
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        self.hooks.wait(&*self.inner, scope, target).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.hooks.withdraw(&*self.inner, attempt, status).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        self.hooks.update_entry(&*self.inner, change).await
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
        self.hooks.reload(&*self.inner).await;
    }

    fn pending_expiry(&self, mode: Mode) -> Option<Duration> {
        self.inner.pending_expiry(mode)
    }

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        self.hooks.confirm_grant(&*self.inner, attempt)
    }
}
