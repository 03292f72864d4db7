//! Keeping a quorum lock: the task that owns the members' guards.
//!
//! # Implementation
//!
//! One task a guard, on the driver of a member that is held. It owns the members' guards and, for each other member, the
//! acquisition by which that one is to come back; the quorum's guard owns the sending end of one channel. A message there is a
//! release, its closing a drop; the acquisitions under way are dropped first then, so nothing of the lock comes to be
//! afterwards.
//!
//! Each member has one future here: that of its end while it is held, that of its acquisition while it is not. With each end the state is
//! looked at, which tells a loss. From then on no member is taken again, and those left are kept, for the holder to clean up under.
//!
//! *Waiting for a member again blocks nobody for long.* The maintenance task waits in the member's queue like everybody, but the holder
//! needs nothing of it: it is no link of a circle of waiters (see [`super`]).
//!
//! *What does not come back.* A member that an administrator broke: the word of an administrator stands, also of one that
//! breaks the lock member by member. A member whose coordinator shuts down: it is given up as soon as that begins, if the
//! others are enough, so that its shutdown need not wait; otherwise the work is asked to stop, and the shutdown waits for it as
//! for any holder.
//!
//! Dropped with its runtime, the task says that it is gone before it drops the guards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;

use super::QuorumLock;
use super::acquire::MemberRequest;
use super::guard::{ReleaseReport, release};
use super::held::QuorumHoldState;
use crate::client::coordinator::HeldGuard;
use crate::contract::session_deadline::LossReason;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::Backoff;

/// How long a member that refuses is left alone, at the most.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Asks for everything to be released.
pub(super) type ReleaseReply = oneshot::Sender<ReleaseReport>;

enum MemberEvent {
    /// What a member has said.
    Responded(usize, Result<Option<HeldGuard>, Error>),
    Ended(usize, LossReason),
    /// The member's coordinator asks for it.
    ReleaseRequested(usize),
}

pub(super) struct QuorumMaintenance {
    state: Arc<QuorumHoldState>,
    lock: QuorumLock,
    acquired: Vec<Option<HeldGuard>>,
    events: FuturesUnordered<BoxFuture<'static, MemberEvent>>,
}

impl QuorumMaintenance {
    /// Of the members that are held and of questions to others that are not answered yet. It asks those that are left.
    pub(super) fn new(
        state: Arc<QuorumHoldState>,
        lock: QuorumLock,
        acquired: Vec<Option<HeldGuard>>,
        pending: FuturesUnordered<MemberRequest>,
    ) -> Self {
        let mut maintenance = Self { state, lock, acquired: Vec::new(), events: FuturesUnordered::new() };
        let mut missing: BTreeSet<_> = (0..acquired.len()).collect();
        for request in pending {
            missing.remove(&request.index);
            maintenance.events.push(wait_for_response(request).boxed());
        }
        for (index, guard) in acquired.iter().enumerate() {
            if let Some(guard) = guard {
                missing.remove(&index);
                maintenance.events.push(wait_for_hold_end(index, guard.held().clone()));
            }
        }
        maintenance.acquired = acquired;
        missing.into_iter().for_each(|index| maintenance.acquire_member(index, Duration::ZERO));
        maintenance
    }

    pub(super) async fn run(mut self, mut released: oneshot::Receiver<ReleaseReply>) {
        loop {
            tokio::select! {
                biased;
                release = &mut released => return self.release(release.ok()).await,
                Some(event) = self.events.next() => self.handle_event(event),
            }
        }
    }

    fn handle_event(&mut self, event: MemberEvent) {
        match event {
            MemberEvent::Responded(index, Ok(Some(guard))) => {
                let held = guard.held().clone();
                if self.state.restore_member(index, held.clone()) {
                    self.acquired[index] = Some(guard);
                    self.events.push(wait_for_hold_end(index, held));
                }
            }
            MemberEvent::Responded(index, Ok(None)) => self.acquire_member(index, Duration::ZERO),
            MemberEvent::Responded(index, Err(error)) => match error.kind() {
                ErrorKind::Closed => {}
                _ if error.is_retryable() => self.acquire_member(index, Duration::ZERO),
                _ => self.acquire_member(
                    index,
                    Backoff::new(REFUSED_RETRY_DELAY, REFUSED_RETRY_DELAY).next_delay(),
                ),
            },
            MemberEvent::Ended(index, reason) => {
                self.acquired[index] = None;
                // Whatever the reason, so that a loss is told.
                self.state.check_majority();
                if !matches!(reason, LossReason::ForceReleased | LossReason::ShutDown) {
                    self.acquire_member(index, Duration::ZERO);
                }
            }
            MemberEvent::ReleaseRequested(index) => self.release_member_or_stop(index),
        }
    }

    /// Asks a member after that time, and waits in its queue, unless all is over.
    fn acquire_member(&mut self, index: usize, after: Duration) {
        if self.state.check_majority().is_some() {
            return;
        }
        let request = MemberRequest::new(&self.lock, index, "lock", AcquireTimeout::Never);
        let ask = async move {
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            wait_for_response(request).await
        };
        self.events.push(ask.boxed());
    }

    /// A member's coordinator shuts down: gives the member up, or if it is needed asks the work to stop.
    fn release_member_or_stop(&mut self, index: usize) {
        let others = self.acquired.iter().enumerate().filter(|(other, _)| *other != index);
        let held = others.filter(|(_, guard)| guard.as_ref().is_some_and(|guard| guard.held().is_held()));
        if held.count() >= self.lock.majority() {
            self.acquired[index] = None;
            return;
        }
        self.state.request_stop();
        if let Some(guard) = &self.acquired[index] {
            let lost = guard.held().lost();
            self.events.push(async move { MemberEvent::Ended(index, lost.await) }.boxed());
        }
    }

    async fn release(mut self, report: Option<ReleaseReply>) {
        self.events.clear();
        let acquired = (self.acquired.iter_mut().zip(&*self.lock.members))
            .filter_map(|(acquired, member)| Some((member.label.clone(), acquired.take()?)))
            // What is lost by now, and was not heard of, has told so by itself.
            .filter(|(_, guard)| guard.held().is_held())
            .collect();
        if let Some(report) = report {
            let tolerated_failures = self.lock.members.len() - self.lock.majority();
            // Whoever asked may be gone.
            let _ = report.send(release(acquired, tolerated_failures, self.lock.member_timeout).await);
        }
    }
}

impl Drop for QuorumMaintenance {
    fn drop(&mut self) {
        self.state.end(LossReason::DriverGone);
    }
}

async fn wait_for_response(request: MemberRequest) -> MemberEvent {
    let (index, answer) = request.await;
    MemberEvent::Responded(index, answer)
}

/// Resolves when the member is held no longer, or should not be.
fn wait_for_hold_end(index: usize, held: Held) -> BoxFuture<'static, MemberEvent> {
    let (lost, stop) = (held.lost(), held.cancellation_token());
    async move {
        tokio::select! {
            biased;
            reason = lost => MemberEvent::Ended(index, reason),
            () = stop.cancelled() => match held.state().end_reason() {
                Some(reason) => MemberEvent::Ended(index, reason),
                None => MemberEvent::ReleaseRequested(index),
            },
        }
    }
    .boxed()
}
