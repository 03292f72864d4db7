//! The hold of a single-key lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{Liveness, LivenessCell, work_ignoring_stop, work_unless_stopped};
use leasehold_core::{Error, Hold, Loss};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

pub(super) const BACKEND: &str = "redis";

/// A handle for observing the hold of a [`SingleKeyLock`](super::SingleKeyLock). Owned, `'static`
/// and cheap to clone. Its methods need no runtime.
///
/// Only the guard keeps the lock. An ended hold never resumes. There is no fencing token.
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

    /// Returns the state of the key's renewals. For the watchdog of the `leasehold` command.
    #[doc(hidden)]
    pub fn liveness(&self) -> &LivenessCell {
        &self.liveness
    }

    /// Returns `true` if the lock is held according to the local deadline.
    ///
    /// Reads only the local clock. Returns `false` before the key can expire, provided the clock
    /// rates of this host and the server differ by at most 1 %.
    ///
    /// The lock may be lost before the caller *acts* on the result. There is no fencing token to
    /// close this gap.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.liveness.is_alive()
    }

    /// Waits until the hold ends, and returns the loss with its cause.
    ///
    /// [`EntryRemoved`](leasehold_core::LossReason::EntryRemoved) means the key is missing or has
    /// another holder, which is noticed within a third of the TTL.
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

    /// Returns the loss that follows unless a renewal succeeds. See
    /// [`Held::impending_loss`](leasehold_core::Held::impending_loss).
    pub fn impending_loss(&self) -> Option<Loss> {
        self.liveness.impending_loss()
    }

    /// Waits until the local deadline is nearer than `margin`, or the hold has ended.
    ///
    /// The margin is limited to a quarter of the TTL. The deadline comes so near only if renewals
    /// fail. The holder can use the remaining time to stop its work.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let Self { liveness, timer, .. } = self.clone();
        async move {
            let warning = timer.spawn(async move { liveness.expiring(margin).await });
            // The timer thread ends only with the process.
            let _ = AbortOnDropHandle::new(warning).await;
        }
    }

    /// Returns a token that is cancelled when the hold ends.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.liveness.cancellation_token()
    }

    /// Checks that the work should go on. See
    /// [`Held::check_stop`](leasehold_core::Held::check_stop).
    ///
    /// # Errors
    /// [`Stopped`](leasehold_core::ErrorKind::Stopped) if the hold has ended.
    pub fn check_stop(&self) -> Result<(), Error> {
        Hold::check_stop(self)
    }

    /// Waits for `future`, unless the work should stop first. See
    /// [`Held::unless_stopped`](leasehold_core::Held::unless_stopped).
    ///
    /// # Errors
    /// Same as [`Self::check_stop`].
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    pub fn unless_stopped<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_unless_stopped(self, future)
    }

    /// Runs `work` while the hold lasts. See
    /// [`Held::run_ignoring_stop`](leasehold_core::Held::run_ignoring_stop).
    ///
    /// # Errors
    /// [`Lost`](leasehold_core::ErrorKind::Lost) if the hold ends first. `work` is then dropped at
    /// its current await. Requests already sent can still take effect.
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
