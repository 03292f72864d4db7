//! The methods common to all guards, and guards with shared ownership.
//!
//! # Implementation
//!
//! A [`SharedGuard`] wraps the guard in an `Arc`. The last owner releases or drops the guard, and
//! [`Arc::into_inner`] ensures that exactly one owner is last, even if several finish concurrently.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::engine::hold::{Hold, WorkFuture, work_ignoring_stop};
use crate::error::{Error, ErrorKind};

/// A trait for writing code that works with any kind of lock guard.
///
/// You only need this trait in generic code, since each guard also provides these methods directly.
/// A guard dereferences to its [`Hold`]. If your function needs a fencing token, use the bound
/// `G: Guard<Target = Held>`:
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::{Error, Guard, Held};
///
/// async fn report<G: Guard<Target = Held>>(guard: G) -> Result<(), Error> {
///     guard.with(async |held| println!("token {}", held.fencing_token())).await
/// }
///
/// # async fn example(coordinator: leasehold::Coordinator) -> Result<(), Error> {
/// report(coordinator.mutex("a").lock().await?).await?;
/// report(coordinator.rw_lock("b").read().await?).await?;
/// # Ok(()) }
/// ```
pub trait Guard: Deref<Target: Hold> + fmt::Debug + Sized + Send + Sync + 'static {
    /// Returns a cloneable handle that you can pass to tasks running under the lock.
    fn held(&self) -> Self::Target {
        (**self).clone()
    }

    /// Releases the lock and waits for the service to confirm it.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost), along with the [reason](Error::loss_reason), if the lock had
    ///   already been lost. The last part of your critical section may have run without the lock.
    /// - [`Indeterminate`](ErrorKind::Indeterminate) if the service does not confirm the release
    ///   within the request timeout. The release continues in the background.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped.
    #[doc(alias = "unlock")]
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Runs `work` while the lock is held, then releases the lock.
    ///
    /// If the lock is lost before `work` finishes, `work` is dropped at its current await point. If
    /// the lock has already been lost, `work` isn't called at all.
    ///
    /// # Errors
    /// Returns [`Lost`](ErrorKind::Lost) if the lock was lost at any point before it was released.
    /// If the service doesn't confirm the release in time, no error is returned and the release
    /// continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases the lock in the background.
    fn with<'a, F, W, T>(self, work: F) -> WorkFuture<'a, T>
    where
        F: FnOnce(Self::Target) -> W + Send + 'a,
        W: Future<Output = T> + Send + 'a,
        T: Send + 'a,
    {
        Box::pin(work_and_release(self, work))
    }

    /// Converts this guard into a cloneable one that releases the lock when the last clone is gone.
    fn share(self) -> SharedGuard<Self> {
        SharedGuard { guard: Arc::new(self) }
    }
}

/// Like [`Guard::with`], but doesn't require `work` to be `Send`.
///
/// This is useful when you implement your own [`Guard`].
///
/// # Errors
/// Returns the same errors as [`Guard::with`].
///
/// # Cancel safety
/// As with [`Guard::with`], dropping the future drops `work` and releases the lock in the
/// background.
pub async fn work_and_release<G, F, W>(guard: G, work: F) -> Result<W::Output, Error>
where
    G: Guard,
    F: FnOnce(G::Target) -> W,
    W: Future,
{
    let output = work_ignoring_stop(&*guard, work).await?;
    match guard.release().await {
        Err(error) if error.kind() != ErrorKind::Indeterminate => Err(error),
        _ => Ok(output),
    }
}

/// A cloneable guard that releases its lock when the last clone is gone.
///
/// Use this where you would otherwise reach for a reentrant lock. If a function may be called with
/// the lock already held, have it take a `SharedGuard` (or a reference to one) instead of locking
/// again. The guard proves that the lock was acquired:
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::{Coordinator, Error, MutexGuard, SharedGuard};
///
/// async fn transfer(coordinator: &Coordinator) -> Result<(), Error> {
///     let accounts = coordinator.mutex("accounts").lock().await?.share();
///     deposit(&accounts); // borrow for a call
///     let audit = tokio::spawn(report(accounts.clone())); // clone for another task
///     accounts.release().await?; // the last clone releases the lock
///     audit.await.expect("no panic");
///     Ok(())
/// }
///
/// fn deposit(accounts: &SharedGuard<MutexGuard>) {
///     println!("with token {}", accounts.fencing_token());
/// }
///
/// async fn report(accounts: SharedGuard<MutexGuard>) {
///     assert!(accounts.is_held());
/// }
/// ```
///
/// **This is not a reentrant lock.** The lock belongs to the clones rather than to a task or
/// thread, because tasks move between threads and each thread runs many tasks. If you lock the same
/// name again, the call waits even if you own a clone. There is no mutual exclusion between the
/// clones, and they all have the same fencing token.
///
/// If you forget to drop a clone, the lock stays held. If the lock is lost, all clones lose it at
/// the same time.
#[must_use = "dropping the last clone releases the lock; keep it in a named variable, as `let _ =` drops it too"]
pub struct SharedGuard<G> {
    guard: Arc<G>,
}

impl<G: Guard> SharedGuard<G> {
    /// Returns a cloneable handle for observing the lock without keeping it held.
    pub fn held(&self) -> G::Target {
        (**self.guard).clone()
    }

    /// Gives up this clone, and releases the lock if no other clones remain.
    ///
    /// If this is the last clone, the method waits for the service to confirm the release.
    /// Otherwise, it returns immediately and the lock stays held.
    ///
    /// # Errors
    /// Returns the same errors as [`Guard::release`]. Once this process has noticed that the lock
    /// is lost, releasing any clone returns an error, even if other clones remain.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped. Dropping the
    /// future without polling it simply drops this clone.
    #[doc(alias = "unlock")]
    pub async fn release(self) -> Result<(), Error> {
        // Check first, because the last clone may release as soon as this clone is gone.
        let checked = self.check_ignoring_stop();
        match Arc::into_inner(self.guard) {
            Some(guard) => guard.release().await,
            None => checked.map_err(|error| error.with_operation("release")),
        }
    }

    /// Runs `work` while the lock is held, then [releases](SharedGuard::release) this clone.
    ///
    /// # Errors
    /// Returns the same errors as [`Guard::with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and this clone.
    pub async fn with<F, W>(self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(G::Target) -> W,
        W: Future,
    {
        work_and_release(self, work).await
    }

    /// Returns the inner guard if this is the only clone.
    ///
    /// # Errors
    /// Returns `self` if there are other clones.
    pub fn try_unwrap(self) -> Result<G, Self> {
        Arc::try_unwrap(self.guard).map_err(|guard| Self { guard })
    }
}

impl<G: Guard> Guard for SharedGuard<G> {
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send {
        self.release()
    }
}

impl<G> Clone for SharedGuard<G> {
    fn clone(&self) -> Self {
        Self { guard: self.guard.clone() }
    }
}

impl<G: Guard> Deref for SharedGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: fmt::Debug> fmt::Debug for SharedGuard<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedGuard").field(&self.guard).finish()
    }
}

/// Implements [`Guard`], the matching inherent methods, `Debug` and `Deref` for a struct whose
/// `inner` field has `held` and `release` methods. The hold type defaults to [`Held`](crate::Held).
macro_rules! guard_methods {
    ($guard:ident) => {
        $crate::client::guard::guard_methods!($guard, $crate::engine::held::Held);
    };
    ($guard:ident, $held:ty) => {
        impl $guard {
            /// Returns a cloneable handle that you can pass to tasks running under the lock.
            pub fn held(&self) -> $held {
                self.inner.held().clone()
            }

            /// Runs `work` while the lock is held, then releases the lock.
            ///
            /// If the lock is lost before `work` finishes, `work` is dropped at its current await
            /// point. See [`Mutex::try_lock_for`](crate::Mutex::try_lock_for) for an example.
            ///
            /// # Errors
            /// Returns [`Lost`](crate::ErrorKind::Lost) if the lock was lost at any point before it
            /// was released. If the service doesn't confirm the release in time, no error is
            /// returned and the release continues in the background.
            ///
            /// # Cancel safety
            /// Dropping the future drops `work` and releases the lock in the background.
            pub async fn with<F, W>(self, work: F) -> Result<W::Output, $crate::error::Error>
            where
                F: FnOnce($held) -> W,
                W: Future,
            {
                $crate::client::guard::work_and_release(self, work).await
            }

            /// Releases the lock and waits for the service to confirm it.
            ///
            /// # Errors
            /// - [`Lost`](crate::ErrorKind::Lost) if the lock had already been lost.
            /// - [`Indeterminate`](crate::ErrorKind::Indeterminate) if the service does not confirm
            ///   within the request timeout. The release continues in the background.
            ///
            /// # Cancel safety
            /// After the first poll, the release continues even if the future is dropped.
            #[doc(alias = "unlock")]
            pub async fn release(self) -> Result<(), $crate::error::Error> {
                self.inner.release().await
            }

            /// Converts this guard into a cloneable one that releases the lock when the last clone
            /// is gone.
            pub fn share(self) -> $crate::client::guard::SharedGuard<Self> {
                $crate::client::guard::Guard::share(self)
            }
        }

        impl $crate::client::guard::Guard for $guard {
            fn release(self) -> impl Future<Output = Result<(), $crate::error::Error>> + Send {
                self.release()
            }
        }

        impl std::ops::Deref for $guard {
            type Target = $held;

            fn deref(&self) -> &$held {
                self.inner.held()
            }
        }

        impl std::fmt::Debug for $guard {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_tuple(stringify!($guard)).field(self.inner.held()).finish()
            }
        }
    };
}

pub(crate) use guard_methods;
