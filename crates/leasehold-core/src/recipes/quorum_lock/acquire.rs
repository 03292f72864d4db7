//! Acquires the members, either concurrently or in order.
//!
//! # Implementation
//!
//! The acquisition's task owns the guards, the pending requests and each member's last reply. The
//! replies outlive the guards so that a timeout can report its cause. Each round starts with no
//! guards or replies.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::QuorumLock;
use super::maintenance::QuorumMaintenance;
use crate::client::held_guard::HeldGuard;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::any_lost;
use crate::engine::queue_places::{Admission, QueuePlace};
use crate::error::{Error, ErrorKind};
use crate::recipes::composite::CompositeGuard;
use crate::recipes::composite::guard::release_members;
use crate::util::acquire_timeout::AcquireTimeout;
use crate::util::environment::{Backoff, deadline_after};
use crate::util::escape::quoted;

/// The initial and maximum delay between rounds.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The channel that carries the result to the caller.
type Reply = oneshot::Sender<Result<Option<CompositeGuard>, Error>>;

/// Acquires the lock and sends the result. Stops if the caller drops its future.
pub(super) async fn acquire_and_reply(
    lock: QuorumLock,
    operation: &'static str,
    acquire_timeout: AcquireTimeout,
    mut reply: Reply,
) {
    let mut acquisition = QuorumAcquire::new(&lock, operation);
    let response = tokio::select! {
        biased;
        () = reply.closed() => return,
        response = acquisition.acquire(acquire_timeout) => response,
    };

    // If the receiver was dropped, the guard is dropped here and releases the lock.
    let _ = reply.send(response);
}

/// What a concurrent attempt does once too many members are busy for it to reach a majority.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenBusy {
    /// Stops immediately.
    FailFast,
    /// Waits for the remaining replies to find out which members are reachable.
    AwaitReplies,
}

/// A pending acquisition of the member at `index`.
pub(super) struct MemberRequest {
    pub(super) index: usize,
    response: BoxFuture<'static, Result<Option<HeldGuard>, Error>>,
}

impl MemberRequest {
    /// Creates a request. It `is_continuation` if the caller already holds another member.
    pub(super) fn new(
        lock: &QuorumLock,
        index: usize,
        operation: &'static str,
        acquire_timeout: AcquireTimeout,
        is_continuation: bool,
    ) -> Self {
        let mutex = lock.members[index].mutex.clone();
        let options = AcquireOptions { is_continuation, ..mutex.acquire_options(operation, acquire_timeout) };
        let response = async move { mutex.key().acquire_internal(options).await }.boxed();
        Self { index, response }
    }
}

impl Future for MemberRequest {
    type Output = (usize, Result<Option<HeldGuard>, Error>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.response.poll_unpin(context).map(|response| (self.index, response))
    }
}

/// A member's last reply.
enum MemberResponse {
    None,
    Granted,
    Busy,
    Failed(Error),
}

impl MemberResponse {
    fn is_reachable(&self) -> bool {
        matches!(self, MemberResponse::Granted | MemberResponse::Busy)
    }

    fn has_failed_permanently(&self) -> bool {
        matches!(self, MemberResponse::Failed(error) if !error.is_retryable())
    }
}

struct QuorumAcquire<'a> {
    lock: &'a QuorumLock,
    operation: &'static str,
    responses: Vec<MemberResponse>,
    acquired: Vec<(usize, HeldGuard)>,
    pending: FuturesUnordered<MemberRequest>,
    /// `true` if an acquisition ahead of this one in the same process found the lock busy. Until
    /// the first round has its own replies, this determines how a timeout is reported.
    is_behind_waiters: bool,
}

impl<'a> QuorumAcquire<'a> {
    fn new(lock: &'a QuorumLock, operation: &'static str) -> Self {
        let responses = lock.members.iter().map(|_| MemberResponse::None).collect();
        Self {
            lock,
            operation,
            responses,
            acquired: Vec::new(),
            pending: FuturesUnordered::new(),
            is_behind_waiters: false,
        }
    }

    async fn acquire(&mut self, acquire_timeout: AcquireTimeout) -> Result<Option<CompositeGuard>, Error> {
        match acquire_timeout {
            AcquireTimeout::Immediate => self.try_once().await,
            AcquireTimeout::Never => self.retry_until_acquired().await.map(Some),
            AcquireTimeout::After(acquire_timeout) => {
                match timeout(acquire_timeout, self.retry_until_acquired()).await {
                    Ok(locked) => locked.map(Some),
                    Err(_) if self.is_behind_waiters => Ok(None),
                    Err(_) => self.check_availability().map(|()| None),
                }
            }
        }
    }

    async fn try_once(&mut self) -> Result<Option<CompositeGuard>, Error> {
        self.try_all_members(WhenBusy::FailFast).await;
        if let Some(guard) = self.take_guard() {
            return Ok(Some(guard));
        }

        self.roll_back().await;
        self.check_availability().map(|()| None)
    }

    async fn retry_until_acquired(&mut self) -> Result<CompositeGuard, Error> {
        let mut place = self.wait_for_place().await?;
        let guard = self.run_rounds(&mut place).await?;
        place.free_after_use();
        Ok(guard)
    }

    async fn wait_for_place(&mut self) -> Result<QueuePlace, Error> {
        let first_key = self.lock.members[0].mutex.key();
        let places = first_key.coordinator().quorum_places(&first_key.path(self.operation)?);
        let mut ticket = match places.request() {
            Admission::Placed(place) => return Ok(place),
            Admission::Waiting(ticket) => ticket,
        };

        tokio::select! {
            biased;
            () = places.wait_blocked() => self.is_behind_waiters = true,
            place = ticket.wait_for_place() => return Ok(place),
        }
        Ok(ticket.wait_for_place().await)
    }

    async fn run_rounds(&mut self, place: &mut QueuePlace) -> Result<CompositeGuard, Error> {
        let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            self.try_all_members(WhenBusy::AwaitReplies).await;
            self.is_behind_waiters = false;
            if let Some(guard) = self.take_guard() {
                return Ok(guard);
            }

            self.check_permanent_failures()?;
            if self.count(MemberResponse::is_reachable) >= self.lock.majority() {
                place.mark_blocked();
                self.acquire_in_order().await;
                place.mark_unblocked();
                if let Some(guard) = self.take_guard() {
                    return Ok(guard);
                }
                backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
            }

            self.roll_back_in_background();
            sleep(backoff.next_delay()).await;
        }
    }

    /// Tries all members concurrently until a majority is held, all have replied, or the member
    /// timeout expires. Depending on `when_busy`, it may return sooner.
    async fn try_all_members(&mut self, when_busy: WhenBusy) {
        self.responses.fill_with(|| MemberResponse::None);
        self.pending = (0..self.responses.len())
            .map(|index| {
                MemberRequest::new(self.lock, index, self.operation, AcquireTimeout::Immediate, false)
            })
            .collect();

        let deadline = deadline_after(Instant::now(), self.lock.member_timeout);
        loop {
            let next = self.pending.next();
            let answered = match deadline {
                Some(deadline) => timeout_at(deadline, next).await.unwrap_or_default(),
                None => next.await,
            };
            let Some((index, response)) = answered else { return };

            self.responses[index] = match response {
                Ok(Some(guard)) => {
                    self.acquired.push((index, guard));
                    MemberResponse::Granted
                }
                Ok(None) => MemberResponse::Busy,
                Err(error) => MemberResponse::Failed(error),
            };

            self.drop_lost_members();
            let fail_fast = when_busy == WhenBusy::FailFast;
            if self.has_majority() || (fail_fast && self.busy_count() > self.tolerated_failures()) {
                return;
            }
        }
    }

    /// Waits for each reachable member in order, until a majority is held or impossible.
    ///
    /// Any members acquired by the concurrent attempt are first released in the background. Their
    /// old entries are ordinary predecessors until they are removed.
    async fn acquire_in_order(&mut self) {
        self.roll_back_in_background();
        let mut order: VecDeque<_> =
            (0..self.responses.len()).filter(|index| self.responses[*index].is_reachable()).collect();

        while let Some(index) = order.pop_front() {
            let is_continuation = !self.acquired.is_empty();
            let request =
                MemberRequest::new(self.lock, index, self.operation, AcquireTimeout::Never, is_continuation);
            let unresponsive = self.lock.members[index].wait_unresponsive(self.lock.member_timeout);
            tokio::pin!(request, unresponsive);

            let granted = loop {
                self.drop_lost_members();
                if !self.can_have_majority(order.len() + 1) {
                    return;
                }

                tokio::select! {
                    biased;
                    (_, granted) = &mut request => break granted,
                    () = &mut unresponsive => {
                        self.responses[index] = MemberResponse::None;
                        break Ok(None);
                    }
                    // Acquiring a lost member again would violate the order.
                    () = any_lost(self.acquired.iter().map(|(_, guard)| guard.held())) => {}
                }
            };

            match granted {
                Ok(Some(guard)) => self.acquired.push((index, guard)),
                Ok(None) => {}
                Err(error) => self.responses[index] = MemberResponse::Failed(error),
            }

            self.drop_lost_members();
            if self.has_majority() {
                return;
            }
        }
    }

    /// Returns the guard if a majority is held.
    fn take_guard(&mut self) -> Option<CompositeGuard> {
        self.drop_lost_members();
        if !self.has_majority() {
            return None;
        }

        let acquired = std::mem::take(&mut self.acquired);
        let pending = std::mem::take(&mut self.pending);
        let guard = QuorumMaintenance::start(self.lock, acquired, pending);

        // Another member may have been lost in between.
        if guard.is_held() { Some(guard) } else { None }
    }

    /// Releases the acquired members, waiting no longer than the member timeout.
    async fn roll_back(&mut self) {
        self.pending.clear();
        let acquired =
            self.acquired.drain(..).map(|(index, guard)| (self.lock.members[index].label.clone(), guard));

        // Unconfirmed releases continue in the background.
        let _ =
            timeout(self.lock.member_timeout, release_members(acquired.collect(), 0, Duration::MAX)).await;
    }

    fn roll_back_in_background(&mut self) {
        self.pending.clear();
        self.acquired.clear();
    }

    /// # Errors
    /// Returns a member's error if permanent failures make a majority impossible.
    fn check_permanent_failures(&self) -> Result<(), Error> {
        if self.count(MemberResponse::has_failed_permanently) <= self.tolerated_failures() {
            return Ok(());
        }

        let mut responses = self.responses.iter().zip(&*self.lock.members);
        let failed = responses.find(|(response, _)| response.has_failed_permanently());
        match failed {
            Some((MemberResponse::Failed(error), member)) => Err(error.clone().with_member(&member.label)),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// Fails if the attempt fell short of a majority because members failed rather than because
    /// they were busy.
    fn check_availability(&self) -> Result<(), Error> {
        self.check_permanent_failures()?;

        let answered = self.count(MemberResponse::is_reachable);
        let busy = self.busy_count();
        if busy > self.tolerated_failures() || (busy > 0 && answered >= self.lock.majority()) {
            return Ok(());
        }

        let members = self.lock.members.len();
        let mut detail =
            format!("{answered} of {members} members answered, but {} are needed", self.lock.majority());
        let mut source = None;
        for (response, member) in self.responses.iter().zip(&*self.lock.members) {
            match response {
                MemberResponse::Failed(error) => {
                    detail.push_str(&format!("; member {}: {}", quoted(&member.label), error.detail()));
                    source.get_or_insert(error);
                }
                MemberResponse::None => {
                    let is_shedding = member.mutex.key().coordinator().engine().overload.has_cap();
                    let problem = if is_shedding { "is overloaded" } else { "did not answer in time" };
                    detail.push_str(&format!("; member {} {problem}", quoted(&member.label)));
                }
                MemberResponse::Granted | MemberResponse::Busy => {}
            }
        }

        let error =
            Error::new(ErrorKind::Unavailable, self.operation, detail).with_name(self.lock.name.clone());
        match source {
            Some(source) => Err(error.with_source(source.clone())),
            None => Err(error),
        }
    }

    fn busy_count(&self) -> usize {
        self.count(|response| matches!(response, MemberResponse::Busy))
    }

    /// Returns how many members can be lost.
    fn tolerated_failures(&self) -> usize {
        self.responses.len() - self.lock.majority()
    }

    fn count(&self, which: impl Fn(&MemberResponse) -> bool) -> usize {
        self.responses.iter().filter(|response| which(response)).count()
    }

    fn drop_lost_members(&mut self) {
        self.acquired.retain(|(_, guard)| guard.held().is_held());
    }

    fn has_majority(&self) -> bool {
        self.can_have_majority(0)
    }

    /// Returns `true` if the acquired members plus `more` are a majority. The caller must drop the
    /// lost members first.
    fn can_have_majority(&self, more: usize) -> bool {
        self.acquired.len() + more >= self.lock.majority()
    }
}
