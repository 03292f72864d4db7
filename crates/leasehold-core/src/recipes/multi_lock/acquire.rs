//! Acquires the members of a multi-lock.
//!
//! # Implementation
//!
//! The acquisition holds a *prefix* of the lock order, and extends it with two kinds of step. It
//! either *waits* in the next member's queue, or tries a *batch* of the next members concurrently,
//! without waiting for contenders. The caller's future owns all guards and requests.
//!
//! 1. **Only the prefix outlives a batch.** The replies are handled in lock order. At the first
//!    member that isn't granted, the later guards and requests are dropped, and the next step waits
//!    for that member. Their drivers withdraw them without any help from the caller.
//! 2. **No deadlock among multi-locks.** A waiter only holds members that come before the one it is
//!    waiting for. That member's holder is either waiting for a later one, or is in a batch, which
//!    ends regardless of any contender because each request has a timeout. A chain of waiters
//!    therefore moves forward in the order and cannot form a cycle.
//! 3. **No starvation.** The prefix only shrinks if a member is lost. Every step extends it, except
//!    for a failed batch, which is followed by a wait in a fair queue. A batch never overtakes a
//!    waiter, because a member with waiters counts as busy.
//! 4. **One of several `try_lock` calls for the same members succeeds.** The first member is always
//!    acquired alone, and the callers that find it busy never touch the others. This doesn't extend
//!    to sets with different first members, whose batches can each take a member the other needs.
//! 5. **The cost is linear in the members that we get to.** After the [first](FIRST_BATCH), a batch
//!    is no larger than the run of free members since the last busy one, so the failed batches
//!    waste about one attempt per acquired member. Where many members are busy, the runs are
//!    shorter than [`MIN_BATCH`] and there are no more batches.
//! 6. **All members are held at the same time.** After the last member is granted, at time `g`,
//!    each member is checked. A hold never resumes once it has ended, so a member that passes the
//!    check was also held at `g`.
//! 7. **Tokens increase in the same order for all members.** Consider two guards with times
//!    `g < h`. For each member, the first guard's hold contains `g` and the second guard's hold
//!    contains `h`, which means that the second hold began later.
//! 8. **Loss while waiting.** Each member of the prefix has one watcher, which is polled while we
//!    wait. If a member is lost, we reacquire it and all later members, since waiting while holding
//!    a later member would violate the order. A loss during a batch is noticed by the next wait, or
//!    by the final check.
//! 9. **A timeout is blamed on the last member that was seen busy**, whether by a wait or a batch,
//!    as long as the engine considers that recent. See [`AcquireOptions::handoff_at`].
//! 10. **Cancellation.** Dropping the future drops the guards and the requests, each of which
//!     cleans up on its own driver. The same is true while a failed attempt is being rolled back.
//! 11. **A slow service gets small batches.** A batch's requests can time out behind each other, so
//!     its size is limited by how long the first member or the previous batch took. A member that
//!     fails nevertheless is tried again on its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesOrdered, FuturesUnordered, StreamExt};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::order::OrderedMember;
use crate::client::held_guard::HeldGuard;
use crate::contract::loss::{Loss, LossReason};
use crate::engine::acquisition::AcquireOptions;
use crate::engine::batch::size_within;
use crate::error::Error;
use crate::recipes::composite::guard::{AcquiredMember, MemberOwner, release_all};
use crate::recipes::composite::state::CompositeState;
use crate::recipes::composite::{CompositeGuard, CompositeMember};
use crate::util::acquire_timeout::{AcquireTimeout, Deadline};

/// With fewer members, a set or a run of free ones saves too little to make up for the round trip
/// that a failed batch costs. `MultiLock` documents this number, counting the first member too.
const MIN_BATCH: usize = 4;

/// The size of the first batch, which is how many requests an idle session sends at once.
const FIRST_BATCH: usize = 32;

/// The state of one call.
pub(super) struct MultiAcquire<'a> {
    order: &'a [OrderedMember<'a>],
    operation: &'static str,
    timeout: AcquireTimeout,
    deadline: Deadline,
    /// The prefix. After an error, this also has the other members that need to be released.
    acquired: Vec<AcquiredMember>,
    /// A watcher for each member of the prefix.
    losses: FuturesUnordered<BoxFuture<'static, Loss>>,
    /// The index of the last member that a batch failed to acquire, or that we waited for after
    /// the first.
    last_obstacle: Option<usize>,
    last_busy: Option<BusyMember>,
    /// The largest batch that the services seem able to answer in time.
    max_batch: usize,
    /// The shortest time in which the first member or a batch was granted.
    fastest_step: Duration,
}

/// A member that had other contenders.
#[derive(Clone, Copy)]
struct BusyMember {
    index: usize,
    seen_at: Instant,
}

impl<'a> MultiAcquire<'a> {
    pub(super) fn new(
        order: &'a [OrderedMember<'a>],
        operation: &'static str,
        timeout: AcquireTimeout,
    ) -> Self {
        Self {
            order,
            operation,
            timeout,
            deadline: Deadline::new(timeout),
            acquired: Vec::with_capacity(order.len()),
            losses: FuturesUnordered::new(),
            last_obstacle: None,
            last_busy: None,
            max_batch: usize::MAX,
            fastest_step: Duration::MAX,
        }
    }

    /// Acquires all members, or none if it returns an error.
    pub(super) async fn run(mut self) -> Result<CompositeGuard, Error> {
        let Err(error) = self.acquire_all().await else { return Ok(self.deliver()) };

        if self.awaits_rollback() {
            // The attempt has already failed, and an unconfirmed release continues in the
            // background.
            let _ = release_all(self.acquired).await;
        }
        Err(error)
    }

    /// Returns `true` if a failed call waits for its releases, so that the next `try_lock` doesn't
    /// run into its entries. A call with a timeout doesn't, because it may have run out of time.
    fn awaits_rollback(&self) -> bool {
        !matches!(self.timeout, AcquireTimeout::After(_))
    }

    async fn acquire_all(&mut self) -> Result<(), Error> {
        while self.acquired.len() < self.order.len() {
            match self.batch_size() {
                0 | 1 => self.wait_for_next().await?,
                size => self.try_batch(size).await?,
            }

            if self.acquired.len() == self.order.len() {
                self.discard_from_first_lost()?;
            }
        }
        Ok(())
    }

    /// Returns how many of the next members may be tried concurrently.
    fn batch_size(&self) -> usize {
        let next = self.acquired.len();
        let remaining = self.order.len() - next;

        let size = match self.last_obstacle {
            None if next == 0 => 0,
            None => next.max(FIRST_BATCH),
            Some(obstacle) => next.saturating_sub(obstacle + 1),
        };
        if size < MIN_BATCH || self.order.len() <= MIN_BATCH {
            return 0;
        }
        size.min(self.max_batch).min(remaining)
    }

    /// Sizes the next batch to take half the request timeout, going by `members` that were
    /// requested together at `started` and have all been granted.
    fn limit_batches(&mut self, members: &[OrderedMember<'_>], started: Instant) {
        let elapsed = started.elapsed();
        self.max_batch = size_within(request_timeout(&members[0]) / 2, members.len(), elapsed);

        // If the time doesn't grow with the size, the service is just far away.
        self.fastest_step = self.fastest_step.min(elapsed);
        if elapsed - self.fastest_step < self.fastest_step / 2 {
            self.max_batch = self.max_batch.max(2 * members.len());
        }
    }

    /// Waits until the next member is granted, or an earlier one is lost.
    async fn wait_for_next(&mut self) -> Result<(), Error> {
        let index = self.acquired.len();
        let member = &self.order[index];
        let has_waited = Arc::new(AtomicBool::new(false));
        let options = AcquireOptions {
            waiting_flag: Some(has_waited.clone()),
            ..self.options(member, self.deadline.next_timeout())
        };

        let started = Instant::now();
        let granted = tokio::select! {
            biased;
            granted = member.mutex.key().acquire_internal(options) => granted,
            Some(_) = self.losses.next() => return self.discard_from_first_lost(),
        };

        if has_waited.load(Ordering::Relaxed) {
            self.last_busy = Some(BusyMember { index, seen_at: Instant::now() });

            // Callers with the same set queue for its first member, and then find the rest free.
            if index > 0 {
                self.last_obstacle = Some(index);
            }
        } else if index == 0 {
            self.limit_batches(&self.order[..1], started);
        }

        match granted {
            Ok(Some(guard)) => {
                self.extend_prefix(guard);
                Ok(())
            }
            Ok(None) => Err(self.busy_error(index)),
            Err(error) => Err(error.with_member(member.label)),
        }
    }

    /// Tries the next `size` members concurrently, and keeps those before the first obstacle.
    async fn try_batch(&mut self, size: usize) -> Result<(), Error> {
        let batch = &self.order[self.acquired.len()..][..size];
        let started = Instant::now();
        let mut replies = FuturesOrdered::new();
        for member in batch {
            let options = self.batch_options(member);
            let request = async move { (member, member.mutex.key().acquire_internal(options).await) };

            // Otherwise, all ready requests are polled again each time tokio's budget runs out.
            replies.push_back(unconstrained(request));
        }

        let outcome = loop {
            match replies.next().await {
                Some((_, Ok(Some(guard)))) => self.extend_prefix(guard),
                Some((_, Ok(None))) => break self.handle_busy(),
                Some((member, Err(error))) => break self.handle_error(error.with_member(member.label)),
                None => {
                    self.limit_batches(batch, started);
                    return Ok(());
                }
            }
        };
        self.last_obstacle = Some(self.acquired.len());

        // A `try_lock` that carries on would otherwise find its own entries in the way.
        let is_try_lock = self.timeout == AcquireTimeout::Immediate;
        if is_try_lock || (outcome.is_err() && self.awaits_rollback()) {
            let prefix_len = self.acquired.len();
            while let Some((member, reply)) = replies.next().await {
                if let Ok(Some(guard)) = reply {
                    self.acquired.push((member.label.clone(), guard));
                }
            }

            if outcome.is_ok() {
                let _ = release_all(self.acquired.split_off(prefix_len)).await;
            }
        }
        outcome
    }

    /// Handles a batch that found the next member busy. Returns `Ok` if we should wait for it.
    fn handle_busy(&mut self) -> Result<(), Error> {
        let index = self.acquired.len();
        if !self.can_wait() {
            return Err(self.busy_error(index));
        }

        self.last_busy = Some(BusyMember { index, seen_at: Instant::now() });
        Ok(())
    }

    /// Handles the next member's error in a batch. Returns `Ok` if we should try that member again
    /// on its own.
    fn handle_error(&self, error: Error) -> Result<(), Error> {
        let has_time = self.deadline.remaining().is_some();
        if error.is_retryable() && has_time { Ok(()) } else { Err(error) }
    }

    fn can_wait(&self) -> bool {
        self.deadline.remaining().is_some_and(|timeout| timeout != AcquireTimeout::Immediate)
    }

    fn options(&self, member: &OrderedMember<'_>, timeout: AcquireTimeout) -> AcquireOptions {
        let handoff_at = self.last_busy.map(|busy| busy.seen_at);
        let is_continuation = !self.acquired.is_empty();
        AcquireOptions {
            handoff_at,
            is_continuation,
            ..member.mutex.acquire_options(self.operation, timeout)
        }
    }

    /// Returns the options for a request in a batch. It gives up after the request timeout, so that
    /// an outage of one service doesn't keep the later members locked.
    fn batch_options(&self, member: &OrderedMember<'_>) -> AcquireOptions {
        let timeout = match self.deadline.next_timeout() {
            AcquireTimeout::After(remaining) => AcquireTimeout::After(remaining.min(request_timeout(member))),
            AcquireTimeout::Immediate | AcquireTimeout::Never => AcquireTimeout::Immediate,
        };
        AcquireOptions { only_if_free: true, ..self.options(member, timeout) }
    }

    /// Returns the error for a call that gave up at the member at `index`.
    fn busy_error(&self, index: usize) -> Error {
        let member = &self.order[self.last_busy.map_or(index, |busy| busy.index)];
        member.mutex.key().busy_error(self.operation).with_member(member.label)
    }

    fn extend_prefix(&mut self, guard: HeldGuard) {
        let label = self.order[self.acquired.len()].label.clone();
        self.losses.push(guard.held().lost().boxed());
        self.acquired.push((label, guard));
    }

    /// Shortens the prefix to the members before the first lost one, if there is one.
    ///
    /// # Errors
    /// A `try_lock` fails instead of acquiring the member again.
    fn discard_from_first_lost(&mut self) -> Result<(), Error> {
        let Some((index, reason)) = self.first_lost() else { return Ok(()) };
        if self.timeout == AcquireTimeout::Immediate {
            let (label, lost) = &self.acquired[index];
            return Err(lost.held().state().error(self.operation, reason).with_member(label));
        }

        self.acquired.truncate(index);
        self.losses = self.acquired.iter().map(|(_, guard)| guard.held().lost().boxed()).collect();
        self.last_obstacle = None;
        Ok(())
    }

    fn first_lost(&self) -> Option<(usize, LossReason)> {
        let mut members = self.acquired.iter().enumerate();
        members.find_map(|(index, (_, guard))| Some((index, guard.held().state().end_reason()?)))
    }

    /// Returns a guard that covers all members.
    fn deliver(self) -> CompositeGuard {
        let mut members = Vec::with_capacity(self.order.len());
        for (member, (label, guard)) in self.order.iter().zip(&self.acquired) {
            guard.mark_delivered();
            members.push(CompositeMember::new(label.clone(), member.mutex, Some(guard.held().clone())));
        }

        let (_, first) = &self.acquired[0];
        let timer = first.coordinator().engine().timer.clone();
        let state = CompositeState::new(None, members.len(), members, timer);
        CompositeGuard::new(state, MemberOwner::Guard(self.acquired))
    }
}

fn request_timeout(member: &OrderedMember<'_>) -> Duration {
    member.mutex.key().coordinator().engine().request_timeout
}
