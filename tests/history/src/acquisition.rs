//! Acquisitions and their recording, for the workers of simulations and chaos runs.

use std::pin::Pin;
use std::time::Duration;

use leasehold_core::backend::Mode;
use leasehold_core::{Error, ErrorKind, RwLockReadGuard, RwLockWriteGuard};

use super::call::{CANCELLED, Call, Outcome};
use super::event::OpId;
use super::recorder::Recorder;

/// A function that acquires a lock with a timeout. `None` waits forever, and zero makes a
/// non-blocking attempt.
pub type Acquire<'a, G> = Box<dyn Fn(Option<Duration>) -> Acquisition<'a, G> + Send + Sync + 'a>;

type Acquisition<'a, G> = Pin<Box<dyn Future<Output = Result<Option<G>, Error>> + Send + 'a>>;

/// Builds an [`Acquire`] from a recipe's three methods.
#[macro_export]
macro_rules! acquiring {
    ($lock:ident . $forever:ident ($($argument:expr),*), $try:ident, $try_for:ident) => {{
        let lock = &$lock;
        let acquire: $crate::Acquire<'_, _> = Box::new(move |max_wait| {
            Box::pin(async move {
                let acquired = match max_wait {
                    None => lock.$forever($($argument),*).await,
                    Some(std::time::Duration::ZERO) => lock.$try($($argument),*).await,
                    Some(time) => lock.$try_for($($argument,)* time).await,
                };
                leasehold_core::OptionalExt::optional(acquired)
            })
        });
        acquire
    }};
}

/// A lock and the requested mode.
#[derive(Debug, Clone)]
pub struct LockTarget {
    /// The name of the lock and of its resource in the history.
    pub path: String,
    /// The requested mode.
    pub mode: Mode,
}

impl LockTarget {
    /// Returns `false` for permits: their holders overlap by design, so their tokens fence nothing.
    pub fn has_resource(&self) -> bool {
        !matches!(self.mode, Mode::Permits { .. })
    }
}

impl Recorder {
    /// Records the start of an acquisition.
    pub fn invoke_acquire(&self, target: &LockTarget, only_if_free: bool) -> OpId {
        self.invoke(Call::Acquire { lock: target.path.clone(), mode: target.mode, only_if_free })
    }

    /// Records that a non-blocking attempt found the lock held, or that the caller timed out
    /// waiting.
    pub fn busy(&self, op: OpId, only_if_free: bool) {
        if only_if_free { self.ok(op, Outcome::Busy) } else { self.info(op, CANCELLED) }
    }

    /// Records the result of a release.
    pub fn released(&self, op: OpId, result: &Result<(), Error>) {
        match result {
            Ok(()) => self.ok(op, Outcome::Done),
            Err(error) if error.kind() == ErrorKind::Lost => self.fail(op, format!("{:?}", error.kind())),
            Err(_) => self.info(op, "Unknown"),
        }
    }

    /// Calls [`RwLockWriteGuard::downgrade`] and records the operation.
    pub async fn downgrade(&self, hold: OpId, guard: RwLockWriteGuard) -> Result<RwLockReadGuard, Error> {
        let op = self.invoke(Call::Downgrade { hold });
        let result = guard.downgrade().await;
        match &result {
            Ok(_) => self.ok(op, Outcome::Done),
            // Readers may have been granted before the loss.
            Err(error) => self.info(op, format!("{:?}", error.kind())),
        }
        result
    }
}
