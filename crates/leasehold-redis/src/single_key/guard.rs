//! The guard of a single-key lock.

use std::fmt;
use std::ops::Deref;

use leasehold_core::backend::{Liveness, LossReason, Withdrawal, Withdrawals, work_and_release};
use leasehold_core::{Error, ErrorKind, Guard, SharedGuard};
use tokio::sync::oneshot;

use super::held::SingleKeyHeld;
use super::owner::RemoveOutcome;

/// The guard's request to the hold task, with the reply channel of a release.
pub(super) type Removal = (Withdrawal, Option<oneshot::Sender<RemoveOutcome>>);

/// A held [`SingleKeyLock`](super::SingleKeyLock). The guard is owned and can move between tasks.
///
/// Dropping the guard removes the key in the background, ignores errors and needs no runtime.
/// [`SingleKeyGuard::release`] waits and reports the result. If the removal fails, the key expires
/// after the TTL. The guard dereferences to [`SingleKeyHeld`].
#[must_use = "dropping the guard releases the lock"]
pub struct SingleKeyGuard {
    held: SingleKeyHeld,
    withdrawals: Withdrawals,
    release: Option<oneshot::Sender<Removal>>,
}

impl SingleKeyGuard {
    pub(super) fn new(
        held: SingleKeyHeld,
        withdrawals: Withdrawals,
        release: oneshot::Sender<Removal>,
    ) -> Self {
        Self { held, withdrawals, release: Some(release) }
    }

    /// Returns a cloneable handle to the hold, for tasks that work under the lock.
    pub fn held(&self) -> SingleKeyHeld {
        self.held.clone()
    }

    /// Runs `work` while the hold lasts, and then releases. If the hold is lost first, `work` is
    /// dropped at its current await point.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the hold was lost during `work` or before the release. A release that
    /// is not confirmed in time is not an error, and continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and releases in the background.
    pub async fn with<F, W>(self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(SingleKeyHeld) -> W,
        W: Future,
    {
        work_and_release(self, work).await
    }

    /// Releases the lock and waits for the server's confirmation.
    ///
    /// # Errors
    /// - [`ErrorKind::Lost`] if the lock was lost before the release.
    /// - [`ErrorKind::Indeterminate`] if the server did not confirm within the request timeout. The
    ///   removal continues in the background until the key expires.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped.
    pub async fn release(mut self) -> Result<(), Error> {
        let earlier_loss = self.end();
        if let Some(reason) = earlier_loss {
            let loss = self.liveness.explain(reason);
            return Err(self.add_context(Error::lost("release", loss)));
        }

        let (reply, outcome) = oneshot::channel();
        self.request_removal(Some(reply));

        let error = match outcome.await.ok() {
            Some(RemoveOutcome::Removed) => return Ok(()),
            Some(RemoveOutcome::NotFound) => Error::lost("release", LossReason::EntryRemoved),
            Some(RemoveOutcome::Unknown) | None => Error::new(
                ErrorKind::Indeterminate,
                "release",
                "the service did not confirm the release in time",
            ),
        };
        Err(self.add_context(error))
    }

    /// Converts this guard into a cloneable guard. The last clone releases the lock.
    pub fn share(self) -> SharedGuard<Self> {
        Guard::share(self)
    }

    fn request_removal(&mut self, reply: Option<oneshot::Sender<RemoveOutcome>>) {
        if let Some(release) = self.release.take() {
            let withdrawal = self.withdrawals.begin(self.key());
            let _ = release.send((withdrawal, reply));
        }
    }

    /// Marks the hold as released. Returns the reason if it was already lost.
    fn end(&self) -> Option<LossReason> {
        self.liveness.end(LossReason::Released);
        match self.liveness.current() {
            Liveness::Lost(LossReason::Released) | Liveness::Live { .. } | Liveness::Suspect { .. } => None,
            Liveness::Lost(reason) => Some(reason),
        }
    }
}

impl Guard for SingleKeyGuard {
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send {
        self.release()
    }
}

impl Deref for SingleKeyGuard {
    type Target = SingleKeyHeld;

    fn deref(&self) -> &SingleKeyHeld {
        &self.held
    }
}

impl Drop for SingleKeyGuard {
    fn drop(&mut self) {
        // Must run before the request. An unnoticed loss still counts as a loss.
        self.end();
        self.request_removal(None);
    }
}

impl fmt::Debug for SingleKeyGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SingleKeyGuard").field(&self.held).finish()
    }
}
