//! The queue entry that belongs to an attempt.
//!
//! # Implementation
//!
//! 1. The acquisition task owns the [`QueueEntry`] and awaits one of its operations at a time.
//!    [`crate::engine::acquisition`] describes cancellation.
//! 2. A removed entry can reappear. Suppose that an enqueue gets no reply, its retry succeeds, and
//!    another client removes the entry. If the first request arrives now, it creates a new entry
//!    for the same attempt at the back of the queue.
//! 3. Because the new entry has a different order, it is never granted ([`QueueEntry::evaluate`])
//!    and never counts as held (`GrantedEntry::adopt`). The owner must withdraw it.
//! 4. [`QueueEntry::withdraw`] continues without its caller. Its request is dropped in flight only
//!    when the outcome no longer matters.
//! 5. After the [`QueueEntry`] is dropped, any entry of its attempt is an orphan, which the
//!    session's [reconciliation](crate::engine::reconciliation) removes.
//! 6. A session can outlive its permissions, in which case its entry would block all contenders.
//!    Once withdrawals have been denied for a whole TTL, the owner therefore lets the session's
//!    deadline pass. Closing the session immediately would give away its other locks while they are
//!    still in use.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Contender, Contenders, Mode};
use crate::contract::key_path::KeyPath;
use crate::contract::loss::LossReason;
use crate::contract::queue::{
    EnqueueStatus, Entry, GrantConfirmation, Queue, QueueScope, WaitOutcome, WatchTarget, WithdrawOutcome,
};
use crate::contract::session_deadline::{IgnoredRenewals, Liveness};
use crate::engine::reconciliation::{Ownership, ReconciledQueue};
use crate::engine::{Engine, LiveSession};
use crate::observability;
use crate::rules::{Decision, GrantRule};
use crate::util::environment::{Backoff, RandomSource};
use crate::util::sync::Mutex;

/// How long a waiter delays watching its own entry. If the entry is removed before then, no
/// contender is blocked, and the waiter notices on its next read.
const WAITER_WATCH_DELAY: Duration = Duration::from_secs(1);

/// How long a holder delays watching its entry, which saves a watch if the lock is only held
/// briefly.
const HOLDER_WATCH_DELAY: Duration = Duration::from_millis(50);

/// How long to wait before verifying a grant, which saves a request if the lock is only held
/// briefly.
const GRANT_CHECK_DELAY: Duration = Duration::from_millis(500);

/// The entry of an attempt, which may not exist in the service yet.
pub(crate) struct QueueEntry {
    pub(crate) live: Arc<LiveSession>,
    pub(crate) queue: Arc<ReconciledQueue>,
    pub(crate) path: KeyPath,
    pub(crate) attempt: AttemptId,
    pub(crate) mode: Mode,
    /// The order from the enqueue reply, or 0 before the reply.
    pub(crate) order: u64,
    /// Becomes `Unknown` permanently if an enqueue goes unanswered.
    enqueue_status: EnqueueStatus,
    ownership: Ownership,
    needs_only_predecessor: bool,
    watch_from: Instant,
}

/// The outcome of a withdrawal.
pub(crate) enum ReleaseOutcome {
    /// The service confirmed the removal.
    Done,
    /// The entry was already gone.
    Lost(LossReason),
    /// No confirmation arrived. Contains the service's last error, if any.
    Unknown(Option<BackendError>),
}

impl QueueEntry {
    /// Creates a new attempt without sending a request.
    pub(crate) fn new(live: Arc<LiveSession>, path: &KeyPath, mode: Mode, rule: &dyn GrantRule) -> Self {
        let ownership = live.expected.begin_attempt();
        Self {
            queue: live.queue(path),
            path: path.clone(),
            live,
            attempt: ownership.attempt(),
            ownership,
            mode,
            order: 0,
            enqueue_status: EnqueueStatus::Confirmed,
            needs_only_predecessor: rule.needs_only_predecessor(),
            watch_from: Instant::now() + WAITER_WATCH_DELAY,
        }
    }

    /// Records that an enqueue got no reply.
    pub(crate) fn mark_enqueue_unknown(&mut self) {
        self.enqueue_status = EnqueueStatus::Unknown;
        self.ownership.mark_enqueue_unknown();
    }

    pub(crate) fn mark_granted(&mut self, granted_at: Instant) {
        self.watch_from = granted_at + HOLDER_WATCH_DELAY;
    }

    /// Reads the queue and applies the rule.
    pub(crate) async fn evaluate(&self, rule: &dyn GrantRule) -> Result<Decision, BackendError> {
        match self.evaluate_once(rule).await? {
            // The cache may have missed the entry, and would also miss the next attempt's.
            Decision::NotQueued => {
                self.queue.reload().await;
                Box::pin(self.evaluate_once(rule)).await
            }
            decision => Ok(decision),
        }
    }

    /// Applies the rule to a state of the queue.
    pub(crate) fn decide(&self, rule: &dyn GrantRule, contenders: &Contenders) -> Decision {
        match contenders.get(self.attempt) {
            Some(own) if own.mode == self.mode => rule.decide(contenders, self.attempt),
            // The entry is missing, or another client changed its mode.
            _ => Decision::NotQueued,
        }
    }

    async fn evaluate_once(&self, rule: &dyn GrantRule) -> Result<Decision, BackendError> {
        let mut decision = Decision::NotQueued;
        let visit = &mut |contenders: &Contenders| decision = self.decide(rule, contenders);
        self.queue.view(self.scope(), visit).await?;

        if decision == Decision::Granted && self.may_be_recreated() {
            // Orders are never reused, so a matching order proves that the read above saw the
            // original entry.
            let entry = self.queue.entry(self.attempt).await?;
            let is_original = entry.is_some_and(|entry| entry.order == self.order);
            if !is_original {
                return Ok(Decision::NotQueued);
            }
        }
        Ok(decision)
    }

    /// Applies the rule to the state that the backend confirms.
    pub(crate) async fn evaluate_confirmed(
        &self,
        rule: &dyn GrantRule,
        confirmation: GrantConfirmation<'_>,
    ) -> Result<Decision, BackendError> {
        let decision = {
            let contenders = confirmation.await?;
            match contenders.get(self.attempt) {
                Some(own) if own.mode == self.mode && own.position == self.order => {
                    rule.decide(&contenders, self.attempt)
                }
                _ => Decision::NotQueued,
            }
        };

        if decision != Decision::Granted {
            // The cache predates a failover.
            self.queue.reload().await;
        }
        Ok(decision)
    }

    /// After a delay, lists the queue from the service and applies the rule again. The future only
    /// completes if the entry should still be waiting. Detecting a missing entry is left to the
    /// holder's watch.
    ///
    /// A crash can bring a released entry back until its session removes it or expires. After a
    /// reconnection, it therefore takes a second listing, one TTL later, to refute the grant.
    pub(crate) fn wait_grant_refuted(
        &self,
        rule: &'static dyn GrantRule,
    ) -> impl Future<Output = ()> + use<> {
        let queue = self.queue.clone();
        let attempt = self.attempt;
        let mut backoff = transient_backoff(&self.live.random_source);
        let liveness = self.live.liveness().clone();
        let ttl = self.live.session.ttl();
        let reconnections = liveness.reconnections();

        async move {
            for delay in [GRANT_CHECK_DELAY, ttl] {
                sleep(delay).await;

                let contenders = list_with_retry(&*queue, &mut backoff).await;
                if matches!(rule.decide(&contenders, attempt), Decision::Granted | Decision::NotQueued) {
                    drop(contenders);
                    return std::future::pending().await;
                }
                if liveness.reconnections() == reconnections {
                    return;
                }
            }
        }
    }

    /// Returns the part of the queue that the rule depends on.
    fn scope(&self) -> QueueScope {
        if self.needs_only_predecessor { QueueScope::Own(self.attempt) } else { QueueScope::Whole }
    }

    /// Waits until the rule's target changes, or this entry is removed or changes mode.
    pub(crate) async fn wait_target_or_own_changed(
        &self,
        target: WatchTarget,
    ) -> Result<WaitOutcome, BackendError> {
        let outcome = tokio::select! {
            outcome = self.queue.wait(self.scope(), target) => outcome?,
            outcome = self.wait_own_changed(self.scope()) => outcome?,
        };

        // If the entry may have been recreated, `evaluate` has to read it again.
        Ok(if self.may_be_recreated() { WaitOutcome::ReadAgain } else { outcome })
    }

    /// Waits until this entry is removed or changes mode. Starts watching at `watch_from`.
    pub(crate) async fn wait_own_changed(&self, scope: QueueScope) -> Result<WaitOutcome, BackendError> {
        sleep_until(self.watch_from).await;

        let own = WatchTarget::Entry { attempt: self.attempt, mode: self.mode, version: None };
        self.queue.wait(scope, own).await
    }

    /// Waits until the holder's entry has a version different from `seen`. Returns the entry, or
    /// `None` if it was removed. Starts watching at `watch_from`.
    pub(crate) async fn wait_modified(&self, seen: u64) -> Option<Entry> {
        sleep_until(self.watch_from).await;

        let target = WatchTarget::Entry { attempt: self.attempt, mode: self.mode, version: Some(seen) };
        let mut backoff = transient_backoff(&self.live.random_source);
        loop {
            // Read even after an error: a refused watch must not hide the loss of the entry.
            let changed = self.queue.wait(QueueScope::Own(self.attempt), target).await;
            match self.read_own_entry().await {
                Ok(entry) if entry.as_ref().is_none_or(|entry| entry.version != seen) => return entry,
                // A spurious wake-up.
                Ok(_) if changed.is_ok() => backoff = transient_backoff(&self.live.random_source),
                // An error says nothing about the entry. The session's deadline still applies.
                Ok(_) | Err(_) => {}
            }

            sleep(backoff.next_delay()).await;
        }
    }

    /// Reads the entry, retrying after transient errors because we may not be woken again for a
    /// while.
    async fn read_own_entry(&self) -> Result<Option<Entry>, BackendError> {
        let mut backoff = transient_backoff(&self.live.random_source);
        loop {
            match self.queue.entry(self.attempt).await {
                Err(error) if error.is_transient() => sleep(backoff.next_delay()).await,
                read => return read,
            }
        }
    }

    /// Returns `true` if a late enqueue may have replaced the entry; see clause 2.
    pub(crate) fn may_be_recreated(&self) -> bool {
        self.enqueue_status == EnqueueStatus::Unknown
    }

    /// Returns `true` if the entry was created or may still be created.
    pub(crate) fn may_exist(&self) -> bool {
        self.order > 0 || self.enqueue_status == EnqueueStatus::Unknown
    }

    /// Withdraws the entry and sends the outcome to `reply`. At the latest, it replies once a
    /// request has failed and the request timeout has passed.
    ///
    /// Retries until the service confirms, the session is lost, or a shutdown abandons the entry.
    /// In the last two cases, the entry goes away with the session.
    pub(crate) async fn withdraw(&self, engine: &Engine, mut reply: Option<oneshot::Sender<ReleaseOutcome>>) {
        let mut answer = |outcome| {
            if let Some(reply) = reply.take() {
                // The withdrawal is needed even if the caller is gone.
                let _ = reply.send(outcome);
            }
        };

        let last_error = Mutex::new(None);
        let failed = Notify::new();
        let unknown = || ReleaseOutcome::Unknown(last_error.lock().take());
        let after_loss = |reason| match reason {
            // The lock was held when the release began, and the service reported no loss.
            LossReason::DeadlinePassed => unknown(),
            reason => ReleaseOutcome::Lost(reason),
        };

        if let Liveness::Lost(reason) = self.live.liveness().current() {
            return answer(after_loss(reason));
        }

        let _pending = observability::track_withdrawal(engine.origin());
        let mut confirmed = pin!(self.confirm_removal(&last_error, &failed));
        let mut lost = pin!(self.live.liveness().wait_loss_noticed());
        let mut overdue = pin!(
            async {
                sleep(engine.request_timeout).await;
                failed.notified().await;
            }
            .fuse()
        );

        loop {
            tokio::select! {
                biased;
                outcome = &mut confirmed => return answer(outcome),
                reason = &mut lost => return answer(after_loss(reason)),
                () = engine.abandon.cancelled() => return answer(unknown()),
                // The caller stops waiting, but the withdrawal continues.
                () = &mut overdue => answer(unknown()),
            }
        }
    }

    async fn confirm_removal(
        &self,
        last_error: &Mutex<Option<BackendError>>,
        failed: &Notify,
    ) -> ReleaseOutcome {
        let mut backoff = transient_backoff(&self.live.random_source);
        let mut may_be_applied = false;
        let mut denials = Denials::None;

        loop {
            let error = match self.queue.withdraw(self.attempt, self.enqueue_status).await {
                Ok(WithdrawOutcome::Removed) => return ReleaseOutcome::Done,
                // The earlier, unanswered request was applied.
                Ok(WithdrawOutcome::NotFound) if may_be_applied => return ReleaseOutcome::Done,
                Ok(WithdrawOutcome::NotFound) => return ReleaseOutcome::Lost(LossReason::EntryRemoved),
                Err(error) => error,
            };

            match error.kind() {
                BackendErrorKind::SessionLost => return ReleaseOutcome::Lost(self.live.mark_ended()),
                BackendErrorKind::PermissionDenied => denials.record(&self.live, &error),
                BackendErrorKind::Indeterminate => may_be_applied = true,
                _ => {}
            }

            *last_error.lock() = Some(error);
            failed.notify_one();
            sleep(backoff.next_delay()).await;
        }
    }
}

/// Reads the queue from the service, retrying after any error.
async fn list_with_retry(queue: &dyn Queue, backoff: &mut Backoff) -> Contenders {
    let contender =
        |entry: &Entry| Contender { attempt: entry.attempt, position: entry.order, mode: entry.mode };

    loop {
        if let Ok(entries) = queue.entries().await {
            return entries.iter().map(contender).collect();
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Tracks how long the service has been denying a withdrawal; see clause 6.
enum Denials {
    None,
    Since(Instant),
    /// Requests have been denied for a whole TTL, so we let the session's deadline pass.
    Lasting {
        _ignoring: IgnoredRenewals,
    },
}

impl Denials {
    fn record(&mut self, live: &LiveSession, error: &BackendError) {
        if let Self::None = self {
            *self = Self::Since(Instant::now());
        }

        if let Self::Since(since) = self
            && since.elapsed() >= live.session.ttl()
        {
            *self = Self::Lasting { _ignoring: live.liveness().ignore_renewals() };
        }

        if let Self::Lasting { .. } = self {
            live.liveness().mark_suspect(Some(error));
        }
    }
}

/// Returns the backoff for retries on a live session.
pub(crate) fn transient_backoff(random_source: &RandomSource) -> Backoff {
    Backoff::with_random_source(Duration::from_millis(10), Duration::from_secs(1), random_source.clone())
}
