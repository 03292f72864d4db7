//! Hooks that give the memory service a limit for the items of a session, as on ZooKeeper, and a
//! limit for values that the backend does not know.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::*;
use leasehold_testkit::hooks::BackendHooks;

#[derive(Clone)]
pub(super) struct SmallServer(Arc<Mutex<Items>>);

struct Items {
    capacity: usize,
    entries: BTreeSet<AttemptId>,
}

impl SmallServer {
    pub(super) const MAX_VALUE_BYTES: usize = 1_000;

    pub(super) fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Items { capacity, entries: BTreeSet::new() })))
    }

    pub(super) fn set_capacity(&self, capacity: usize) {
        self.0.lock().capacity = capacity;
    }

    fn admit(&self, attempt: AttemptId) -> Result<(), BackendError> {
        let mut items = self.0.lock();
        if items.entries.len() >= items.capacity {
            return Err(BackendError::new(BackendErrorKind::SessionFull, "the session is full"));
        }

        items.entries.insert(attempt);
        Ok(())
    }
}

impl BackendHooks for SmallServer {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        let is_item = path.native_kind() == Some(KeyKind::Partition);
        Arc::new(SmallQueue { inner: session.queue(path), server: self.clone(), is_item })
    }
}

struct SmallQueue {
    inner: Arc<dyn Queue>,
    server: SmallServer,
    is_item: bool,
}

#[async_trait]
impl Queue for SmallQueue {
    async fn enqueue(&self, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        if self.is_item {
            self.server.admit(entry.attempt)?;
        }
        self.inner.enqueue(entry).await
    }

    async fn withdraw(
        &self,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.server.0.lock().entries.remove(&attempt);
        self.inner.withdraw(attempt, status).await
    }

    async fn update_entry(&self, change: UpdateEntry) -> Result<UpdateEntryOutcome, BackendError> {
        BackendError::check_size("the value", &change.value, SmallServer::MAX_VALUE_BYTES)?;
        self.inner.update_entry(change).await
    }

    async fn view(&self, scope: QueueScope, visit: VisitContenders<'_>) -> Result<(), BackendError> {
        self.inner.view(scope, visit).await
    }

    async fn wait(&self, scope: QueueScope, target: WatchTarget) -> Result<WaitOutcome, BackendError> {
        self.inner.wait(scope, target).await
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
