//! The guard of a multi-lock.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use futures_util::future::join_all;

use super::held::{MemberHeld, MultiHeld};
use crate::client::coordinator::HeldGuard;
use crate::client::guard::{Guard, Sealed, SharedGuard};
use crate::error::{Error, ReleaseError};

/// An acquired member, released in the background on drop.
pub(super) struct AcquiredMember {
    pub(super) held: MemberHeld,
    guard: HeldGuard,
}

impl AcquiredMember {
    pub(super) fn new(label: Arc<str>, guard: HeldGuard) -> Self {
        let namespace = guard.coordinator().namespace().clone();
        Self { held: MemberHeld::new(label, namespace, guard.held().clone()), guard }
    }
}

/// Releases all members concurrently, starting with the last. Returns the failures in lock order.
///
/// Dropping the future still releases all members: a polled release continues, and an unpolled
/// release drops its guard.
pub(super) async fn release(acquired: Vec<AcquiredMember>) -> Vec<(Arc<str>, ReleaseError)> {
    let releases = acquired.into_iter().rev().map(|AcquiredMember { held, guard }| async move {
        let label: Arc<str> = held.label().into();
        guard.release().await.err().map(|error| (label.clone(), error.with_member(&label)))
    });
    join_all(releases).await.into_iter().rev().flatten().collect()
}

/// The guard of all members of a [`MultiLock`](crate::MultiLock). Dereferences to [`MultiHeld`].
///
/// Dropping the guard releases all members in the background, ignores errors and needs no runtime.
/// [`MultiLockGuard::release`] waits and reports errors.
#[must_use = "dropping the guard releases the locks immediately"]
pub struct MultiLockGuard {
    acquired: Vec<AcquiredMember>,
    held: MultiHeld,
}

impl MultiLockGuard {
    /// `acquired` must not be empty.
    pub(super) fn new(acquired: Vec<AcquiredMember>) -> Self {
        acquired.iter().for_each(|acquired| acquired.guard.mark_delivered());
        let members = acquired.iter().map(|acquired| acquired.held.clone()).collect();
        let held = MultiHeld::new(members, acquired[0].guard.coordinator());
        Self { acquired, held }
    }

    /// Returns an owned, cloneable handle to the holds, for tasks working under the lock.
    pub fn held(&self) -> MultiHeld {
        self.held.clone()
    }

    /// Releases all members, starting with the last, and waits for the services to confirm.
    ///
    /// The releases run concurrently, so an unresponsive service delays only its own members.
    ///
    /// # Errors
    /// [`MultiReleaseError`] lists each member that was already lost, or got no confirmation within
    /// its request timeout. The remaining members are released.
    ///
    /// # Cancel safety
    /// Once polled, all releases continue even if the future is dropped.
    pub async fn release(self) -> Result<(), MultiReleaseError> {
        // Record an unnoticed loss before the releases end the remaining holds.
        self.held.loss();
        let failures = release(self.acquired).await;
        if failures.is_empty() { Ok(()) } else { Err(MultiReleaseError { failures }) }
    }

    /// Converts the guard into a cloneable guard. The last clone releases the members.
    pub fn share(self) -> SharedGuard<Self> {
        SharedGuard::new(self)
    }
}

impl Guard for MultiLockGuard {
    type ReleaseError = MultiReleaseError;

    async fn release(self) -> Result<(), MultiReleaseError> {
        MultiLockGuard::release(self).await
    }
}

impl Sealed for MultiLockGuard {}

impl Deref for MultiLockGuard {
    type Target = MultiHeld;

    fn deref(&self) -> &MultiHeld {
        &self.held
    }
}

impl fmt::Debug for MultiLockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MultiLockGuard").field(&self.held).finish()
    }
}

/// The failures of a multi-lock's release.
#[derive(Debug, Clone)]
pub struct MultiReleaseError {
    /// Never empty.
    failures: Vec<(Arc<str>, ReleaseError)>,
}

impl MultiReleaseError {
    /// Returns the label and error of each failed release. Each error names its lock.
    pub fn failures(&self) -> impl ExactSizeIterator<Item = (&str, &ReleaseError)> {
        self.failures.iter().map(|(label, error)| (&**label, error))
    }

    /// Returns `true` if a member was lost before the release.
    pub fn is_lost(&self) -> bool {
        self.failures.iter().any(|(_, error)| error.is_lost())
    }
}

impl fmt::Display for MultiReleaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (_, error)) in self.failures.iter().enumerate() {
            write!(f, "{}{error}", if at == 0 { "" } else { "; " })?;
        }
        Ok(())
    }
}

impl std::error::Error for MultiReleaseError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.failures.first().and_then(|(_, error)| error.source())
    }
}

/// Returns the error of a single member, preferring a lost member.
impl From<MultiReleaseError> for Error {
    fn from(error: MultiReleaseError) -> Self {
        let mut failures = error.failures;
        let at = failures.iter().position(|(_, error)| error.is_lost()).unwrap_or_default();
        failures.swap_remove(at).1.into()
    }
}
