//! The wait for the end of the current hold, without an entry in the queue.
//!
//! # Implementation
//!
//! 1. The service names the holder, and confirms the end of the hold. The session's view of the
//!    queue can lag, so a missing entry in the view proves nothing.
//! 2. The view is read first, and only selects the watch. A view with the entry waits for the
//!    removal. A view without the entry is behind, and waits for its next change. So no change is
//!    missed, and a lagging view causes no polling.
//! 3. The only state is the holder's attempt, which is valid in every session. Nothing is written,
//!    so a drop has no effect.

use async_trait::async_trait;

use crate::client::requests::Condition;
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{QueueScope, WatchTarget};
use crate::engine::LiveSession;

/// The condition that the first entry at the start of the wait is gone.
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
