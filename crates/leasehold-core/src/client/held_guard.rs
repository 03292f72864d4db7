//! The inner guard that each recipe's public guard wraps.

use std::fmt;
use std::ops::Deref;

use crate::client::coordinator::Coordinator;
use crate::client::guard::Guard;
use crate::engine::held::Held;
use crate::engine::hold_task::{EntryPatch, Grant};
use crate::error::Error;

/// A held entry. Dropping it releases the lock in the background.
pub(crate) struct HeldGuard {
    grant: Grant,
    /// Keeps the session alive.
    coordinator: Coordinator,
}

impl HeldGuard {
    pub(crate) fn new(grant: Grant, coordinator: Coordinator) -> Self {
        Self { grant, coordinator }
    }

    pub(crate) fn held(&self) -> &Held {
        self.grant.held()
    }

    /// See [`Grant::mark_delivered`].
    pub(crate) fn mark_delivered(&self) {
        self.grant.mark_delivered();
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    pub(crate) async fn release(self) -> Result<(), Error> {
        self.grant.release().await
    }

    /// Changes the entry, keeping the hold and its token.
    pub(crate) async fn change(&self, operation: &'static str, change: EntryPatch) -> Result<(), Error> {
        self.grant.change(operation, change).await
    }
}

impl Deref for HeldGuard {
    type Target = Held;

    fn deref(&self) -> &Held {
        self.grant.held()
    }
}

impl Guard for HeldGuard {
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send {
        self.release()
    }
}

impl fmt::Debug for HeldGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.held().fmt(f)
    }
}
