//! The guard for a multi-lock or quorum lock, and the code that releases its members.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::held::CompositeHeld;
use super::state::CompositeState;
use crate::client::guard::guard_methods;
use crate::client::held_guard::HeldGuard;
use crate::contract::loss::LossReason;
use crate::error::{Error, ErrorKind};
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// An acquired member's label and guard.
pub(crate) type AcquiredMember = (Arc<str>, HeldGuard);

/// The reply channel for a request to release all members.
pub(crate) type ReleaseReply = oneshot::Sender<ReleaseReport>;

/// A guard for a locked [`MultiLock`](crate::composite::MultiLock) or
/// [`QuorumLock`](crate::composite::QuorumLock).
///
/// The guard dereferences to [`CompositeHeld`]. Dropping it releases all members in the background,
/// even if you drop it outside a runtime. Any errors are ignored. If a release does not get
/// through, that member is freed when its session expires.
///
/// [`CompositeGuard::release`] releases all members concurrently, even if the lock has been lost.
/// If the call returns an error, the message lists each member whose release failed. Releasing a
/// quorum lock succeeds even if a minority of the members don't confirm. The call stops waiting for
/// those members after the [member timeout](crate::composite::QuorumLock::member_timeout).
#[must_use = "dropping the guard releases the lock; keep it in a named variable, as `let _ =` drops it too"]
pub struct CompositeGuard {
    inner: Acquired,
}

guard_methods!(CompositeGuard, CompositeHeld);

impl CompositeGuard {
    pub(crate) fn new(state: Arc<CompositeState>, owner: MemberOwner) -> Self {
        Self { inner: Acquired { held: CompositeHeld { state }, owner: Some(owner) } }
    }
}

/// The owner of the members' guards. Dropping this value releases the members.
pub(crate) enum MemberOwner {
    /// The guard owns all members, in lock order.
    Guard(Vec<AcquiredMember>),
    /// A task owns the members and releases them when it receives a message.
    Task(oneshot::Sender<ReleaseReply>),
}

struct Acquired {
    held: CompositeHeld,
    /// `None` once the release has begun.
    owner: Option<MemberOwner>,
}

impl Acquired {
    fn held(&self) -> &CompositeHeld {
        &self.held
    }

    async fn release(mut self) -> Result<(), Error> {
        let state = &self.held.state;
        // Record an unnoticed loss before the releases end the remaining holds.
        let end = state.end(LossReason::Released);

        let report = match self.owner.take() {
            Some(MemberOwner::Guard(acquired)) => Some(release_all(acquired).await),
            Some(MemberOwner::Task(task)) => {
                let (reply, report) = oneshot::channel();
                let is_sent = task.send(reply).is_ok();
                if is_sent { report.await.ok() } else { None }
            }
            None => None,
        };

        if end.reason != LossReason::Released {
            let unconfirmed = report.map(|report| report.unconfirmed).unwrap_or_default();
            return Err(with_more(end.error.with_operation("release"), unconfirmed));
        }

        let Some(report) = report else {
            let detail = LossReason::DriverGone.to_string();
            return Err(state.add_context(Error::new(ErrorKind::Indeterminate, "release", detail)));
        };
        report.into_result(state.required)
    }
}

impl Drop for Acquired {
    fn drop(&mut self) {
        // If the lock was lost without anyone noticing, it still counts as lost. The members are
        // released after this call.
        self.held.state.end(LossReason::Released);

        // A task may own the members and drop them later.
        for member in &self.held.state.holds(|_| true) {
            member.state().mark_leaving();
        }

        // Release the first member last, so that its next holder finds the others free.
        if let Some(MemberOwner::Guard(acquired)) = &mut self.owner {
            acquired.reverse();
        }
    }
}

/// The outcomes of releasing the members. Each error identifies its member.
#[derive(Debug, Default)]
pub(crate) struct ReleaseReport {
    confirmed: usize,
    lost: Vec<Error>,
    unconfirmed: Vec<Error>,
    /// How many releases can go unconfirmed while still leaving the lock free.
    tolerated: usize,
}

impl ReleaseReport {
    /// Returns the outcome for a lock that needs `required` members.
    fn into_result(self, required: usize) -> Result<(), Error> {
        let Self { confirmed, mut lost, unconfirmed, tolerated } = self;
        if confirmed + unconfirmed.len() >= required {
            lost.clear();
        }
        if lost.is_empty() && unconfirmed.len() <= tolerated {
            return Ok(());
        }

        let mut failures = lost.into_iter().chain(unconfirmed);
        match failures.next() {
            Some(first) => Err(with_more(first, failures)),
            None => Ok(()),
        }
    }
}

/// Appends the messages of the other errors.
fn with_more(error: Error, more: impl IntoIterator<Item = Error>) -> Error {
    let mut detail = error.detail().to_owned();
    for more in more {
        detail.push_str(&format!("; {more}"));
    }
    error.with_detail(detail)
}

/// Releases all members concurrently, starting with the last, and waits for all replies.
pub(crate) async fn release_all(mut acquired: Vec<AcquiredMember>) -> ReleaseReport {
    acquired.reverse();
    release_members(acquired, 0, Duration::MAX).await
}

/// Releases all members concurrently. Stops waiting after `timeout` in total, provided at most
/// `tolerated` releases are unconfirmed.
///
/// Dropping the future still releases all members: a polled release continues, and an unpolled
/// release drops its guard.
pub(crate) async fn release_members(
    acquired: Vec<AcquiredMember>,
    tolerated: usize,
    timeout: Duration,
) -> ReleaseReport {
    let deadline = deadline_after(Instant::now(), timeout);

    // A member counts as unconfirmed until its reply arrives.
    let mut outcomes: Vec<_> = (acquired.iter())
        .map(|(label, guard)| (label.clone(), Err(guard.held().state().unconfirmed_release_error(None))))
        .collect();
    let mut unconfirmed = outcomes.len();

    // Unconstrained, or all ready releases are polled again each time tokio's budget runs out.
    let mut releases: FuturesUnordered<_> = (acquired.into_iter().enumerate())
        .map(|(index, (_, guard))| unconstrained(async move { (index, guard.release().await) }))
        .collect();

    let is_unconfirmed = |error: &Error| error.kind() != ErrorKind::Lost;
    while !releases.is_empty() {
        let give_up = if unconfirmed <= tolerated { deadline } else { None };

        tokio::select! {
            biased;
            Some((index, outcome)) = releases.next() => {
                if !outcome.as_ref().is_err_and(is_unconfirmed) {
                    unconfirmed -= 1;
                }

                let (_label, recorded) = &mut outcomes[index];
                *recorded = outcome;
            }
            () = sleep_until_deadline(give_up) => break,
        }
    }

    outcomes.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut report = ReleaseReport { tolerated, ..ReleaseReport::default() };
    for (label, outcome) in outcomes {
        match outcome {
            Ok(()) => report.confirmed += 1,
            Err(error) if is_unconfirmed(&error) => report.unconfirmed.push(error.with_member(&label)),
            Err(error) => report.lost.push(error.with_member(&label)),
        }
    }
    report
}
