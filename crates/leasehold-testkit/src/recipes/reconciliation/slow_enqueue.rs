//! Hooks that keep an enqueue in flight after the server has created its entry.

use std::sync::Arc;

use leasehold_core::backend::{KeyPath, Queue, Session};
use tokio_util::sync::CancellationToken;

use crate::hooks::{BackendHooks, after_enqueue};

/// Hooks that hold back the replies to enqueues but not to other requests.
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
        let delivery = self.0.clone();
        after_enqueue(session.queue(path), move |_| delivery.clone().cancelled_owned())
    }
}
