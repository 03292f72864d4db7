//! Waiting for the current holder to leave, without joining the queue.
//!
//! # Implementation
//!
//! 1. We ask the service both who the holder is and whether it has gone. The session's view of the
//!    queue can lag, so an entry's absence from the view proves nothing.
//! 2. The view is read first and is only used to choose what to watch. If it contains the entry, we
//!    wait for the entry to be removed. Otherwise the view is behind, and we wait for its next
//!    change. This way no change is missed, and a lagging view doesn't lead to polling.
//! 3. The only state is the holder's attempt, which is valid across sessions. Nothing is written,
//!    so dropping the future has no effect.

use async_trait::async_trait;

use crate::client::requests::Condition;
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{QueueScope, WatchTarget};
use crate::engine::LiveSession;

/// A condition that is met once the entry that initially headed the queue is gone.
pub(super) struct HolderGone {
    path: KeyPath,
    holder: Option<AttemptId>,
}

impl HolderGone {
    pub(super) fn new(path: KeyPath) -> Self {
        Self { path, holder: None }
    }
}

#[async_trait]
impl Condition for HolderGone {
    type Output = ();

    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<()>, BackendError> {
        let queue = live.session.queue(&self.path);
        let mut revision = 0;
        let mut first = None;
        let mut visit = |view: &Contenders| {
            revision = view.revision();
            first = view.first();
        };
        queue.view(QueueScope::Whole, &mut visit).await?;

        let holder = match self.holder {
            Some(attempt) => queue.entry(attempt).await?,
            None => queue.entries().await?.into_iter().next(),
        };
        let Some(holder) = holder else { return Ok(Some(())) };
        self.holder = Some(holder.attempt);

        let target = match first {
            Some(first) if first.attempt == holder.attempt => {
                WatchTarget::Entry { attempt: first.attempt, mode: first.mode, version: None }
            }
            _ => WatchTarget::Queue { revision },
        };
        queue.wait(QueueScope::Whole, target).await?;
        Ok(None)
    }
}
