//! Staying a member, whatever happens to the session.
//!
//! # Implementation
//!
//! One task, on the driver, owns the membership of the moment. States:
//!
//! ```text
//! member → (lost) → between → (joined again) → member …
//!    └────────────────┴→ ended: left, coordinator draining, or refused for good
//! ```
//!
//! It publishes them in a `watch` channel and is its only writer. It is woken by the loss of the membership, by a
//! new value, by the drain, and by its [`PersistentMembership`]: a request to leave travels in a channel, whose closing is the
//! drop of the handle. In every state it listens to that one first, so a handle that is dropped while it joins again
//! drops the join, which leaves nothing.
//!
//! *Values.* The newest value stands in a `watch` channel; each new membership begins with it, and a change is
//! marked as seen before it is published, so that one that comes meanwhile is published after it.
//!
//! The task is dropped only with its runtime, and with it the membership; the service removes the entry with the
//! session.

use std::fmt;
use std::future::Future;

use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::member::MemberId;
use super::{Group, Membership};
use crate::contract::contenders::Mode;
use crate::contract::session_deadline::LossReason;
use crate::error::{Error, ErrorKind, ReleaseError};

/// A place in a group that is taken again whenever it is lost; see [`Group::join_persistent`].
///
/// Dropping it leaves the group, in the background. Each time the place is taken again it is another
/// [membership](MemberId), at the end of the order, and in between it is none: the group sees that it was away.
#[must_use = "dropping it leaves the group"]
pub struct PersistentMembership {
    group: Group,
    value: watch::Sender<Bytes>,
    state: watch::Receiver<MembershipState>,
    leave: oneshot::Sender<LeaveReply>,
}

type LeaveReply = oneshot::Sender<Result<(), ReleaseError>>;

/// How it stands with the membership.
#[derive(Clone)]
pub(crate) enum MembershipState {
    Member(MemberId),
    Rejoining,
    Ended(Error),
}

impl MembershipState {
    pub(crate) fn id(&self) -> Option<MemberId> {
        match self {
            MembershipState::Member(id) => Some(*id),
            MembershipState::Rejoining | MembershipState::Ended(_) => None,
        }
    }
}

impl PersistentMembership {
    /// Joins, and stays from then on.
    pub(super) async fn join(
        group: &Group,
        operation: &'static str,
        mode: Mode,
        value: Bytes,
    ) -> Result<Self, Error> {
        let membership = group.join_as(operation, mode, value.clone()).await?;
        let (value, values) = watch::channel(value);
        let (leave, leave_request) = oneshot::channel();
        let (sender, state) = watch::channel(MembershipState::Member(membership.id()));
        let task = RejoinTask { group: group.clone(), operation, mode, values, state: sender };
        group.resource.coordinator().engine().driver.spawn(task.run(membership, leave_request));
        Ok(Self { group: group.clone(), value, state, leave })
    }

    /// The membership of the moment; `None` while it is lost and not yet taken again.
    pub fn id(&self) -> Option<MemberId> {
        self.state.borrow().id()
    }

    /// Publishes another value, as soon as the service is reached; also in every later membership. One that the service
    /// refuses, since it is too large, [ends](PersistentMembership::ended) the stay.
    pub fn set_value(&self, value: impl Into<Bytes>) {
        self.value.send_replace(value.into());
    }

    /// Resolves when the place is given up for good: it was left or dropped ([`ErrorKind::Lost`] by
    /// [`Released`](LossReason::Released)), the coordinator was shut down ([`ErrorKind::Closed`]), or the service refuses the
    /// value or the place.
    ///
    /// # Cancel safety
    /// Dropping it changes nothing.
    pub fn ended(&self) -> impl Future<Output = Error> + Send + 'static {
        let (group, mut state) = (self.group.clone(), self.state.clone());
        async move {
            match state.wait_for(|state| matches!(state, MembershipState::Ended(_))).await.as_deref() {
                Ok(MembershipState::Ended(error)) => error.clone(),
                _ => driver_gone_error(&group),
            }
        }
    }

    /// Leaves the group, and waits for the service to confirm that. To have been away at that moment is no error.
    ///
    /// # Errors
    /// As [`Membership::release`].
    ///
    /// # Cancel safety
    /// Once polled, it goes on whether or not the future is.
    pub async fn leave(self) -> Result<(), ReleaseError> {
        let (reply, outcome) = oneshot::channel();
        let left = if self.leave.send(reply).is_ok() { outcome.await.ok() } else { None };
        match left {
            Some(left) => left,
            // It was given up before, which the standing told.
            None if matches!(*self.state.borrow(), MembershipState::Ended(_)) => Ok(()),
            None => Err(ReleaseError::Unknown(driver_gone_error(&self.group))),
        }
    }

    pub(crate) fn state(&self) -> watch::Receiver<MembershipState> {
        self.state.clone()
    }
}

impl fmt::Debug for PersistentMembership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PersistentMembership").field("group", &self.group).field("id", &self.id()).finish()
    }
}

/// The error of one whose task is gone with its runtime.
fn driver_gone_error(group: &Group) -> Error {
    group.resource.error(ErrorKind::DriverGone, "join_persistent", &LossReason::DriverGone.to_string())
}

/// The task's side.
struct RejoinTask {
    group: Group,
    operation: &'static str,
    mode: Mode,
    values: watch::Receiver<Bytes>,
    state: watch::Sender<MembershipState>,
}

/// How a membership ended.
enum MembershipEnd {
    Lost,
    /// Asked to leave, or nobody is left to ask.
    Leave(Option<LeaveReply>),
    Error(Error),
}

impl RejoinTask {
    async fn run(mut self, mut membership: Membership, mut leave_request: oneshot::Receiver<LeaveReply>) {
        loop {
            self.state.send_replace(MembershipState::Member(membership.id()));
            match self.maintain_membership(&membership, &mut leave_request).await {
                MembershipEnd::Lost => {}
                MembershipEnd::Leave(reply) => {
                    let left = membership.release().await;
                    return self.report_left(reply, left);
                }
                MembershipEnd::Error(error) => return self.end(error),
            }
            self.state.send_replace(MembershipState::Rejoining);
            let value = self.values.borrow_and_update().clone();
            let joined = tokio::select! {
                biased;
                reply = &mut leave_request => return self.report_left(reply.ok(), Ok(())),
                joined = self.group.join_as(self.operation, self.mode, value) => joined,
            };
            membership = match joined {
                Ok(membership) => membership,
                Err(error) => return self.end(error),
            };
        }
    }

    /// Keeps a membership up to date until it ends.
    async fn maintain_membership(
        &mut self,
        membership: &Membership,
        leave_request: &mut oneshot::Receiver<LeaveReply>,
    ) -> MembershipEnd {
        let engine = self.group.resource.coordinator().engine().clone();
        let mut change = None;
        loop {
            let publish = async {
                match &change {
                    Some(value) => membership.set_value(Bytes::clone(value)).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                reply = &mut *leave_request => return MembershipEnd::Leave(reply.ok()),
                _ = membership.lost() => return MembershipEnd::Lost,
                () = engine.draining.cancelled() => {
                    let closed = self.group.resource.error(ErrorKind::Closed, "join_persistent", "the coordinator is shut down");
                    return MembershipEnd::Error(closed);
                }
                published = publish => match published {
                    Ok(()) => change = None,
                    Err(error) if error.kind() == ErrorKind::Lost => return MembershipEnd::Lost,
                    Err(error) => return MembershipEnd::Error(error),
                },
                // The sender goes with the handle, which `leave_request` tells first.
                Ok(()) = self.values.changed() => change = Some(self.values.borrow_and_update().clone()),
            }
        }
    }

    /// Tells those who listen, and then the one who asked for it, if somebody did.
    fn report_left(&self, reply: Option<LeaveReply>, outcome: Result<(), ReleaseError>) {
        self.end(self.group.resource.add_context(Error::lost("join_persistent", LossReason::Released)));
        if let Some(reply) = reply {
            // Whoever asked may be gone.
            let _ = reply.send(outcome);
        }
    }

    fn end(&self, error: Error) {
        self.state.send_replace(MembershipState::Ended(error));
    }
}
