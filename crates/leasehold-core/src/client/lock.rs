//! The interface of all exclusive locks.

use std::fmt;
use std::time::Duration;

use crate::client::guard::{Guard, work_and_release};
use crate::engine::hold::{Hold, WorkFuture};
use crate::error::Error;

/// Any lock with a single holder, for generic code. Each lock documents its own guarantees.
///
/// An [`RwLock`](crate::RwLock) is a `Lock` through its write side. A
/// [`Semaphore`](crate::Semaphore) admits several holders, so it is not a `Lock`; its permit is a
/// [`Guard`]. To require a fencing token, write `L: Lock<Hold = Held>`.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::{Error, Lock};
///
/// async fn compact<L: Lock>(lock: &L) -> Result<(), Error> {
///     lock.with(async |_held| println!("compacting")).await
/// }
///
/// # async fn example(coordinator: leasehold::Coordinator) -> Result<(), Error> {
/// compact(&coordinator.mutex("log")).await?;
/// compact(&coordinator.rw_lock("index")).await?;
/// # Ok(()) }
/// ```
pub trait Lock: Clone + fmt::Debug + Send + Sync + 'static {
    /// The handle that the work receives.
    type Hold: Hold;
    /// The guard that keeps the lock.
    type Guard: Guard<Target = Self::Hold>;

    /// Acquires the lock, waiting without a timeout.
    ///
    /// # Errors
    /// Same as the lock's own method, such as [`Mutex::lock`](crate::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future ends the wait, and nothing stays held.
    fn lock(&self) -> impl Future<Output = Result<Self::Guard, Error>> + Send;

    /// Acquires the lock if it is free.
    ///
    /// # Errors
    /// [`Busy`](crate::ErrorKind::Busy) if the lock is busy. The further errors are those of the
    /// lock's own method, such as [`Mutex::try_lock`](crate::Mutex::try_lock).
    ///
    /// # Cancel safety
    /// Same as [`Lock::lock`].
    fn try_lock(&self) -> impl Future<Output = Result<Self::Guard, Error>> + Send;

    /// Acquires the lock, waiting at most `timeout`.
    ///
    /// # Errors
    /// [`Busy`](crate::ErrorKind::Busy) if the lock stayed busy. The further errors are those of
    /// the lock's own method, such as [`Mutex::try_lock_for`](crate::Mutex::try_lock_for).
    ///
    /// # Cancel safety
    /// Same as [`Lock::lock`].
    fn try_lock_for(&self, timeout: Duration) -> impl Future<Output = Result<Self::Guard, Error>> + Send;

    /// Acquires the lock, runs `work` while the lock is held, and releases.
    ///
    /// # Errors
    /// Same as [`Lock::lock`] and [`Guard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and ends the wait or releases in the background.
    fn with<'a, F, W, T>(&'a self, work: F) -> WorkFuture<'a, T>
    where
        F: FnOnce(Self::Hold) -> W + Send + 'a,
        W: Future<Output = T> + Send + 'a,
        T: Send + 'a,
    {
        Box::pin(async move { work_and_release(self.lock().await?, work).await })
    }
}

/// Implements [`Lock`] through the lock's own methods. By default, they have the trait's names.
macro_rules! impl_lock {
    ($type:ty, $guard:ty) => {
        $crate::client::lock::impl_lock!($type, $guard, lock, try_lock, try_lock_for);
    };
    ($type:ty, $guard:ty, $lock:ident, $try_lock:ident, $try_lock_for:ident) => {
        impl $crate::client::lock::Lock for $type {
            type Hold = <$guard as std::ops::Deref>::Target;
            type Guard = $guard;

            fn lock(&self) -> impl Future<Output = Result<$guard, Error>> + Send {
                self.$lock()
            }

            fn try_lock(&self) -> impl Future<Output = Result<$guard, Error>> + Send {
                self.$try_lock()
            }

            fn try_lock_for(&self, timeout: Duration) -> impl Future<Output = Result<$guard, Error>> + Send {
                self.$try_lock_for(timeout)
            }
        }
    };
}

pub(crate) use impl_lock;
