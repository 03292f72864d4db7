//! The guard of a single-key lock.

use std::fmt;
use std::ops::Deref;

use leasehold_core::backend::{Liveness, LossReason, Withdrawal, Withdrawals, work_and_release};
use leasehold_core::{Error, ErrorKind, Guard, SharedGuard};
use tokio::sync::oneshot;

use super::held::SingleKeyHeld;
use super::owner::RemoveOutcome;

/// The guard's request to the hold task. An explicit release includes a reply channel.
pub(super) type Removal = (Withdrawal, Option<oneshot::Sender<RemoveOutcome>>);

/// A guard that holds a [`SingleKeyLock`](super::SingleKeyLock) and releases it when dropped.
///
/// The guard is owned, so you can move it between tasks. It dereferences to [`SingleKeyHeld`].
///
/// Dropping the guard deletes the lock's Redis key in the background and ignores any errors. This
/// works even outside an async runtime. To wait for the result, call [`SingleKeyGuard::release`]
/// instead. If the key cannot be deleted, it expires after the TTL.
#[must_use = "dropping the guard releases the lock; keep it in a named variable, as `let _ =` drops it too"]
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

    /// Returns a cloneable handle that other tasks can use to check whether the lock is still held.
    pub fn held(&self) -> SingleKeyHeld {
        self.held.clone()
    }

    /// Runs `work` while the lock is held, then releases the lock.
    ///
    /// If the lock is lost before `work` finishes, `work` is dropped at its current await point.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Lost`] if the lock was lost while `work` was running or before it could
    /// be released. If the server doesn't confirm the release in time, the call still succeeds and
    /// the release continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases the lock in the background.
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
    /// - [`ErrorKind::Lost`] if the lock had already been lost.
    /// - [`ErrorKind::Indeterminate`] if the server did not confirm the release within the request
    ///   timeout. Until the key expires, the client keeps trying to remove it in the background.
    ///
    /// # Cancel safety
    /// Once you have polled the future, dropping it doesn't cancel the release.
    #[doc(alias = "unlock")]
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

    /// Converts this guard into a cloneable one that releases the lock when its last clone is
    /// dropped.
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
