//! The methods common to all guards, and guards with shared ownership.
//!
//! # Implementation
//!
//! A [`SharedGuard`] is an `Arc` of the guard. Even if owners finish concurrently, exactly one is
//! the last ([`Arc::into_inner`]). The last owner releases or drops the guard.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::engine::hold::{Hold, WorkFuture, work_ignoring_stop};
use crate::error::{Error, ErrorKind};

/// The guard of any lock, for generic code. Each guard also has these methods without the trait.
///
/// A guard dereferences to its [`Hold`]. To require a fencing token, write
/// `G: Guard<Target = Held>`.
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
    /// Returns a cloneable handle to the hold, for tasks that work under the lock.
    fn held(&self) -> Self::Target {
        (**self).clone()
    }

    /// Releases the hold and waits for the service's confirmation.
    ///
    /// # Errors
    /// - [`Lost`](ErrorKind::Lost), with its [reason](Error::loss_reason), if the hold was lost
    ///   before the release. The last work may have run without the lock.
    /// - [`Indeterminate`](ErrorKind::Indeterminate) if the service does not confirm within the
    ///   request timeout. The release continues in the background.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped.
    fn release(self) -> impl Future<Output = Result<(), Error>> + Send;

    /// Runs `work` while the hold lasts, and then releases.
    ///
    /// If the hold is lost first, `work` is dropped at its current await point. If the hold is
    /// already lost, `work` is not called.
    ///
    /// # Errors
    /// [`Lost`](ErrorKind::Lost) if the hold was lost during `work` or before the release. A
    /// release that is not confirmed in time is not an error, and continues in the background.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and releases in the background.
    fn with<'a, F, W, T>(self, work: F) -> WorkFuture<'a, T>
    where
        F: FnOnce(Self::Target) -> W + Send + 'a,
        W: Future<Output = T> + Send + 'a,
        T: Send + 'a,
    {
        Box::pin(work_and_release(self, work))
    }

    /// Converts this guard into a cloneable guard. The last clone releases the hold.
    fn share(self) -> SharedGuard<Self> {
        SharedGuard { guard: Arc::new(self) }
    }
}

/// Implements [`Guard::with`], also for work that is not `Send`. For authors of a [`Guard`].
///
/// # Errors
/// Same as [`Guard::with`].
///
/// # Cancel safety
/// Same as [`Guard::with`].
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

/// A cloneable guard. The clones share a hold, which is released with the last clone.
///
/// Use it instead of a reentrant lock. A function takes a `SharedGuard`, or a reference, as proof
/// of the hold, rather than locking a name its caller may have locked already:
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
/// **This is not a reentrant lock.** The hold belongs to the clones, never to a task or thread:
/// tasks move between threads, and a thread runs many tasks. Locking the same name again waits,
/// even if the caller has a clone. The owners do not exclude each other and share the same fencing
/// token.
///
/// A forgotten clone keeps the lock. A loss affects all clones at once.
#[must_use = "dropping the last clone of the guard releases the lock"]
pub struct SharedGuard<G> {
    guard: Arc<G>,
}

impl<G: Guard> SharedGuard<G> {
    /// Returns a cloneable handle that observes the hold without keeping the lock.
    pub fn held(&self) -> G::Target {
        (**self.guard).clone()
    }

    /// Releases this clone. The last clone releases the lock and waits for the service's
    /// confirmation. Any earlier clone returns immediately, and the hold continues.
    ///
    /// # Errors
    /// Same as [`Guard::release`]. Every clone reports a loss that this process has noticed.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped. Dropping the
    /// future earlier drops this clone.
    pub async fn release(self) -> Result<(), Error> {
        // Check first, because the last clone may release as soon as this clone is gone.
        let checked = self.check_ignoring_stop();
        match Arc::into_inner(self.guard) {
            Some(guard) => guard.release().await,
            None => checked.map_err(|error| error.with_operation("release")),
        }
    }

    /// Runs `work` while the hold lasts, and then [releases](SharedGuard::release) this clone.
    ///
    /// # Errors
    /// Same as [`Guard::with`].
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
    /// Returns `self` if more clones exist.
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

/// Implements [`Guard`], the same methods without the trait, `Debug` and `Deref`, for a struct with
/// a field `inner` that has `held` and `release`. The default hold is [`Held`](crate::Held).
macro_rules! guard_methods {
    ($guard:ident) => {
        $crate::client::guard::guard_methods!($guard, $crate::engine::held::Held);
    };
    ($guard:ident, $held:ty) => {
        impl $guard {
            /// Returns a cloneable handle to the hold, for tasks that work under the lock.
            pub fn held(&self) -> $held {
                self.inner.held().clone()
            }

            /// Runs `work` while the hold lasts, and then releases.
            ///
            /// If the hold is lost first, `work` is dropped at its current await point. See
            /// [`Mutex::try_lock_for`](crate::Mutex::try_lock_for) for an example.
            ///
            /// # Errors
            /// [`Lost`](crate::ErrorKind::Lost) if the hold was lost during `work` or before the
            /// release. A release that is not confirmed in time is not an error, and continues in
            /// the background.
            ///
            /// # Cancel safety
            /// Dropping the future drops `work`, and releases in the background.
            pub async fn with<F, W>(self, work: F) -> Result<W::Output, $crate::error::Error>
            where
                F: FnOnce($held) -> W,
                W: Future,
            {
                $crate::client::guard::work_and_release(self, work).await
            }

            /// Releases the hold and waits for the service's confirmation.
            ///
            /// # Errors
            /// - [`Lost`](crate::ErrorKind::Lost) if the hold was lost before the release.
            /// - [`Indeterminate`](crate::ErrorKind::Indeterminate) if the service does not confirm
            ///   within the request timeout. The release continues in the background.
            ///
            /// # Cancel safety
            /// After the first poll, the release continues even if the future is dropped.
            pub async fn release(self) -> Result<(), $crate::error::Error> {
                self.inner.release().await
            }

            /// Converts this guard into a cloneable guard. The last clone releases the hold.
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
