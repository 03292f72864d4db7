//! A handle to a held single-key lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Liveness, LivenessCell, work_ignoring_stop, work_unless_stopped};
use leasehold_core::{Error, Hold, Loss};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

pub(super) const BACKEND: &str = "redis";

/// A handle for checking whether a [`SingleKeyLock`](super::SingleKeyLock) is still held.
///
/// The handle is owned, `'static` and cheap to clone, and its methods work without a runtime.
/// Unlike the guard, it does not keep the lock held. Once the lock has been released or lost, the
/// handle never reports it as held again. Single-key locks have no fencing token.
#[derive(Clone)]
pub struct SingleKeyHeld {
    key: Arc<str>,
    pub(super) liveness: Arc<LivenessCell>,
    timer: Handle,
}

impl SingleKeyHeld {
    pub(super) fn new(key: Arc<str>, liveness: Arc<LivenessCell>, timer: Handle) -> Self {
        Self { key, liveness, timer }
    }

    /// Returns the key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the key's renewal state, which the CLI uses to track when the lock could expire.
    #[doc(hidden)]
    pub fn liveness(&self) -> &LivenessCell {
        &self.liveness
    }

    /// Returns `true` if the lock is still held, as far as this process can tell.
    ///
    /// This method checks the local clock and doesn't contact the server. It starts returning
    /// `false` before the key can expire, provided that the clock rates of this host and the server
    /// differ by at most 1%.
    ///
    /// The lock may still be lost before you *act* on the result, and there is no fencing token to
    /// protect you if that happens.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.liveness.is_alive()
    }

    /// Waits until the lock is lost or released, and returns the reason.
    ///
    /// [`EntryRemoved`](leasehold_core::LossReason::EntryRemoved) means that the key is missing or
    /// belongs to another holder. The client detects either case within a third of the TTL.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<> {
        let liveness = self.liveness.clone();
        // The timer thread enforces the deadline.
        async move {
            let reason = liveness.wait_loss_noticed().await;
            liveness.explain(reason)
        }
    }

    /// Returns the `Loss` that will be reported if the lock isn't renewed in time.
    ///
    /// See [`Held::impending_loss`](leasehold_core::Held::impending_loss) for details.
    pub fn impending_loss(&self) -> Option<Loss> {
        self.liveness.impending_loss()
    }

    /// Waits until the lock is about to expire or is no longer held.
    ///
    /// Use this as an early warning that gives you time to stop your work. The warning comes when
    /// at most `margin` remains before the lock is considered lost. `margin` is capped at a quarter
    /// of the TTL. The lock doesn't get that close to expiring unless renewals are failing.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let Self { liveness, timer, .. } = self.clone();
        async move {
            let warning = timer.spawn(async move { liveness.expiring(margin).await });
            // The timer thread runs until the process exits.
            let _ = AbortOnDropHandle::new(warning).await;
        }
    }

    /// Returns a token that is cancelled when the lock is released or lost.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.liveness.cancellation_token()
    }

    /// Checks whether your task should keep running.
    ///
    /// See [`Held::check_stop`](leasehold_core::Held::check_stop) for details.
    ///
    /// # Errors
    /// Returns [`Stopped`](leasehold_core::ErrorKind::Stopped) if the lock is no longer held.
    pub fn check_stop(&self) -> Result<(), Error> {
        Hold::check_stop(self)
    }

    /// Waits for `future`, but returns early if your task needs to stop.
    ///
    /// See [`Held::unless_stopped`](leasehold_core::Held::unless_stopped) for details.
    ///
    /// # Errors
    /// Returns the same errors as [`Self::check_stop`].
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    pub fn unless_stopped<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_unless_stopped(self, future)
    }

    /// Runs `work` for as long as the lock is held.
    ///
    /// See [`Held::run_ignoring_stop`](leasehold_core::Held::run_ignoring_stop) for details.
    ///
    /// # Errors
    /// Returns [`Lost`](leasehold_core::ErrorKind::Lost) if the lock is lost or released before
    /// `work` finishes. In that case, `work` is dropped at its current await point, but requests
    /// that it has already sent can still take effect.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub fn run_ignoring_stop<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_ignoring_stop(self, |_| work)
    }

    pub(super) fn add_context(&self, error: Error) -> Error {
        error.with_name(self.key.clone()).with_backend(BACKEND)
    }
}

impl Hold for SingleKeyHeld {
    fn is_held(&self) -> bool {
        self.is_held()
    }

    fn check_ignoring_stop(&self) -> Result<(), Error> {
        match self.liveness.current() {
            Liveness::Lost(reason) => {
                let loss = self.liveness.explain(reason);
                Err(self.add_context(Error::lost("hold", loss)))
            }
            Liveness::Live { .. } | Liveness::Suspect { .. } => Ok(()),
        }
    }

    fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<> {
        self.lost()
    }

    fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.expiring(margin)
    }

    fn cancellation_token(&self) -> CancellationToken {
        self.cancellation_token()
    }
}

impl fmt::Debug for SingleKeyHeld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleKeyHeld")
            .field("key", &self.key)
            .field("state", &self.liveness.current())
            .finish()
    }
}
