//! Hooks that make the memory backend tell a waiter when its entry is first, as ZooKeeper does.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::*;
use leasehold_testkit::hooks::BackendHooks;

#[derive(Clone)]
pub(crate) struct ProvesFirst;

impl BackendHooks for ProvesFirst {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(ProvingQueue { inner: session.queue(path) })
    }
}

struct ProvingQueue {
    inner: Arc<dyn Queue>,
}

#[async_trait]
impl Queue for ProvingQueue {
    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        let outcome = self.inner.wait(scope, target).await?;
        let QueueScope::Own(attempt) = scope else { return Ok(outcome) };

        let entries = self.inner.entries().await?;
        let is_first = entries.first().is_some_and(|first| first.attempt == attempt);
        Ok(if is_first { WaitOutcome::First } else { outcome })
    }

    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        self.inner.enqueue(entry).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.inner.withdraw(attempt, status).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        self.inner.update_entry(change).await
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.view(scope, visit).await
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

    fn confirm_grant(&self, attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        self.inner.confirm_grant(attempt)
    }

    fn pending_expiry(&self, mode: Mode) -> Option<Duration> {
        self.inner.pending_expiry(mode)
    }
}
