//! The guard of a single-key lock.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Liveness, LivenessCell, LossReason, ReleaseError};
use tokio::sync::oneshot;

use super::lock::BACKEND;
use super::owner::RemoveOutcome;

/// A held [`SingleKeyLock`](super::SingleKeyLock). The guard is owned and can move between tasks.
///
/// Dropping the guard removes the key in the background, ignores errors and needs no runtime.
/// [`SingleKeyGuard::release`] waits and reports the result. If the removal fails, the key expires
/// after the TTL. A lost guard is never held again.
#[must_use = "dropping the guard releases the lock"]
pub struct SingleKeyGuard {
    key: Arc<str>,
    liveness: Arc<LivenessCell>,
    /// Passes a reply channel to the hold task. Closing this channel also starts the removal.
    release: Option<oneshot::Sender<oneshot::Sender<RemoveOutcome>>>,
}

impl SingleKeyGuard {
    pub(super) fn new(
        key: Arc<str>,
        liveness: Arc<LivenessCell>,
        release: oneshot::Sender<oneshot::Sender<RemoveOutcome>>,
    ) -> Self {
        Self { key, liveness, release: Some(release) }
    }

    /// Returns the key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns `true` if the lock is held according to the local deadline.
    ///
    /// Reads only the local clock. Returns `false` before the key can expire, provided the clock
    /// rates of this host and the server differ by at most 1 %.
    ///
    /// The lock may be lost before the caller *acts* on the result. There is no fencing token to
    /// close this gap.
    pub fn is_held(&self) -> bool {
        self.liveness.is_alive()
    }

    /// Waits until the hold ends, and returns the reason.
    ///
    /// [`LossReason::EntryRemoved`] means the key is missing or has another holder, which is
    /// noticed within a third of the TTL. [`LossReason::Released`] means the guard released the
    /// lock.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = LossReason> + Send + 'static {
        let liveness = self.liveness.clone();
        async move { liveness.lost().await }
    }

    /// Waits until the local deadline is nearer than `margin`, or the hold has ended.
    ///
    /// The margin is limited to a quarter of the TTL. The deadline comes so near only if renewals
    /// fail. The holder can use the remaining time to stop its work.
    ///
    /// # Panics
    /// If polled outside a tokio runtime with timers.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static {
        let liveness = self.liveness.clone();
        async move { liveness.expiring(margin).await }
    }

    /// Runs `work` for as long as the hold lasts.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if the hold ends first. `work` is then dropped at its current await.
    /// Requests that it has already sent still take effect.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub async fn while_held<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        let output = tokio::select! {
            biased;
            reason = self.liveness.lost() => return Err(self.lost_error("hold", reason)),
            output = work => output,
        };
        match self.liveness.current() {
            Liveness::Lost(reason) => Err(self.lost_error("hold", reason)),
            _ => Ok(output),
        }
    }

    /// Releases the lock and waits for the server's confirmation.
    ///
    /// # Errors
    /// [`ReleaseError::Lost`] if the lock was already lost. [`ReleaseError::Unknown`] if the server
    /// did not confirm within the request timeout; the removal then continues in the background
    /// until the key expires.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped.
    pub async fn release(mut self) -> Result<(), ReleaseError> {
        if let Some(reason) = self.end() {
            return Err(ReleaseError::Lost(self.lost_error("release", reason)));
        }
        let (reply, outcome) = oneshot::channel();
        let sent = self.release.take().is_some_and(|release| release.send(reply).is_ok());
        match if sent { outcome.await.ok() } else { None } {
            Some(RemoveOutcome::Removed) => Ok(()),
            Some(RemoveOutcome::NotFound) => {
                Err(ReleaseError::Lost(self.lost_error("release", LossReason::EntryRemoved)))
            }
            Some(RemoveOutcome::Unknown) | None => {
                let detail = "the service did not confirm the release in time";
                Err(ReleaseError::Unknown(self.add_context(Error::new(
                    ErrorKind::Unavailable,
                    "release",
                    detail,
                ))))
            }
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

    fn lost_error(&self, operation: &'static str, reason: LossReason) -> Error {
        self.add_context(Error::lost(operation, reason))
    }

    fn add_context(&self, error: Error) -> Error {
        error.with_name(self.key.clone()).with_backend(BACKEND)
    }
}

impl Drop for SingleKeyGuard {
    fn drop(&mut self) {
        // Must run before the channel closes. An unnoticed loss still counts as a loss.
        self.end();
    }
}

impl fmt::Debug for SingleKeyGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleKeyGuard")
            .field("key", &self.key)
            .field("state", &self.liveness.current())
            .finish()
    }
}
