//! The guard of a quorum lock.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::QuorumLock;
use super::acquire::MemberRequest;
use super::held::{QuorumHeld, QuorumHoldState};
use super::maintenance::{QuorumMaintenance, ReleaseReply};
use crate::client::coordinator::HeldGuard;
use crate::client::guard::{Guard, Sealed, SharedGuard};
use crate::contract::session_deadline::LossReason;
use crate::error::{Error, ErrorKind, ReleaseError};
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// The failed releases. `majority_confirmed` is `true` if a majority remains without the
/// unconfirmed members.
#[derive(Debug, Default)]
pub(super) struct ReleaseReport {
    failures: Vec<(Arc<str>, ReleaseError)>,
    majority_confirmed: bool,
}

/// Releases all members concurrently. Stops waiting after `timeout` in total, provided at most
/// `tolerated_failures` releases are unconfirmed.
///
/// Dropping the future still releases all members: a polled release continues, and an unpolled
/// release drops its guard.
pub(super) async fn release(
    acquired: Vec<(Arc<str>, HeldGuard)>,
    tolerated_failures: usize,
    timeout: Duration,
) -> ReleaseReport {
    let deadline = deadline_after(Instant::now(), timeout);
    let mut waited_for: Vec<_> =
        acquired.iter().map(|(label, guard)| Some((label.clone(), guard.held().clone()))).collect();
    let mut releases: FuturesUnordered<_> = (acquired.into_iter().enumerate())
        .map(|(index, (_, guard))| async move { (index, guard.release().await) })
        .collect();
    let mut report = ReleaseReport::default();
    let mut unconfirmed = 0;
    loop {
        let give_up = deadline.filter(|_| unconfirmed + releases.len() <= tolerated_failures);
        let released = tokio::select! {
            biased;
            released = releases.next() => released,
            () = sleep_until_deadline(give_up) => None,
        };
        let Some((index, outcome)) = released else { break };
        if let (Some((label, _)), Err(error)) = (waited_for[index].take(), outcome) {
            unconfirmed += usize::from(!error.is_lost());
            report.failures.push((label.clone(), error.with_member(&label)));
        }
    }
    for (label, held) in waited_for.into_iter().flatten() {
        unconfirmed += 1;
        report.failures.push((
            label.clone(),
            ReleaseError::Unknown(held.state().unconfirmed_release_error(None)).with_member(&label),
        ));
    }
    report.failures.sort_by(|(a, _), (b, _)| a.cmp(b));
    report.majority_confirmed = unconfirmed <= tolerated_failures;
    report
}

/// The guard of at least a majority of a [`QuorumLock`]'s members. Dereferences to [`QuorumHeld`].
///
/// Dropping the guard releases all members in the background, ignores errors and needs no runtime.
/// [`QuorumGuard::release`] waits and reports errors. Each member's TTL is the fallback for both.
#[must_use = "dropping the guard releases the lock immediately"]
pub struct QuorumGuard {
    held: QuorumHeld,
    /// `None` once the release is requested.
    release: Option<oneshot::Sender<ReleaseReply>>,
}

impl QuorumGuard {
    /// `acquired` must not be empty.
    pub(super) fn new(
        lock: &QuorumLock,
        acquired: Vec<(usize, HeldGuard)>,
        pending: FuturesUnordered<MemberRequest>,
    ) -> Self {
        let driver = acquired[0].1.coordinator().engine().driver.clone();
        let mut guards: Vec<_> = lock.members.iter().map(|_| None).collect();
        for (index, guard) in acquired {
            guards[index] = Some(guard);
        }
        let slots = (lock.members.iter().zip(&guards))
            .map(|(member, guard)| (member.label.clone(), guard.as_ref().map(|guard| guard.held().clone())));
        let state = Arc::new(QuorumHoldState::new(lock.name.clone(), lock.majority(), slots));
        let maintenance = QuorumMaintenance::new(state.clone(), lock.clone(), guards, pending);
        let (release, released) = oneshot::channel();
        driver.handle().spawn(maintenance.run(released));
        Self { held: QuorumHeld::new(state), release: Some(release) }
    }

    /// Returns an owned, cloneable handle to the hold, for tasks working under the lock.
    pub fn held(&self) -> QuorumHeld {
        self.held.clone()
    }

    /// Releases all members and waits for their services to confirm.
    ///
    /// If only a minority is unconfirmed, the call succeeds after at most the [member
    /// timeout](QuorumLock::member_timeout). The remaining entries are withdrawn in the background.
    ///
    /// # Errors
    /// [`QuorumReleaseError`] if the lock was already lost, or if too few members confirmed within
    /// their request timeouts to free a majority. The error lists each failed member.
    ///
    /// # Cancel safety
    /// Once polled, all releases continue even if the future is dropped.
    pub async fn release(mut self) -> Result<(), QuorumReleaseError> {
        let end = self.held.state().end(LossReason::Released);
        let (asked, report) = oneshot::channel();
        let sent = self.release.take().is_some_and(|release| release.send(asked).is_ok());
        // `None` if the driver's runtime has shut down.
        let report = if sent { report.await.ok() } else { None };
        let ReleaseReport { failures, majority_confirmed } = report.unwrap_or_default();
        let state = self.held.state();
        let error = if end.reason != LossReason::Released {
            state.error("release", &end)
        } else if majority_confirmed {
            return Ok(());
        } else {
            let detail = "too few members have confirmed the release";
            Error::new(ErrorKind::Unavailable, "release", detail).with_name(state.name().clone())
        };
        Err(QuorumReleaseError { error, failures })
    }

    /// Converts the guard into a cloneable guard. The last clone releases the lock.
    pub fn share(self) -> SharedGuard<Self> {
        SharedGuard::new(self)
    }
}

impl Drop for QuorumGuard {
    fn drop(&mut self) {
        // An unnoticed loss stays a loss. The channel then closes and wakes the maintenance task.
        self.held.state().end(LossReason::Released);
    }
}

impl Guard for QuorumGuard {
    type ReleaseError = QuorumReleaseError;

    async fn release(self) -> Result<(), QuorumReleaseError> {
        QuorumGuard::release(self).await
    }
}

impl Sealed for QuorumGuard {}

impl Deref for QuorumGuard {
    type Target = QuorumHeld;

    fn deref(&self) -> &QuorumHeld {
        &self.held
    }
}

impl fmt::Debug for QuorumGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("QuorumGuard").field(&self.held).finish()
    }
}

/// A quorum lock was lost before its release, or too few members confirmed the release.
#[derive(Debug, Clone)]
pub struct QuorumReleaseError {
    error: Error,
    failures: Vec<(Arc<str>, ReleaseError)>,
}

impl QuorumReleaseError {
    /// Returns the label and error of each member that was still held but failed to release.
    pub fn failures(&self) -> impl ExactSizeIterator<Item = (&str, &ReleaseError)> {
        self.failures.iter().map(|(label, error)| (&**label, error))
    }

    /// Returns `true` if the lock was lost before the release.
    pub fn is_lost(&self) -> bool {
        self.error.kind() == ErrorKind::Lost
    }
}

impl fmt::Display for QuorumReleaseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)?;
        for (_, error) in &self.failures {
            write!(f, "; {error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for QuorumReleaseError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.failures.first().and_then(|(_, error)| error.source())
    }
}

impl From<QuorumReleaseError> for Error {
    fn from(error: QuorumReleaseError) -> Self {
        error.error
    }
}
