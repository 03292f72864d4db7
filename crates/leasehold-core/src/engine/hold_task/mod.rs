//! A hold, from the grant to the confirmed withdrawal of the entry.
//!
//! After the grant, the acquisition task continues in [`HoldTask::run`]. It executes the guard's
//! commands, detects a loss of the lock, and finally withdraws the entry.
//!
//! ```text
//! hold ── release or drop ──→ wait for the minimum hold time ──→ withdraw
//!   └──── loss ─────────────→ notify the holder ───────────────→ withdraw
//! ```
//!
//! # Implementation
//!
//! 1. **The task still owns [the entry](granted_entry)** and sends all requests for it. The guard
//!    only [sends commands](grant).
//! 2. **The first of these events ends the hold.** In every case, [`HoldState::end`] notifies the
//!    holder *before* any withdrawal of the entry.
//!    - The guard is released or dropped.
//!    - The session is lost.
//!    - Another client removes the entry, changes the access it requests, or marks it for a forced
//!      release.
//!    - The maximum hold time or a loop's [grace period](grace) expires.
//!    - A loop gives up because the application isn't polling it.
//!    - The service refutes a grant that was based on a notification. Commands don't restart this
//!      check. It keeps running alongside the hold until the task exits, because a request that is
//!      neither polled nor dropped could hold a connection lock that the withdrawal needs.
//!    - The coordinator abandons the hold at the end of a shutdown's grace period.
//! 3. **The end of the hold interrupts a running change**, so a stalled change cannot delay a
//!    release. The abandoned request may still arrive. It then finds no entry, or an entry about to
//!    be withdrawn. During a change, the entry is not watched: the change checks the entry itself.
//! 4. **If a release races with another of these events**, [`HoldState::end`] picks the winner. If
//!    the release wins, the guard sends its command or closes the channel right after calling
//!    `end`, before any await. The task can therefore wait for the command and report the outcome
//!    of the withdrawal.
//! 5. **The minimum hold time** is measured from the grant and only applies if the application
//!    received the guard. After an early release, the entry stays for the remaining time while
//!    [`_keep_alive`] keeps the coordinator open. A loss under clause 2 cuts this short. A shutdown
//!    waits for up to its grace period and then leaves the entry to expire with the session.
//! 6. **When a grace period expires, the entry stays for one TTL** in the same way, because threads
//!    and tasks spawned by the work may still be running.
//! 7. **The task is only dropped with its runtime**, in which case [`EndOnDrop`] notifies the
//!    holder and the entry expires with the session.
//! 8. **Ending the hold doesn't depend on this task.** The hold is [open](super::open_holds) for as
//!    long as the task exists, so the timer can end it if the driver is blocked.
//!
//! [`_keep_alive`]: crate::engine::acquisition::AcquireRequest::_keep_alive

mod end_conditions;
mod grace;
mod grant;
mod granted_entry;

use std::future::pending;
use std::sync::Arc;

use futures_channel::mpsc;
use futures_util::future::OptionFuture;
use futures_util::stream::StreamExt;
use tokio::task::yield_now;
use tokio::time::Instant;

use self::end_conditions::EndConditions;
use self::grace::Grace;
pub(crate) use self::grace::StopPolicy;
pub(crate) use self::grant::Grant;
use self::grant::{ChangeReply, HoldCommand, ReleaseReply};
pub(crate) use self::granted_entry::EntryPatch;
use self::granted_entry::{ChangeError, GrantedEntry};
use crate::contract::loss::LossReason;
use crate::contract::queue::{Entry, Queue};
use crate::engine::Engine;
use crate::engine::entry_value::EntryValue;
use crate::engine::held::HoldState;
use crate::engine::open_holds::OpenHolds;
use crate::engine::queue_entry::{QueueEntry, ReleaseOutcome};
use crate::observability::Span;
use crate::rules::GrantRule;
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// The details of a grant that the acquisition passes on to the hold.
pub(crate) struct Granted {
    /// The value with which the entry was created.
    pub(crate) value: Box<EntryValue>,
    /// The rule to check the grant with, if it was based on notifications that may be forged.
    pub(crate) check_with: Option<&'static dyn GrantRule>,
}

/// The task's side of a hold.
pub(crate) struct HoldTask {
    engine: Arc<Engine>,
    entry: GrantedEntry,
    state: Arc<HoldState>,
    commands: mpsc::UnboundedReceiver<HoldCommand>,
    check_with: Option<&'static dyn GrantRule>,
    /// The time of the `HeldLong` alert, if pending.
    alert_at: Option<Instant>,
    end_conditions: EndConditions,
    /// Set if the hold belongs to a long-running loop, such as a leader's.
    grace: Option<Grace>,
    _fail_closed: EndOnDrop,
    /// Stays open until the entry is withdrawn.
    _span: Span,
}

/// An event during a hold.
enum HoldEvent {
    /// The guard asked to change the entry.
    Change(Box<EntryPatch>, ChangeReply),
    /// Another client has changed or removed the entry.
    EntryChanged(Option<Entry>),
    HeldLong,
    End(HoldEnd),
}

/// The event that ends a hold.
enum HoldEnd {
    /// The guard was released or, if there is no reply channel, dropped.
    Released(Option<ReleaseReply>),
    Lost(LossReason),
}

impl HoldTask {
    /// Starts holding a granted entry. Returns the guard's half of the hold and the task's half.
    pub(crate) fn begin(
        engine: Arc<Engine>,
        entry: QueueEntry,
        state: Arc<HoldState>,
        span: Span,
        granted: Granted,
        stop_policy: Option<&StopPolicy>,
    ) -> (Grant, Self) {
        let (grant, commands) = Grant::new(state.clone());

        let since = state.since();
        let max_hold_deadline = state.limits().max.and_then(|max| deadline_after(since, max));
        let alert_after = engine.alerts.alerts.as_ref().and_then(|alerts| alerts.threshold());

        let hold_task = Self {
            end_conditions: EndConditions::new(
                engine.clone(),
                entry.live.liveness().clone(),
                max_hold_deadline,
            ),
            entry: GrantedEntry::new(entry, granted.value, state.clone()),
            commands,
            check_with: granted.check_with,
            grace: stop_policy.map(Grace::new),
            alert_at: alert_after.and_then(|threshold| deadline_after(since, threshold)),
            _fail_closed: EndOnDrop::open(&engine, &state),
            _span: span,
            state,
            engine,
        };
        (grant, hold_task)
    }

    /// Runs the hold until it ends, and then withdraws the entry.
    pub(crate) async fn run(&mut self) {
        // Let the caller run first. If it releases immediately, the hold needs no watches.
        yield_now().await;

        let check = self.check_with.map(|rule| Box::pin(self.check_grant(rule)));
        tokio::select! {
            biased;
            () = self.hold_and_withdraw() => {}
            Some(never) = OptionFuture::from(check) => match never {},
        }
    }

    /// Returns a future that applies `rule` to the queue as read from the service, and ends the
    /// hold if the entry isn't granted there.
    fn check_grant(&mut self, rule: &'static dyn GrantRule) -> impl Future<Output = !> + use<> {
        let refuted = self.end_conditions.add_refutation();
        let check = self.entry.own.wait_grant_refuted(rule);
        async move {
            check.await;
            refuted.cancel();
            pending().await
        }
    }

    async fn hold_and_withdraw(&mut self) {
        match self.hold().await {
            HoldEnd::Released(reply) => self.release(reply).await,
            HoldEnd::Lost(reason) => self.lose(reason).await,
        }
    }

    /// Handles the guard's commands and watches the entry until the hold ends.
    async fn hold(&mut self) -> HoldEnd {
        loop {
            match self.next_event().await {
                HoldEvent::Change(patch, reply) => {
                    if let Err(reason) = self.serve_change(*patch, reply).await {
                        return HoldEnd::Lost(reason);
                    }
                }
                HoldEvent::EntryChanged(stored) => {
                    if let Err(reason) = self.entry.adopt(stored) {
                        return HoldEnd::Lost(reason);
                    }
                }
                HoldEvent::HeldLong => self.report_long_hold(),
                HoldEvent::End(end) => return end,
            }
        }
    }

    async fn next_event(&mut self) -> HoldEvent {
        // Boxed, because this future would enlarge the task of every plain lock.
        let loop_loss = self.grace.as_mut().map(|grace| Box::pin(grace.wait_loss(&self.state)));
        tokio::select! {
            biased;
            command = self.commands.next() => match command {
                Some(HoldCommand::Change(patch, reply)) => HoldEvent::Change(patch, reply),
                Some(HoldCommand::Release(reply)) => HoldEvent::End(HoldEnd::Released(Some(reply))),
                None => HoldEvent::End(HoldEnd::Released(None)),
            },
            reason = self.end_conditions.reached() => HoldEvent::End(HoldEnd::Lost(reason)),
            stored = self.entry.wait_modified() => HoldEvent::EntryChanged(stored),
            Some(reason) = OptionFuture::from(loop_loss) => HoldEvent::End(HoldEnd::Lost(reason)),
            () = sleep_until_deadline(self.alert_at) => HoldEvent::HeldLong,
        }
    }

    /// Applies a change requested by the guard and sends the reply. Returns `Err` if the lock is
    /// lost in the meantime.
    async fn serve_change(&mut self, patch: EntryPatch, reply: ChangeReply) -> Result<(), LossReason> {
        let outcome = self.change(patch).await;

        // End the hold first, so a caller that sees the error also sees the loss.
        let loss = loss_reason(&outcome);
        if let Some(reason) = loss {
            self.state.end(reason);
        }

        // The caller may be gone.
        let _ = reply.send(outcome);
        match loss {
            Some(reason) => Err(reason),
            None => Ok(()),
        }
    }

    fn report_long_hold(&mut self) {
        self.alert_at = None;

        let attempt = self.entry.own.attempt;
        let held_for = self.state.since().elapsed();
        self.state.reporter().held_long(&self.engine.alerts, attempt, self.state.token(), held_for);
    }

    /// Changes the entry, retrying while the hold lasts.
    async fn change(&mut self, patch: EntryPatch) -> Result<(), ChangeError> {
        self.state.request_mode(patch.mode.unwrap_or(self.entry.own.mode));

        let outcome = tokio::select! {
            biased;
            reason = self.state.wait_ended() => Err(ChangeError::HoldEnded(reason)),
            // Boxed, because this rarely used future would enlarge every acquisition task.
            outcome = Box::pin(self.entry.update(patch)) => outcome,
            reason = self.end_conditions.reached() => Err(ChangeError::HoldEnded(reason)),
        };

        self.state.confirm_mode(self.entry.own.mode);
        outcome
    }

    /// Withdraws the entry after a release or drop, once the minimum hold time has passed.
    async fn release(&mut self, reply: Option<ReleaseReply>) {
        let kept = match self.state.min_hold() {
            Some(min_hold) => self.keep_entry_until(deadline_after(self.state.since(), min_hold)).await,
            None => Ok(()),
        };

        match kept {
            Ok(()) => self.entry.own.withdraw(&self.engine, reply).await,
            Err(LossReason::ForceReleased) => {
                // Report to the caller that the minimum hold was cut short.
                send_reply(reply, ReleaseOutcome::Lost(LossReason::ForceReleased));
                self.withdraw_after(LossReason::ForceReleased, None).await;
            }
            Err(reason) => self.withdraw_after(reason, reply).await,
        }
    }

    /// Keeps the entry in the queue after the hold has ended, until the given time (forever if
    /// `None`) or until the entry is lost.
    async fn keep_entry_until(&mut self, until: Option<Instant>) -> Result<(), LossReason> {
        while until.is_none_or(|until| until > Instant::now()) {
            tokio::select! {
                biased;
                () = sleep_until_deadline(until) => {}
                reason = self.end_conditions.reached() => return Err(reason),
                stored = self.entry.wait_modified() => self.entry.adopt(stored)?,
            }
        }
        Ok(())
    }

    /// Ends the hold, which notifies the holder, and then withdraws the entry.
    async fn lose(&mut self, mut reason: LossReason) {
        let first_reason = self.state.end(reason);
        if first_reason == LossReason::Released {
            // The release won the race.
            let reply = self.wait_for_release().await;
            return self.withdraw_after(reason, reply).await;
        }

        // Drop queued changes, so their callers fail immediately.
        self.commands.close();
        while self.commands.next().await.is_some() {}

        if reason == LossReason::GracePassed {
            let ttl_passed = deadline_after(Instant::now(), self.entry.own.live.session.ttl());
            if let Err(further_loss) = self.keep_entry_until(ttl_passed).await {
                reason = further_loss;
            }
        }
        self.withdraw_after(reason, None).await;

        if reason == LossReason::FalseGrant {
            // The cache would mislead the next attempt too.
            let session_ended = self.entry.own.live.liveness().cancellation_token();
            Box::pin(session_ended.run_until_cancelled(self.entry.own.queue.reload())).await;
        }
    }

    /// Waits for a guard that is about to send its release or close the channel.
    async fn wait_for_release(&mut self) -> Option<ReleaseReply> {
        loop {
            match self.commands.next().await? {
                HoldCommand::Release(reply) => return Some(reply),
                HoldCommand::Change(..) => {}
            }
        }
    }

    /// Withdraws the entry after a loss, unless a shutdown abandoned the hold.
    async fn withdraw_after(&self, reason: LossReason, reply: Option<ReleaseReply>) {
        match reason {
            // The entry will go away with the session.
            LossReason::ShutDown => send_reply(reply, ReleaseOutcome::Unknown(None)),
            // Withdraw even a removed entry, because a delayed enqueue could recreate it.
            // `withdraw` sends nothing on a lost session.
            _ => self.entry.own.withdraw(&self.engine, reply).await,
        }
    }
}

/// Returns the reason if a change was interrupted by losing the lock. A release doesn't count,
/// because it is handled when the guard's command arrives.
fn loss_reason(outcome: &Result<(), ChangeError>) -> Option<LossReason> {
    match outcome {
        Err(ChangeError::HoldEnded(reason)) if *reason != LossReason::Released => Some(*reason),
        _ => None,
    }
}

fn send_reply(reply: Option<ReleaseReply>, outcome: ReleaseOutcome) {
    if let Some(reply) = reply {
        // The caller may be gone.
        let _ = reply.send(outcome);
    }
}

/// A drop guard that keeps the hold open, and ends the hold when the hold task is dropped.
struct EndOnDrop {
    state: Arc<HoldState>,
    holds: Arc<OpenHolds>,
}

impl EndOnDrop {
    fn open(engine: &Engine, state: &Arc<HoldState>) -> Self {
        let (_path, attempt) = state.entry();
        engine.holds.add(attempt, state);
        Self { state: state.clone(), holds: engine.holds.clone() }
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.state.end(LossReason::DriverGone);
        self.state.mark_gone();

        let (_path, attempt) = self.state.entry();
        self.holds.remove(attempt);
    }
}

#[cfg(test)]
mod tests;
