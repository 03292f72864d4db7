//! Hooks that keep an enqueue in flight after the server has created its entry.

use std::sync::Arc;

use async_trait::async_trait;
use leasehold_core::{
    AttemptId, BackendError, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, KeyPath, NewEntry,
    Queue, Session, UpdateEntry, UpdateEntryOutcome, VisitContenders, WatchTarget, WithdrawOutcome,
};
use tokio_util::sync::CancellationToken;

use crate::hooks::BackendHooks;

/// Hooks that hold back the replies to enqueues, and to no further requests.
#[derive(Clone, Default)]
pub(super) struct SlowEnqueues(CancellationToken);

impl SlowEnqueues {
    /// Delivers the held replies and all later replies.
    pub(super) fn deliver_replies(&self) {
        self.0.cancel();
    }
}

impl BackendHooks for SlowEnqueues {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(SlowQueue { inner: session.queue(path), delivery: self.0.clone() })
    }
}

struct SlowQueue {
    inner: Arc<dyn Queue>,
    delivery: CancellationToken,
}

#[async_trait]
impl Queue for SlowQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        let reply = self.inner.enqueue(entry).await;
        self.delivery.cancelled().await;
        reply
    }

    async fn contenders(&self, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.contenders(visit).await
    }

    async fn changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        self.inner.changed(target).await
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
