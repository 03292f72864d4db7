//! Hooks that give the memory service a limit for the items of a session, as on ZooKeeper, and a
//! limit for values that the backend does not know.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::*;
use leasehold_testkit::hooks::BackendHooks;
use leasehold_testkit::queue_hooks::{HookedQueue, QueueHooks};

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
        let hooks = SmallQueue { server: self.clone(), is_item };
        Arc::new(HookedQueue { inner: session.queue(path), hooks })
    }
}

struct SmallQueue {
    server: SmallServer,
    is_item: bool,
}

#[async_trait]
impl QueueHooks for SmallQueue {
    async fn enqueue(&self, inner: &dyn Queue, entry: NewEntry) -> Result<EnqueueOutcome, BackendError> {
        if self.is_item {
            self.server.admit(entry.attempt)?;
        }
        inner.enqueue(entry).await
    }

    async fn withdraw(
        &self,
        inner: &dyn Queue,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.server.0.lock().entries.remove(&attempt);
        inner.withdraw(attempt, status).await
    }

    async fn update_entry(
        &self,
        inner: &dyn Queue,
        change: UpdateEntry,
    ) -> Result<UpdateEntryOutcome, BackendError> {
        BackendError::check_size("the value", &change.value, SmallServer::MAX_VALUE_BYTES)?;
        inner.update_entry(change).await
    }
}
