//! Hooks that make the memory backend tell a waiter when its entry is first, as ZooKeeper does.

use std::sync::Arc;

use leasehold_core::backend::*;
use leasehold_testkit::hooks::BackendHooks;
use leasehold_testkit::queue_hooks::{HookedQueue, QueueHooks};

#[derive(Clone)]
pub(crate) struct ProvesFirst;

impl BackendHooks for ProvesFirst {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(HookedQueue { inner: session.queue(path), hooks: Self })
    }
}

#[async_trait]
impl QueueHooks for ProvesFirst {
    async fn wait(
        &self,
        inner: &dyn Queue,
        scope: QueueScope,
        target: WatchTarget,
    ) -> Result<WaitOutcome, BackendError> {
        let outcome = inner.wait(scope, target).await?;
        let QueueScope::Own(attempt) = scope else { return Ok(outcome) };

        let entries = inner.entries().await?;
        let is_first = entries.first().is_some_and(|first| first.attempt == attempt);
        Ok(if is_first { WaitOutcome::First } else { outcome })
    }
}
