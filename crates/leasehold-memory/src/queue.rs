//! A session's handle to a queue of the memory service.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{
    AttemptId, BackendError, EnqueueOutcome, EnqueueStatus, Entry, GrantConfirmation, KeyPath, Mode,
    NewEntry, Queue, QueueScope, UpdateEntry, UpdateEntryOutcome, VisitContenders, WaitOutcome, WatchTarget,
    WithdrawOutcome,
};
use tokio_util::sync::CancellationToken;

use crate::connection::fault::Operation;
use crate::connection::{CallContext, Connection, Staleness};
use crate::service::queue_table::QueueRecord;
use crate::service::state::{ServiceState, Topic};

pub(crate) struct MemoryQueue {
    connection: Connection,
    session: u64,
    path: Arc<KeyPath>,
    closing: CancellationToken,
}

impl MemoryQueue {
    pub(crate) fn new(
        connection: Connection,
        session: u64,
        path: KeyPath,
        closing: CancellationToken,
    ) -> Self {
        Self { connection, session, path: Arc::new(path), closing }
    }

    fn call_context(&self, operation: Operation, attempt: Option<AttemptId>) -> CallContext<'_> {
        CallContext::at(operation, &self.path, attempt)
    }
}

#[async_trait]
impl Queue for MemoryQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        let session = self.session;
        let path = Arc::clone(&self.path);
        let call_context = self.call_context(Operation::Enqueue, Some(entry.attempt));

        let enqueue = move |state: &mut ServiceState, _| state.enqueue(session, &path, entry);
        self.connection.call(call_context, enqueue).await
    }

    async fn view(&self, _scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        let call_context = self.call_context(Operation::View, None);

        let view = |state: &mut ServiceState, _, staleness| {
            state.session(self.session)?;
            match staleness {
                Staleness::Newest => {
                    state.mark_seen(self.session, &self.path);
                    state.contenders(&self.path, visit);
                }
                Staleness::Oldest => visit(&state.oldest_visible_contenders(self.session, &self.path)),
            }
            Ok(())
        };
        self.connection.call_inline(call_context, view).await
    }

    async fn wait(&self, _scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        let path = Arc::clone(&self.path);
        let (attempt, topic) = match target {
            WatchTarget::Entry { attempt, .. } => (Some(attempt), Topic::Entry(path, attempt)),
            WatchTarget::Queue { .. } => (None, Topic::Queue(path)),
        };

        let call_context = self.call_context(Operation::Wait, attempt);
        let differs = |state: &ServiceState| differs(state, &self.path, target);
        self.connection.wait_until_changed(call_context, topic, &self.closing, differs).await?;

        self.connection.service.transact(|state, _| state.mark_seen(self.session, &self.path));
        Ok(WaitOutcome::ReadAgain)
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        enqueue_status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        let session = self.session;
        let path = Arc::clone(&self.path);
        let call_context = self.call_context(Operation::Withdraw, Some(attempt));

        let withdraw =
            move |state: &mut ServiceState, _| state.withdraw(session, &path, attempt, enqueue_status);
        self.connection.call(call_context, withdraw).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        let session = self.session;
        let path = Arc::clone(&self.path);
        let call_context = self.call_context(Operation::UpdateEntry, Some(change.attempt));

        let update = move |state: &mut ServiceState, _| state.update_entry(session, &path, change);
        self.connection.call(call_context, update).await
    }

    async fn entry(&self, attempt: AttemptId) -> Result<Option<Entry>, BackendError> {
        let session = self.session;
        let path = Arc::clone(&self.path);
        let call_context = self.call_context(Operation::Entries, Some(attempt));

        let read = move |state: &mut ServiceState, _| {
            state.session(session)?;
            Ok(state.queues.get(&path).and_then(|queue| queue.entry(attempt)))
        };
        self.connection.call(call_context, read).await
    }

    fn notified_entry(&self, _attempt: AttemptId) -> Option<Entry> {
        None
    }

    async fn entries(&self) -> Result<Vec<Entry>, BackendError> {
        let session = self.session;
        let path = Arc::clone(&self.path);
        let call_context = self.call_context(Operation::Entries, None);

        let read = move |state: &mut ServiceState, _| {
            state.session(session)?;
            Ok(state.queues.get(&path).map(QueueRecord::entries).unwrap_or_default())
        };
        self.connection.call(call_context, read).await
    }

    async fn reload(&self) {
        // Later reads are not stale.
        self.connection.service.transact(|state, _| state.mark_seen(self.session, &self.path));
    }

    fn confirm_grant(&self, _attempt: AttemptId) -> Option<GrantConfirmation<'_>> {
        None
    }

    fn pending_expiry(&self, _mode: Mode) -> Option<Duration> {
        None
    }
}

/// Returns `true` if the state differs from the waiter's last view.
fn differs(state: &ServiceState, path: &KeyPath, target: WatchTarget) -> bool {
    match target {
        WatchTarget::Entry { attempt, mode, version } => {
            let Some(queue) = state.queues.get(path) else { return true };
            let Some(entry) = queue.contenders.get(attempt) else { return true };

            entry.mode != mode || version.is_some_and(|seen| queue.version(attempt) != Some(seen))
        }
        WatchTarget::Queue { revision } => state.contenders(path, |queue| queue.revision() != revision),
    }
}
