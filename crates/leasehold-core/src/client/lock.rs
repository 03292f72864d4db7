//! The interface shared by all exclusive locks.

use std::fmt;
use std::time::Duration;

use crate::client::guard::{Guard, work_and_release};
use crate::engine::hold::{Hold, WorkFuture};
use crate::error::Error;

/// A trait for writing code that works with any exclusive lock.
///
/// The guarantees depend on the lock type, so refer to its documentation. [`RwLock`](crate::RwLock)
/// implements this trait by taking the write lock. [`Semaphore`](crate::Semaphore) allows several
/// holders and therefore doesn't implement `Lock`, although its permits do implement [`Guard`]. If
/// your function needs a fencing token, use the bound `L: Lock<Hold = Held>`.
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
///
/// This trait can't be used with `dyn`. Its futures are `Send`, so your closure and its future must
/// be too. To forward a closure, use `FnOnce`, because `AsyncFnOnce` can't require a `Send` future:
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// # use leasehold::{Error, Lock};
/// async fn locked<L, F, W>(lock: &L, work: F) -> Result<W::Output, Error>
/// where
///     L: Lock,
///     F: FnOnce(L::Hold) -> W + Send,
///     W: Future<Output: Send> + Send,
/// {
///     lock.with(work).await
/// }
/// ```
#[doc(alias = "InterProcessLock")]
pub trait Lock: Clone + fmt::Debug + Send + Sync + 'static {
    /// The handle that is passed to your closure.
    type Hold: Hold;
    /// The guard that keeps the lock held.
    type Guard: Guard<Target = Self::Hold>;

    /// Acquires the lock, waiting for as long as it takes.
    ///
    /// # Errors
    /// Returns the same errors as the corresponding inherent method, such as
    /// [`Mutex::lock`](crate::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the acquisition without leaving the lock held.
    fn lock(&self) -> impl Future<Output = Result<Self::Guard, Error>> + Send;

    /// Acquires the lock if it is free.
    ///
    /// # Errors
    /// Returns [`Busy`](crate::ErrorKind::Busy) if the lock is busy. For other errors, see the
    /// corresponding inherent method, such as [`Mutex::try_lock`](crate::Mutex::try_lock).
    ///
    /// # Cancel safety
    /// Dropping the future has the same effect as for [`Lock::lock`].
    fn try_lock(&self) -> impl Future<Output = Result<Self::Guard, Error>> + Send;

    /// Acquires the lock, waiting at most `timeout`.
    ///
    /// # Errors
    /// Returns [`Busy`](crate::ErrorKind::Busy) if the lock is still busy after `timeout`. For
    /// other errors, see the corresponding inherent method, such as
    /// [`Mutex::try_lock_for`](crate::Mutex::try_lock_for).
    ///
    /// # Cancel safety
    /// Dropping the future has the same effect as for [`Lock::lock`].
    fn try_lock_for(&self, timeout: Duration) -> impl Future<Output = Result<Self::Guard, Error>> + Send;

    /// Acquires the lock, runs `work` while holding it, and then releases it.
    ///
    /// # Errors
    /// Returns the same errors as [`Lock::lock`] and [`Guard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`. If the call has already acquired the lock, the lock is
    /// released in the background. Otherwise, the acquisition is cancelled.
    fn with<'a, F, W, T>(&'a self, work: F) -> WorkFuture<'a, T>
    where
        F: FnOnce(Self::Hold) -> W + Send + 'a,
        W: Future<Output = T> + Send + 'a,
        T: Send + 'a,
    {
        Box::pin(async move { work_and_release(self.lock().await?, work).await })
    }
}

/// Implements [`Lock`] by forwarding to the lock's inherent methods, which by default have the same
/// names as in the trait.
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
