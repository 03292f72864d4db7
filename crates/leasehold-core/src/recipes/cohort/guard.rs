//! One turn of a cohort's entry, as its guard has it.

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use super::shared::CohortShared;
use crate::client::guard::guard_methods;
use crate::contract::session_deadline::LossReason;
use crate::engine::held::Held;
use crate::error::{Error, ReleaseError};

/// A held [`CohortMutex`](crate::CohortMutex). Owned: it can be kept anywhere and moved to other tasks.
///
/// Dropping it passes the lock on, to the next task of the cohort or back to the service, without waiting and without a word
/// whether it went well; dropping needs no runtime. [`CohortMutexGuard::release`] does the same, and where the process gives the lock up
/// with it, waits for the service to confirm that. What a holder knows of its hold are the methods of [`Held`].
#[must_use = "a guard that is dropped at once gives the lock up at once"]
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

    /// Nobody has ever had it: its hold, which somebody else is to end.
    pub(super) fn into_unused_hold(mut self) -> Held {
        self.shared = None;
        self.held.clone()
    }

    pub(super) async fn release(mut self) -> Result<(), ReleaseError> {
        let reason = self.end();
        let left = self.shared.take().and_then(|shared| shared.on_turn_ended(&self.held));
        match (reason, left) {
            (LossReason::Released, Some(entry)) => entry.release().await,
            (LossReason::Released, None) => Ok(()),
            (reason, _) => Err(ReleaseError::Lost(self.held.state().error("release", reason))),
        }
    }

    /// Runs `work` for as long as the turn lasts, and releases. A release that nobody confirms in time is no error.
    pub(super) async fn with<F, W>(self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        let output = self.held.run_work(work).await?;
        match self.release().await {
            Ok(()) | Err(ReleaseError::Unknown(_)) => Ok(output),
            Err(ReleaseError::Lost(error)) => Err(error),
        }
    }

    /// Ends the hold: before anybody else gets it. A loss that nobody has noticed yet stays one.
    fn end(&self) -> LossReason {
        let state = self.held.state();
        state.end_reason().unwrap_or_else(|| state.end(LossReason::Released))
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

impl fmt::Debug for Turn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.held.fmt(f)
    }
}
