//! The methods common to all guards, and guards with shared ownership.
//!
//! # Implementation
//!
//! A [`SharedGuard`] is an `Arc` of the guard. Even if owners finish concurrently, exactly one is
//! the last ([`Arc::into_inner`]). The last owner releases or drops the guard.

use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;

/// The common interface of all guards. This trait is sealed.
#[allow(private_bounds)]
pub trait Guard: Deref<Target: Clone> + Sealed + Sized + Send + Sync + 'static {
    /// The error of a failed release.
    type ReleaseError;

    /// Releases the lock and waits for the service's confirmation.
    ///
    /// # Errors
    /// As the guard's own `release`.
    ///
    /// # Cancel safety
    /// As the guard's own `release`.
    fn release(self) -> impl Future<Output = Result<(), Self::ReleaseError>> + Send;
}

pub(crate) trait Sealed {}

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
    pub(crate) fn new(guard: G) -> Self {
        Self { guard: Arc::new(guard) }
    }

    /// Returns a cloneable handle that observes the hold without keeping the lock.
    pub fn held(&self) -> G::Target {
        (**self.guard).clone()
    }

    /// Releases this clone. The last clone releases the lock, waits for the service's confirmation
    /// and returns `true`. Any earlier clone returns `false` immediately, and the hold continues.
    ///
    /// # Errors
    /// As the guard's `release`. Only the last clone can fail.
    ///
    /// # Cancel safety
    /// After the first poll, the release continues even if the future is dropped. Dropping the
    /// future earlier drops this clone.
    pub async fn release(self) -> Result<bool, G::ReleaseError> {
        match Arc::into_inner(self.guard) {
            Some(guard) => guard.release().await.map(|()| true),
            None => Ok(false),
        }
    }

    /// Returns the inner guard if this is the only clone.
    ///
    /// # Errors
    /// Returns `self` if more clones exist.
    pub fn try_unwrap(self) -> Result<G, Self> {
        Arc::try_unwrap(self.guard).map_err(|guard| Self { guard })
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

/// Implements the common guard methods, `Debug`, and `Deref` to [`Held`](crate::Held), for a struct
/// with the field `inner: HeldGuard`.
macro_rules! guard_methods {
    ($guard:ident) => {
        impl $guard {
            /// Returns a cloneable handle to the hold, for tasks that work under the lock.
            pub fn held(&self) -> $crate::engine::held::Held {
                self.inner.held().clone()
            }

            /// Releases the hold and waits for the service's confirmation.
            ///
            /// # Errors
            /// [`ReleaseError::Lost`](crate::ReleaseError::Lost) if the hold was already lost.
            /// [`ReleaseError::Unknown`](crate::ReleaseError::Unknown) if the service does not
            /// confirm within the request timeout; the release continues in the background.
            ///
            /// # Cancel safety
            /// After the first poll, the release continues even if the future is dropped.
            pub async fn release(self) -> Result<(), $crate::error::ReleaseError> {
                self.inner.release().await
            }

            /// Converts this guard into a cloneable guard. The last clone releases the hold.
            pub fn share(self) -> $crate::client::guard::SharedGuard<Self> {
                $crate::client::guard::SharedGuard::new(self)
            }
        }

        impl $crate::client::guard::Guard for $guard {
            type ReleaseError = $crate::error::ReleaseError;

            async fn release(self) -> Result<(), $crate::error::ReleaseError> {
                self.inner.release().await
            }
        }

        impl $crate::client::guard::Sealed for $guard {}

        impl std::ops::Deref for $guard {
            type Target = $crate::engine::held::Held;

            fn deref(&self) -> &$crate::engine::held::Held {
                self.inner.held()
            }
        }

        impl std::fmt::Debug for $guard {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_tuple(stringify!($guard)).field(&self.inner).finish()
            }
        }
    };
}

pub(crate) use guard_methods;
