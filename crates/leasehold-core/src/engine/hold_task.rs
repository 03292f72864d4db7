//! A hold, from the grant to the confirmed withdrawal of the entry.
//!
//! After the grant, the acquisition task continues in [`HoldTask::run`]. It executes the guard's
//! commands, detects a loss of the lock, and finally withdraws the entry.
//!
//! # Implementation
//!
//! 1. **The task still owns the entry** and sends all requests for it.
//! 2. **The guard sends commands** through the channel in its [`Grant`]. Commands run in order, so
//!    a change never starts after a later release. A closed channel means that the guard was
//!    dropped.
//! 3. **The first of these events ends the hold.** In every case, [`HoldState::end`] notifies the
//!    holder *before* any withdrawal of the entry.
//!    - The guard is released or dropped.
//!    - The session is lost.
//!    - Another client removes the entry, changes the access it requests, or marks it for a forced
//!      release.
//!    - The maximum hold time passes.
//!    - The service refutes a grant that rests on a notification. No command restarts this check.
//!      The check runs beside [`HoldTask::run`] until the task ends. A request that is neither
//!      polled nor dropped could keep a lock of the connection, which the withdrawal needs.
//!    - The coordinator abandons the hold at the end of a shutdown's grace period.
//! 4. **The end of the hold interrupts a running change**, so a stalled change cannot delay a
//!    release. The abandoned request may still arrive. It then finds no entry, or an entry about to
//!    be withdrawn. During a change, the entry is not watched: the change checks the entry itself.
//! 5. **If a release races with another end**, [`HoldState::end`] picks the winner. If the release
//!    was first, the guard sends its command or closes the channel directly after its call of
//!    `end`, before any await. So the task can wait for the command and report the outcome of the
//!    withdrawal.
//! 6. **The minimum hold time** counts from the grant, and applies only if the application received
//!    the guard. After an early release, the entry stays for the remaining time, and
//!    [`_keep_alive`] keeps the coordinator open. A loss from step 3 ends this wait. A shutdown
//!    waits up to its grace period, and then leaves the entry to end with the session.
//! 7. **The task watches the entry's mode and version**, starting about 50 ms after the grant. So a
//!    short hold costs only an enqueue and a withdrawal. Earlier changes are still detected,
//!    because the initial version is known: it equals the order. After each notification, the task
//!    reads the entry. A different order means that the granted entry is gone (see
//!    [`crate::engine::queue_entry`]).
//! 8. **An entry has several writers.** The holder owns the mode and the payload. Clients that
//!    request or force a release own the fields `asked` and `broken`. All writers use
//!    compare-and-set, and read again and merge after a conflict. After a lost reply, a read shows
//!    whether the change was applied.
//! 9. **The task is dropped only with its runtime.** Then [`EndOnDrop`] notifies the holder, and
//!    the entry expires with the session.
//! 10. **The command channel is not tokio's.** Each command contains the sender for its reply. When
//!     the task is dropped, the queued commands must be dropped too, because the closed reply
//!     channel tells the guard to stop waiting. If a send races with the drop of the receiver,
//!     tokio's channel keeps the command while a sender exists. The guard is that sender, so it
//!     would wait forever.
//!
//! [`_keep_alive`]: crate::engine::acquisition::AcquireRequest::_keep_alive

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::mpsc;
use futures_util::future::OptionFuture;
use futures_util::stream::StreamExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::Mode;
use crate::contract::loss::LossReason;
use crate::contract::queue::{Entry, UpdateEntry, UpdateEntryOutcome};
use crate::contract::session_deadline::LivenessCell;
use crate::engine::Engine;
use crate::engine::entry_value::{EntryValue, ValueFormat};
use crate::engine::held::{Held, HoldLimits, HoldState};
use crate::engine::queue_entry::{QueueEntry, ReleaseOutcome, transient_backoff};
use crate::engine::recovery::Recovery;
use crate::error::Error;
use crate::rules::GrantRule;
use crate::util::environment;

/// The guard's side of a hold. Dropping it releases the lock.
pub(crate) struct Grant {
    held: Held,
    commands: mpsc::UnboundedSender<HoldCommand>,
}

/// A command from the guard to the hold task.
enum HoldCommand {
    Release(oneshot::Sender<ReleaseOutcome>),
    /// Boxed, because every hold's channel allocates space for a command, and changes are rare.
    Change(Box<EntryPatch>, oneshot::Sender<Result<(), ChangeError>>),
}

/// A change of the entry. `None` leaves a field unchanged.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryPatch {
    pub(crate) mode: Option<Mode>,
    pub(crate) payload: Option<Bytes>,
}

impl Grant {
    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    /// Records that the application received the grant, which enables the minimum hold time. A
    /// grant stays undelivered if the caller is gone or a larger acquisition fails.
    pub(crate) fn mark_delivered(&self) {
        self.held.state().mark_delivered();
    }

    /// Releases the lock and waits for the service's confirmation.
    pub(crate) async fn release(self) -> Result<(), Error> {
        let state = self.held.state();
        let error = |reason| state.error("release", reason);
        // `end` keeps the first reason, so a loss between the two calls is still reported.
        match state.end_reason().unwrap_or_else(|| state.end(LossReason::Released)) {
            LossReason::Released => {}
            reason => return Err(error(reason)),
        }
        let (reply, outcome) = oneshot::channel();
        let sent = self.commands.unbounded_send(HoldCommand::Release(reply)).is_ok();
        match if sent { outcome.await.ok() } else { None } {
            Some(ReleaseOutcome::Done) => Ok(()),
            Some(ReleaseOutcome::Lost(reason)) => Err(error(reason)),
            Some(ReleaseOutcome::Unknown(cause)) => {
                Err(state.unconfirmed_release_error(cause.map(|cause| *cause)))
            }
            // The driver's runtime is gone.
            None => Err(state.unconfirmed_release_error(None)),
        }
    }

    /// Changes the entry. Waits until the service confirms the change or the hold ends.
    pub(crate) async fn change(&self, operation: &'static str, change: EntryPatch) -> Result<(), Error> {
        let state = self.held.state();
        if let Some(reason) = state.end_reason() {
            return Err(state.error(operation, reason));
        }
        let (reply, outcome) = oneshot::channel();
        let sent = self.commands.unbounded_send(HoldCommand::Change(Box::new(change), reply)).is_ok();
        match if sent { outcome.await.ok() } else { None } {
            Some(Ok(())) => Ok(()),
            Some(Err(ChangeError::HoldEnded(reason))) => Err(state.error(operation, reason)),
            Some(Err(ChangeError::Refused(error))) => {
                Err(state.add_context(Error::from_backend(operation, Arc::new(error))))
            }
            None => Err(state.error(operation, state.end_reason().unwrap_or(LossReason::DriverGone))),
        }
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        let state = self.held.state();
        state.mark_leaving();
        // Check first, so a passed deadline is recorded as a loss and not as a release.
        if state.end_reason().is_none() {
            state.end(LossReason::Released);
        }
    }
}

/// The task's side of a hold.
pub(crate) struct HoldTask {
    engine: Arc<Engine>,
    own_entry: QueueEntry,
    state: Arc<HoldState>,
    commands: mpsc::UnboundedReceiver<HoldCommand>,
    /// The last known value of the entry.
    value: EntryValue,
    version: u64,
    since: Instant,
    min_hold: Duration,
    /// The time of the `HeldLong` alert, if pending.
    alert_at: Option<Instant>,
    end_conditions: EndConditions,
    _fail_closed: EndOnDrop,
}

/// The ends of a hold that come from neither the guard nor the entry.
#[derive(Clone)]
struct EndConditions {
    engine: Arc<Engine>,
    liveness: Arc<LivenessCell>,
    /// The end of the maximum hold time. `None` without a limit or on overflow.
    max_hold_deadline: Option<Instant>,
    /// Cancelled if the check of the grant fails. `None` without a check.
    refuted: Option<CancellationToken>,
}

impl EndConditions {
    async fn reached(&self) -> LossReason {
        let refuted = self.refuted.as_ref().map(CancellationToken::cancelled);
        tokio::select! {
            biased;
            reason = self.liveness.wait_loss_noticed() => reason,
            () = self.engine.abandon.cancelled() => LossReason::ShutDown,
            () = environment::sleep_until_deadline(self.max_hold_deadline) => LossReason::MaxHoldPassed,
            Some(()) = OptionFuture::from(refuted) => LossReason::FalseGrant,
        }
    }
}

enum HoldEvent {
    Command(Option<HoldCommand>),
    Ended(LossReason),
    HeldLong,
    EntryChanged(Option<Entry>),
}

enum ChangeError {
    HoldEnded(LossReason),
    Refused(BackendError),
}

impl HoldTask {
    /// Begins the hold of a granted entry. `version` is the version of `value` and the mode.
    pub(crate) fn begin(
        engine: Arc<Engine>,
        mut own_entry: QueueEntry,
        state: HoldState,
        (value, version): (EntryValue, u64),
    ) -> (Grant, Self) {
        own_entry.mark_granted();
        let limits = state.limits();
        let state = Arc::new(state);
        let (sender, commands) = mpsc::unbounded();
        let grant = Grant { held: Held::new(state.clone()), commands: sender };
        let _fail_closed = EndOnDrop(state.clone());
        let since = Instant::now();
        let end_conditions = EndConditions {
            engine: engine.clone(),
            liveness: own_entry.live.liveness().clone(),
            max_hold_deadline: limits.max.and_then(|max| environment::deadline_after(since, max)),
            refuted: None,
        };
        let min = limits.min;
        let alerts = engine.alerts.alerts.as_ref();
        let alert_at = alerts.and_then(|alerts| environment::deadline_after(since, alerts.threshold()?));
        let hold_task = Self {
            engine,
            own_entry,
            state,
            commands,
            value,
            version,
            since,
            min_hold: min,
            alert_at,
            end_conditions,
            _fail_closed,
        };
        (grant, hold_task)
    }

    /// Returns a check that ends the hold if `rule` does not grant the entry in the service's own
    /// state. Poll the check beside [`Self::run`].
    pub(crate) fn check_grant(
        &mut self,
        rule: &'static dyn GrantRule,
    ) -> impl Future<Output = Infallible> + use<> {
        let refuted = self.end_conditions.refuted.insert(CancellationToken::new()).clone();
        let check = self.own_entry.wait_grant_refuted(rule);
        async move {
            check.await;
            refuted.cancel();
            std::future::pending().await
        }
    }

    /// Runs the hold until it ends, then withdraws the entry.
    pub(crate) async fn run(&mut self, announce: Option<Mode>) {
        if let Some(mode) = announce {
            // Ignore a refusal: the announcement is only a hint for the waiters.
            let announced = self.change(EntryPatch { mode: Some(mode), ..EntryPatch::default() }).await;
            if let Some(reason) = loss_reason(&announced) {
                return self.end(reason).await;
            }
        }
        loop {
            let end_reason = match self.next_event().await {
                HoldEvent::Command(None) => return self.release(None).await,
                HoldEvent::Command(Some(HoldCommand::Release(reply))) => {
                    return self.release(Some(reply)).await;
                }
                HoldEvent::Command(Some(HoldCommand::Change(change, reply))) => {
                    let outcome = self.change(*change).await;
                    let end_reason = loss_reason(&outcome);
                    // End the hold first, so a caller that sees the error also sees the loss.
                    if let Some(reason) = end_reason {
                        self.state.end(reason);
                    }
                    // The caller may be gone.
                    let _ = reply.send(outcome);
                    end_reason
                }
                HoldEvent::Ended(reason) => Some(reason),
                HoldEvent::HeldLong => {
                    self.alert_at = None;
                    let token = self.state.token();
                    let held = self.since.elapsed();
                    self.state.reporter().held_long(&self.engine.alerts, self.own_entry.attempt, token, held);
                    None
                }
                HoldEvent::EntryChanged(entry) => self.apply_remote_entry(entry).err(),
            };
            if let Some(reason) = end_reason {
                return self.end(reason).await;
            }
        }
    }

    async fn next_event(&mut self) -> HoldEvent {
        tokio::select! {
            biased;
            command = self.commands.next() => HoldEvent::Command(command),
            reason = self.end_conditions.reached() => HoldEvent::Ended(reason),
            entry = self.own_entry.wait_modified(self.version) => HoldEvent::EntryChanged(entry),
            () = environment::sleep_until_deadline(self.alert_at) => HoldEvent::HeldLong,
        }
    }

    /// Changes the entry, retrying while the hold lasts.
    async fn change(&mut self, change: EntryPatch) -> Result<(), ChangeError> {
        let end_conditions = self.end_conditions.clone();
        let state = self.state.clone();
        state.request_mode(change.mode.unwrap_or(self.own_entry.mode));
        let outcome = tokio::select! {
            biased;
            reason = state.wait_ended() => Err(ChangeError::HoldEnded(reason)),
            // Boxed, because this rarely used future would enlarge every acquisition task.
            outcome = Box::pin(self.update_entry(change)) => outcome,
            reason = end_conditions.reached() => Err(ChangeError::HoldEnded(reason)),
        };
        state.confirm_mode(self.own_entry.mode);
        outcome
    }

    async fn update_entry(&mut self, change: EntryPatch) -> Result<(), ChangeError> {
        let mut backoff = transient_backoff(&self.engine.random_source);
        loop {
            let mut value = self.value.clone();
            if let Some(payload) = &change.payload {
                value.payload = payload.clone();
            }
            let update = UpdateEntry {
                attempt: self.own_entry.attempt,
                mode: change.mode.unwrap_or(self.own_entry.mode),
                value: self.value_format().encode(&value),
                if_version: Some(self.version),
            };
            let mode = update.mode;
            let encoded = update.value.clone();
            match self.own_entry.queue.update_entry(update).await {
                Ok(UpdateEntryOutcome::Done { version }) => {
                    self.own_entry.mode = mode;
                    self.value = value;
                    self.version = version;
                    return Ok(());
                }
                Ok(UpdateEntryOutcome::VersionDiffers) => {}
                Err(error) => {
                    self.check_retryable(error)?;
                    sleep(backoff.next_delay()).await;
                }
            }
            // Another client changed the entry, or the outcome of the update is unknown.
            match self.own_entry.queue.entry(self.own_entry.attempt).await {
                Ok(entry) => {
                    let done =
                        entry.as_ref().is_some_and(|entry| entry.mode == mode && entry.value == encoded);
                    if entry.as_ref().is_some_and(|entry| entry.mode == mode) {
                        self.own_entry.mode = mode;
                    }
                    self.apply_remote_entry(entry).map_err(ChangeError::HoldEnded)?;
                    if done {
                        return Ok(());
                    }
                }
                Err(error) => {
                    self.check_retryable(error)?;
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Returns `Ok` if the failed request should be repeated.
    fn check_retryable(&self, error: BackendError) -> Result<(), ChangeError> {
        match error.kind() {
            BackendErrorKind::NoEntry => Err(ChangeError::HoldEnded(LossReason::EntryRemoved)),
            BackendErrorKind::SessionLost => Err(ChangeError::HoldEnded(self.own_entry.live.mark_ended())),
            _ if error.is_transient() => Ok(()),
            _ => Err(ChangeError::Refused(error)),
        }
    }

    fn value_format(&self) -> ValueFormat {
        ValueFormat::of(self.state.entry().0)
    }

    /// Adopts the service's state of the entry. Returns `Err` if this state ends the hold.
    fn apply_remote_entry(&mut self, entry: Option<Entry>) -> Result<(), LossReason> {
        let Some(entry) = entry else { return Err(LossReason::EntryRemoved) };
        if entry.order != self.own_entry.order || !entry.mode.requests_same_as(self.own_entry.mode) {
            // Contenders are granted based on this entry's mode and position. If either differs,
            // the original grant is no longer protected.
            return Err(LossReason::EntryRemoved);
        }
        self.own_entry.mode = entry.mode;
        self.version = entry.version;
        let Some(value) = self.value_format().decode(&entry.value) else {
            // The value is not in leasehold's format. The holder's next change replaces it.
            return Ok(());
        };
        if let Some(requester) = &value.force_released_by {
            self.state.record_forced_release(requester);
            return Err(LossReason::ForceReleased);
        }
        if let Some(requester) = &value.release_requested_by {
            self.state.request_release(requester);
        }
        self.value = value;
        Ok(())
    }

    /// Withdraws the entry after a release or drop, once the minimum hold time has passed.
    async fn release(&mut self, reply: Option<oneshot::Sender<ReleaseOutcome>>) {
        match self.wait_min_hold().await {
            None => self.own_entry.withdraw(&self.engine, reply).await,
            Some(LossReason::ForceReleased) => {
                // Report to the caller that the minimum hold was cut short.
                send_reply(reply, ReleaseOutcome::Lost(LossReason::ForceReleased));
                self.withdraw_entry(LossReason::ForceReleased, None).await;
            }
            Some(reason) => self.withdraw_entry(reason, reply).await,
        }
    }

    /// Waits until the minimum hold time has passed. Returns the reason if the lock is lost first.
    async fn wait_min_hold(&mut self) -> Option<LossReason> {
        if !self.state.is_delivered() {
            return None;
        }
        // `None` means waiting forever.
        let until = environment::deadline_after(self.since, self.min_hold);
        while until.is_none_or(|until| until > Instant::now()) {
            tokio::select! {
                biased;
                () = environment::sleep_until_deadline(until) => {}
                reason = self.end_conditions.reached() => return Some(reason),
                entry = self.own_entry.wait_modified(self.version) => {
                    if let Err(reason) = self.apply_remote_entry(entry) {
                        return Some(reason);
                    }
                }
            }
        }
        None
    }

    /// Ends the hold, which notifies the holder, and then withdraws the entry.
    async fn end(&mut self, reason: LossReason) {
        if self.state.end(reason) != LossReason::Released {
            // Drop queued changes, so their callers fail immediately.
            self.commands.close();
            while self.commands.next().await.is_some() {}
            self.withdraw_entry(reason, None).await;
            if reason == LossReason::FalseGrant {
                // The cache would mislead the next attempt too.
                let ended = self.own_entry.live.liveness().cancellation_token();
                Box::pin(ended.run_until_cancelled(self.own_entry.queue.reload())).await;
            }
            return;
        }
        // The release won the race. The guard is about to send its command or close the channel.
        let reply = loop {
            match self.commands.next().await {
                Some(HoldCommand::Release(reply)) => break Some(reply),
                Some(HoldCommand::Change(..)) => {}
                None => break None,
            }
        };
        self.withdraw_entry(reason, reply).await;
    }

    /// Withdraws the entry, unless a shutdown abandoned the hold.
    async fn withdraw_entry(&self, reason: LossReason, reply: Option<oneshot::Sender<ReleaseOutcome>>) {
        match reason {
            // The entry ends with the session.
            LossReason::ShutDown => send_reply(reply, ReleaseOutcome::Unknown(None)),
            // Withdraw even a removed entry, because a delayed enqueue could recreate it.
            // `withdraw` sends nothing on a lost session.
            _ => self.own_entry.withdraw(&self.engine, reply).await,
        }
    }
}

/// Returns the loss that interrupted a change. A release is not a loss: its command follows.
fn loss_reason(outcome: &Result<(), ChangeError>) -> Option<LossReason> {
    match outcome {
        Err(ChangeError::HoldEnded(reason)) if *reason != LossReason::Released => Some(*reason),
        _ => None,
    }
}

fn send_reply(reply: Option<oneshot::Sender<ReleaseOutcome>>, outcome: ReleaseOutcome) {
    if let Some(reply) = reply {
        // The caller may be gone.
        let _ = reply.send(outcome);
    }
}

/// A drop guard that ends the hold when the hold task is dropped.
struct EndOnDrop(Arc<HoldState>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(LossReason::DriverGone);
        self.0.mark_gone();
    }
}

pub(crate) fn value_of_new_entry(engine: &Engine, payload: &Bytes, limits: HoldLimits) -> EntryValue {
    let mut value = EntryValue::new(engine.holder.clone(), engine.options.clock.wall_time(), payload.clone());
    // A recovery would cut a minimum hold short.
    value.recovery_id = engine.recovery.as_ref().filter(|_| limits.min.is_zero()).and_then(Recovery::own_id);
    value
}

#[cfg(test)]
#[path = "hold_task_tests.rs"]
mod tests;
