//! The guard for one turn on a cohort's entry.

use std::sync::Arc;

use super::shared::CohortShared;
use crate::client::guard::guard_methods;
use crate::contract::loss::LossReason;
use crate::engine::held::Held;
use crate::error::Error;

/// An owned guard for a locked [`CohortMutex`](crate::cohort::CohortMutex).
///
/// The guard dereferences to [`Held`] and can be moved between tasks. When you drop the guard, the
/// lock either passes to the next task in the cohort or goes back to the service. Dropping the
/// guard never blocks, and it works even outside a runtime. Any errors are ignored. To wait for
/// confirmation when the lock goes back to the service, call [`CohortMutexGuard::release`].
#[must_use = "dropping the guard releases the lock; keep it in a named variable, as `let _ =` drops it too"]
pub struct CohortMutexGuard {
    pub(super) inner: Turn,
}

guard_methods!(CohortMutexGuard);

/// A turn. Dropping it passes the entry on.
pub(super) struct Turn {
    held: Held,
    /// `None` once the turn is over.
    shared: Option<Arc<CohortShared>>,
}

impl Turn {
    pub(super) fn new(held: Held, shared: Arc<CohortShared>) -> Self {
        Self { held, shared: Some(shared) }
    }

    pub(super) fn held(&self) -> &Held {
        &self.held
    }

    /// Returns the hold of an undelivered turn. The caller must end the turn.
    pub(super) fn into_unused_hold(mut self) -> Held {
        self.shared = None;
        self.held.clone()
    }

    pub(super) async fn release(mut self) -> Result<(), Error> {
        let reason = self.end();
        let entry_to_release = match self.shared.take() {
            Some(shared) => shared.on_turn_ended(&self.held),
            None => None,
        };

        match (reason, entry_to_release) {
            (LossReason::Released, Some(entry)) => entry.release().await,
            (LossReason::Released, None) => Ok(()),
            (reason, _) => Err(self.held.state().error("release", reason)),
        }
    }

    /// Ends the hold, which must happen before the next turn. If the lock was lost without anyone
    /// noticing, it still counts as lost.
    fn end(&self) -> LossReason {
        let state = self.held.state();
        match state.end_reason() {
            Some(reason) => reason,
            None => state.end(LossReason::Released),
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.take() {
            self.end();
            drop(shared.on_turn_ended(&self.held));
        }
    }
}
