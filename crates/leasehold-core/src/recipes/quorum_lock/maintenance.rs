//! The task that owns the member guards of a held quorum lock.
//!
//! # Implementation
//!
//! 1. Each quorum guard has a task on a held member's driver. The task owns the members' guards and
//!    an acquisition for each missing member.
//! 2. The quorum guard owns the sending half of a channel. A message means that the guard was
//!    released, and a closed channel means that it was dropped. Either way, the task drops its
//!    acquisitions first so that no member is acquired afterwards.
//! 3. Each member has a single future, which waits either for the member to be acquired or for its
//!    hold to end. Whenever a hold ends, the task checks for a majority and reports the lock as
//!    lost if there is none. Once the lock is lost, the task stops adding members but keeps the
//!    remaining ones so that the holder can clean up.
//! 4. The task waits in a missing member's queue like any other waiter. This cannot cause a
//!    deadlock, because the holder does not depend on getting that member (see [`super`]).
//! 5. A member that was released by force is not reacquired, which lets an administrator break the
//!    lock one member at a time.
//! 6. When a member's coordinator starts to shut down, the member is released immediately if that
//!    still leaves a majority. Otherwise, the holder is asked to stop and the shutdown waits for it
//!    as usual. The member is not reacquired.
//! 7. If the task is dropped because its runtime shuts down, it reports `DriverGone` before
//!    dropping the guards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;

use super::QuorumLock;
use super::acquire::MemberRequest;
use crate::client::held_guard::HeldGuard;
use crate::contract::loss::LossReason;
use crate::engine::held::Held;
use crate::error::{Error, ErrorKind};
use crate::recipes::composite::guard::{MemberOwner, ReleaseReply, release_members};
use crate::recipes::composite::state::CompositeState;
use crate::recipes::composite::{CompositeGuard, CompositeMember};
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::Backoff;

/// The maximum delay before retrying a member that rejected a request.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(10);

enum MemberEvent {
    /// The member's acquisition has finished.
    Responded(usize, Result<Option<HeldGuard>, Error>),
    Ended(usize, LossReason),
    /// The member's coordinator is shutting down.
    ReleaseRequested(usize),
}

pub(super) struct QuorumMaintenance {
    state: Arc<CompositeState>,
    lock: QuorumLock,
    acquired: Vec<Option<HeldGuard>>,
    events: FuturesUnordered<BoxFuture<'static, MemberEvent>>,
}

impl QuorumMaintenance {
    /// Starts the task and returns its guard. `acquired` must be a majority.
    pub(super) fn start(
        lock: &QuorumLock,
        acquired: Vec<(usize, HeldGuard)>,
        pending: FuturesUnordered<MemberRequest>,
    ) -> CompositeGuard {
        let (_, first) = &acquired[0];
        let engine = first.coordinator().engine().clone();

        let mut guards: Vec<_> = lock.members.iter().map(|_| None).collect();
        for (index, guard) in acquired {
            guards[index] = Some(guard);
        }

        let members = lock.members.iter().zip(&guards).map(|(member, guard)| {
            let held = guard.as_ref().map(|guard| guard.held().clone());
            CompositeMember::new(member.label.clone(), &member.mutex, held)
        });
        let name = Some(lock.name.clone());
        let state = CompositeState::new(name, lock.majority(), members.collect(), engine.timer.clone());

        let (release, released) = oneshot::channel();
        let maintenance = Self::new(state.clone(), lock.clone(), guards, pending);
        engine.driver.handle().spawn(maintenance.run(released));
        CompositeGuard::new(state, MemberOwner::Task(release))
    }

    /// Takes over the held members and pending requests, and starts acquiring the rest.
    fn new(
        state: Arc<CompositeState>,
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

        for index in missing {
            maintenance.acquire_member(index, Duration::ZERO);
        }
        maintenance
    }

    async fn run(mut self, mut released: oneshot::Receiver<ReleaseReply>) {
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
                let is_restored = self.state.restore_member(index, held.clone());
                if is_restored {
                    self.acquired[index] = Some(guard);
                    self.events.push(wait_for_hold_end(index, held));
                }
            }
            MemberEvent::Responded(index, Ok(None)) => self.acquire_member(index, Duration::ZERO),
            MemberEvent::Responded(index, Err(error)) => match error.kind() {
                ErrorKind::Closed => {}
                _ if error.is_retryable() => self.acquire_member(index, Duration::ZERO),
                _ => {
                    let delay = Backoff::new(REFUSED_RETRY_DELAY, REFUSED_RETRY_DELAY).next_delay();
                    self.acquire_member(index, delay);
                }
            },
            MemberEvent::Ended(index, reason) => {
                self.acquired[index] = None;

                // Check regardless of the reason, so that a loss is always reported.
                self.state.check_members();
                if !matches!(reason, LossReason::ForceReleased | LossReason::ShutDown) {
                    self.acquire_member(index, Duration::ZERO);
                }
            }
            MemberEvent::ReleaseRequested(index) => self.release_member_or_stop(index),
        }
    }

    /// Starts waiting in a member's queue after the delay, unless the lock's hold has ended.
    fn acquire_member(&mut self, index: usize, delay: Duration) {
        let has_ended = self.state.check_members().is_some();
        if has_ended {
            return;
        }

        let request = MemberRequest::new(&self.lock, index, "lock", AcquireTimeout::Never, true);
        let acquisition = async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            wait_for_response(request).await
        };
        self.events.push(acquisition.boxed());
    }

    /// Handles a member's shutdown by releasing it, or by asking the holder to stop if the member
    /// is needed for a majority.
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
            self.events.push(async move { MemberEvent::Ended(index, lost.await.reason()) }.boxed());
        }
    }

    async fn release(mut self, reply: Option<ReleaseReply>) {
        self.events.clear();
        let acquired = (self.acquired.iter_mut().zip(&*self.lock.members))
            .filter_map(|(acquired, member)| Some((member.label.clone(), acquired.take()?)))
            .collect();

        if let Some(reply) = reply {
            let tolerated_failures = self.lock.members.len() - self.lock.majority();
            let report = release_members(acquired, tolerated_failures, self.lock.member_timeout).await;
            // The caller may have dropped its future.
            let _ = reply.send(report);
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

/// Waits until the member's hold ends or its coordinator starts to shut down.
fn wait_for_hold_end(index: usize, held: Held) -> BoxFuture<'static, MemberEvent> {
    let lost = held.lost();
    let stop = held.state().stop_token().clone();
    async move {
        tokio::select! {
            biased;
            loss = lost => MemberEvent::Ended(index, loss.reason()),
            () = stop.cancelled() => match held.state().end_reason() {
                Some(reason) => MemberEvent::Ended(index, reason),
                None => MemberEvent::ReleaseRequested(index),
            },
        }
    }
    .boxed()
}
