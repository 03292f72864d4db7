//! The hold of a multi-lock or a quorum lock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::member::CompositeMember;
use super::state::CompositeState;
use crate::contract::fencing_token::FencingToken;
use crate::contract::loss::Loss;
use crate::engine::hold::{Hold, work_ignoring_stop, work_unless_stopped};
use crate::error::Error;

/// A handle for checking whether a [`MultiLock`](crate::composite::MultiLock) or
/// [`QuorumLock`](crate::composite::QuorumLock) is still held.
///
/// The handle is owned, `'static` and cheap to clone, but only the guard keeps the members locked.
/// A multi-lock needs all of its members, while a quorum lock needs a majority. As soon as you hold
/// fewer members than required, the lock is permanently lost.
///
/// There is no fencing token for the lock as a whole. Instead, each member of a multi-lock has its
/// own [token](CompositeHeld::member_fencing_token).
///
/// ```compile_fail,E0599
/// # fn example(held: leasehold_core::composite::CompositeHeld) {
/// held.fencing_token();
/// # }
/// ```
#[derive(Clone)]
pub struct CompositeHeld {
    pub(super) state: Arc<CompositeState>,
}

impl CompositeHeld {
    /// Returns all members in lock order: by label, then namespace, then name.
    ///
    /// ```
    /// # async fn example(held: leasehold_core::composite::CompositeHeld) {
    /// held.lost().await;
    /// for member in held.members().iter().filter(|member| !member.is_held()) {
    ///     eprintln!("{member}");
    /// }
    /// # }
    /// ```
    pub fn members(&self) -> Vec<CompositeMember> {
        self.state.members()
    }

    /// Returns the member with the given label and name.
    ///
    /// Returns `None` if no member matches, or if there are matching members in more than one
    /// namespace.
    pub fn member(&self, label: impl AsRef<str>, name: impl AsRef<str>) -> Option<CompositeMember> {
        self.state.member(label.as_ref(), name.as_ref())
    }

    /// Returns the fencing token for one [member](CompositeHeld::member) of a multi-lock.
    ///
    /// For a quorum lock, this returns `None`. [`CompositeMember::held`] explains why.
    pub fn member_fencing_token(
        &self,
        label: impl AsRef<str>,
        name: impl AsRef<str>,
    ) -> Option<FencingToken> {
        self.member(label, name)?.fencing_token()
    }

    /// Returns `true` if you still hold enough members to keep the lock.
    ///
    /// This check uses the members' local deadlines. See [`Held::is_held`](crate::Held::is_held)
    /// for its limitations.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.state.check_members().is_none()
    }

    /// Returns how much longer the lock would stay held if none of its members were renewed again.
    ///
    /// The result is based on the members' local deadlines, which move forward with each renewal.
    /// Returns zero if the lock is not held.
    pub fn remaining(&self) -> Duration {
        if !self.is_held() {
            return Duration::ZERO;
        }

        let mut remaining: Vec<_> =
            self.state.holds(|_| true).iter().map(|held| held.state().remaining()).collect();
        remaining.sort_unstable_by(|a, b| b.cmp(a));

        // With m required members, the lock lasts as long as the m-th longest hold.
        remaining.get(self.state.required - 1).copied().unwrap_or_default()
    }

    /// Waits until the lock is no longer held and returns the reason.
    ///
    /// If several members were lost, the result describes the one that comes first in the lock
    /// order. All callers get the same result. If the guard released the lock, the reason is
    /// [`Released`](crate::LossReason::Released). Use [`CompositeHeld::members`] to find out what
    /// happened to each member.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn lost(&self) -> impl Future<Output = Loss> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.wait_ended().await }
    }

    /// Waits until the lock is either within `margin` of expiring or no longer held.
    ///
    /// See [`Held::expiring`](crate::Held::expiring) for details.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub fn expiring(&self, margin: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let state = self.state.clone();
        async move { state.wait_expiring(margin).await }
    }

    /// Returns a token that is cancelled when the lock is no longer held.
    ///
    /// The token is also cancelled when a member's coordinator starts to shut down, unless enough
    /// other members remain to keep the lock held.
    ///
    /// See [`Held::cancellation_token`](crate::Held::cancellation_token) for details.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.state.stop_token().child_token()
    }

    /// Checks whether your task should keep running.
    ///
    /// See [`Held::check_stop`](crate::Held::check_stop) for details.
    ///
    /// # Errors
    /// Returns [`Stopped`](crate::ErrorKind::Stopped) if the lock is no longer held or the
    /// cancellation token has been cancelled.
    pub fn check_stop(&self) -> Result<(), Error> {
        Hold::check_stop(self)
    }

    /// Waits for `future`, returning early if your task should stop.
    ///
    /// See [`Held::unless_stopped`](crate::Held::unless_stopped) for details.
    ///
    /// # Errors
    /// Same as [`Self::check_stop`].
    ///
    /// # Cancel safety
    /// Dropping the returned future drops `future`.
    pub fn unless_stopped<F: Future>(&self, future: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_unless_stopped(self, future)
    }

    /// Runs `work` while the lock is held, ignoring stop requests. See
    /// [`Held::run_ignoring_stop`](crate::Held::run_ignoring_stop).
    ///
    /// # Errors
    /// If the hold ends before `work` finishes, `work` is dropped at its current await point and
    /// you get a [`Lost`](crate::ErrorKind::Lost) error that lists the lost members. Requests that
    /// were already sent can still take effect.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`.
    pub fn run_ignoring_stop<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, Error>> {
        work_ignoring_stop(self, |_| work)
    }
}

impl Hold for CompositeHeld {
    fn is_held(&self) -> bool {
        self.is_held()
    }

    fn check_ignoring_stop(&self) -> Result<(), Error> {
        match self.state.check_members() {
            Some(end) => Err(end.error),
            None => Ok(()),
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

impl fmt::Debug for CompositeHeld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CompositeHeld")
            .field("members", &self.members())
            .field("ended", &self.state.check_members().map(|end| end.reason))
            .finish()
    }
}
