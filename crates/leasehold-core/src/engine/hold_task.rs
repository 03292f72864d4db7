//! The hold of a granted entry: from the grant to the confirmed end of the entry.
//!
//! # Implementation
//!
//! **Who owns what.** The acquisition's task goes on as [`HoldTask::run`] and stays the only one that talks to the service
//! about its entry. A hold that ends soon may see nobody but its guard carry that task out ([`HoldTask::park`],
//! [`crate::engine::inline_task`]). The guard owns a [`Grant`]: the sending end of a command channel. Commands are carried out one after
//! the other, so a release is never overtaken by a change of the entry that was asked for before it. A closed channel is a
//! guard that was dropped.
//!
//! **What ends a hold**, whichever comes first: the guard's release or drop; the loss of the session; the entry's
//! removal by somebody else, or its change into one that claims something else; a mark in the entry that it is about to be
//! removed by force; the end of the maximum hold; the coordinator that abandons it. All but the first are told to the holders by
//! [`HoldState::end`] *before* the entry is withdrawn. While a command is carried out, all but the entry are still heard, and the
//! entry is looked at by the command itself: a change that nobody awaits any more does not keep a release waiting. Given up in
//! flight it can still arrive, and then changes an entry that is about to go or finds none.
//!
//! *A release that races another end.* [`HoldState::end`] decides which was first. If that is the release, its command (or the
//! closing of the channel) follows without an await in between, so the task takes it before it goes, and answers what became
//! of the entry.
//!
//! **The minimum hold** begins with the grant, and counts once the guard was handed over to the application. The entry of a hold that ends early by its guard stays for the *rest* of the time; its coordinator is kept
//! for as long ([`AcquireRequest::_keep_alive`](crate::engine::acquisition::AcquireRequest::_keep_alive)). The rest ends early by what ends a hold: a lost session, an entry that
//! was removed or is broken. A shutdown waits for it within its grace; abandoned after that, the entry goes with the session.
//!
//! **What is watched.** The entry's mode and version, from some 50 ms after the grant on, so that a short hold costs no
//! more than its enqueue and its withdrawal. An entry's first version is its order, so that a change between enqueue and
//! watch is not missed. An entry of another order is not the one that was granted (see [`crate::engine::queue_entry`]). After each change the entry is read, and nothing is concluded from the change itself.
//!
//! **Writers of one entry** are its holder and whoever asks it to give up. Both compare versions, and who finds another one
//! than it knew reads the entry again and merges: the holder owns mode and payload, the others the fields `asked` and `broken`. A
//! change that went unanswered is found out by reading the entry.
//!
//! **At each await.** The task is dropped only with its runtime: [`EndOnDrop`] tells the holders, and the service
//! removes the entry with the session. The callers of a command own nothing but a reply channel. It closes with the command, wherever that
//! is: so the channel of the commands has to drop also the one that is sent while its receiver is dropped. Tokio's keeps that one for as
//! long as there is a sender, and the sender is the guard that waits for the reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::mpsc;
use futures_util::stream::StreamExt;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::contract::backend::{Entry, UpdateEntry, UpdateEntryOutcome};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::Mode;
use crate::contract::session_deadline::{LivenessCell, LossReason};
use crate::engine::Engine;
use crate::engine::held::{Held, HoldState};
use crate::engine::inline_task::{InlineTask, park_if_inline, poll_until_done};
use crate::engine::queue_entry::{EntryValue, QueueEntry, ReleaseOutcome, ValueFormat, transient_backoff};
use crate::error::{Error, ReleaseError};
use crate::observability::Span;
use crate::util::environment;

/// A grant on its way to a guard, and what a guard is made of. Dropping it gives up the hold.
pub(crate) struct Grant {
    held: Held,
    commands: mpsc::UnboundedSender<HoldCommand>,
    /// The task that keeps the hold, where somebody carries it out himself at first.
    task: Option<Arc<InlineTask>>,
}

/// What a guard asks of the task that keeps its hold.
enum HoldCommand {
    Release(oneshot::Sender<ReleaseOutcome>),
    /// Boxed: the channel of every hold has room for a command, and most holds are never changed.
    Change(Box<EntryPatch>, oneshot::Sender<Result<(), ChangeError>>),
}

/// A change of the entry. What is `None` stays.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryPatch {
    pub(crate) mode: Option<Mode>,
    pub(crate) payload: Option<Bytes>,
}

/// How long a hold lasts at least and at most.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HoldLimits {
    pub(crate) min: Duration,
    pub(crate) max: Option<Duration>,
}

impl HoldLimits {
    /// Why nothing can be held within these limits.
    pub(crate) fn invalid_reason(&self) -> Option<&'static str> {
        match self.max {
            Some(max) if max.is_zero() => Some("a maximum hold of zero"),
            Some(max) if max < self.min => Some("a maximum hold that is shorter than the minimum"),
            _ => None,
        }
    }
}

impl Grant {
    pub(crate) fn held(&self) -> &Held {
        &self.held
    }

    pub(crate) fn with_task(mut self, task: Arc<InlineTask>) -> Self {
        self.task = Some(task);
        self
    }

    /// What the task answers.
    async fn wait_for_reply<T>(&self, answer: oneshot::Receiver<T>) -> Option<T> {
        match &self.task {
            Some(task) => poll_until_done(task, answer).await,
            None => answer.await.ok(),
        }
    }

    /// The application has it from now on. What nobody ever had, because the caller was gone at that moment or needed more than
    /// this, is given up without a minimum.
    pub(crate) fn mark_delivered(&self) {
        self.held.state().mark_delivered();
    }

    /// Gives up the hold and waits for the service's word.
    pub(crate) async fn release(self) -> Result<(), ReleaseError> {
        let state = self.held.state();
        let error = |reason| state.error("release", reason);
        // One look and one step: a loss in between stays a loss.
        match state.end_reason().unwrap_or_else(|| state.end(LossReason::Released)) {
            LossReason::Released => {}
            reason => return Err(ReleaseError::Lost(error(reason))),
        }
        let (reply, outcome) = oneshot::channel();
        let sent = self.commands.unbounded_send(HoldCommand::Release(reply)).is_ok();
        match if sent { self.wait_for_reply(outcome).await } else { None } {
            Some(ReleaseOutcome::Done) => Ok(()),
            Some(ReleaseOutcome::Lost(reason)) => Err(ReleaseError::Lost(error(reason))),
            // None: the driver's runtime is gone.
            Some(ReleaseOutcome::Unknown) | None => {
                Err(ReleaseError::Unknown(state.unconfirmed_release_error()))
            }
        }
    }

    /// Changes the entry, and waits until the service has confirmed it, or the hold is over.
    pub(crate) async fn change(&self, operation: &'static str, change: EntryPatch) -> Result<(), Error> {
        let state = self.held.state();
        if let Some(reason) = state.end_reason() {
            return Err(state.error(operation, reason));
        }
        let (reply, outcome) = oneshot::channel();
        let sent = self.commands.unbounded_send(HoldCommand::Change(Box::new(change), reply)).is_ok();
        match if sent { self.wait_for_reply(outcome).await } else { None } {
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
        // A loss that nobody has noticed yet stays one.
        if state.end_reason().is_none() {
            state.end(LossReason::Released);
        }
        if let Some(task) = &self.task {
            task.move_to_driver();
        }
    }
}

/// A hold as the task keeps it.
pub(crate) struct HoldTask {
    engine: Arc<Engine>,
    own_entry: QueueEntry,
    state: Arc<HoldState>,
    commands: mpsc::UnboundedReceiver<HoldCommand>,
    /// The entry as this task knows it.
    value: EntryValue,
    version: u64,
    since: Instant,
    min_hold: Duration,
    /// When somebody wants to be told that it is still held.
    alert_at: Option<Instant>,
    end_conditions: EndConditions,
    _fail_closed: EndOnDrop,
}

/// What ends a hold without a word of its guard or of its entry.
#[derive(Clone)]
struct EndConditions {
    engine: Arc<Engine>,
    liveness: Arc<LivenessCell>,
    /// When the maximum hold is over; a time that no clock reaches is no limit.
    max_hold_deadline: Option<Instant>,
}

impl EndConditions {
    async fn reached(&self) -> LossReason {
        tokio::select! {
            biased;
            reason = self.liveness.wait_loss_noticed() => reason,
            () = self.engine.abandon.cancelled() => LossReason::ShutDown,
            () = environment::sleep_until_deadline(self.max_hold_deadline) => LossReason::MaxHoldPassed,
        }
    }
}

/// What happened to a hold.
enum HoldEvent {
    Command(Option<HoldCommand>),
    Ended(LossReason),
    HeldLong,
    EntryChanged(Option<Entry>),
}

/// Why an entry was not changed.
enum ChangeError {
    HoldEnded(LossReason),
    Refused(BackendError),
}

impl HoldTask {
    /// Begins the hold of an entry that was granted. `version` is the one that `value` and the entry's mode have.
    pub(crate) fn begin(
        engine: Arc<Engine>,
        mut own_entry: QueueEntry,
        state: HoldState,
        (value, version): (EntryValue, u64),
        limits: HoldLimits,
    ) -> (Grant, Self) {
        own_entry.mark_granted();
        let state = Arc::new(state);
        let (sender, commands) = mpsc::unbounded();
        let grant = Grant { held: Held::new(state.clone()), commands: sender, task: None };
        let _fail_closed = EndOnDrop(state.clone());
        let since = Instant::now();
        let end_conditions = EndConditions {
            engine: engine.clone(),
            liveness: own_entry.live.liveness().clone(),
            max_hold_deadline: limits.max.and_then(|max| since.checked_add(max)),
        };
        let (min, alerts) = (limits.min, engine.alerts.as_ref());
        let alert_at = alerts.and_then(|alerts| since.checked_add(alerts.threshold()?));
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

    /// What it is traced in.
    pub(crate) fn span(&self) -> Span {
        Span::hold(self.state.reporter(), self.own_entry.attempt, self.state.token())
    }

    /// Leaves the hold alone until its guard says something, or its session is lost, or the driver takes it.
    pub(crate) async fn park(&self) {
        tokio::select! {
            biased;
            _ = self.end_conditions.reached() => {}
            () = park_if_inline() => {}
        }
    }

    /// Keeps the hold until it is over and its entry is gone.
    pub(crate) async fn run(&mut self, announce: Option<Mode>) {
        if let Some(mode) = announce {
            // Refused, it is a hint that the others do without.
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
                    // Told first, so that whoever sees the error sees the loss as well.
                    if let Some(reason) = end_reason {
                        self.state.end(reason);
                    }
                    // Whoever asked may be gone.
                    let _ = reply.send(outcome);
                    end_reason
                }
                HoldEvent::Ended(reason) => Some(reason),
                HoldEvent::HeldLong => {
                    self.alert_at = None;
                    let (token, held) = (self.state.token(), self.since.elapsed());
                    self.state.reporter().held_long(
                        &self.engine.alert_sink(),
                        self.own_entry.attempt,
                        token,
                        held,
                    );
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

    /// Changes the entry, however often that has to be tried, as long as the hold lasts.
    async fn change(&mut self, change: EntryPatch) -> Result<(), ChangeError> {
        let (end_conditions, state) = (self.end_conditions.clone(), self.state.clone());
        tokio::select! {
            biased;
            reason = state.wait_ended() => Err(ChangeError::HoldEnded(reason)),
            // Boxed: every acquisition has room for what its task may come to, and few holds are changed.
            outcome = Box::pin(self.update_entry(change)) => outcome,
            reason = end_conditions.reached() => Err(ChangeError::HoldEnded(reason)),
        }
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
            let (mode, encoded) = (update.mode, update.value.clone());
            match self.own_entry.queue.update_entry(update).await {
                Ok(UpdateEntryOutcome::Done { version }) => {
                    (self.own_entry.mode, self.value, self.version) = (mode, value, version);
                    return Ok(());
                }
                Ok(UpdateEntryOutcome::VersionDiffers) => {}
                Err(error) => {
                    self.check_retryable(error)?;
                    sleep(backoff.next_delay()).await;
                }
            }
            // Somebody else has changed the entry, or nobody knows whether this has.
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

    /// Whether a request of a change is to be made again.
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

    /// Takes over what others have written into the entry, as it is now.
    fn apply_remote_entry(&mut self, entry: Option<Entry>) -> Result<(), LossReason> {
        let Some(entry) = entry else { return Err(LossReason::EntryRemoved) };
        if entry.order != self.own_entry.order || !entry.mode.requests_same_as(self.own_entry.mode) {
            // Others are granted by what it says and where it stands, so what was granted to this holder is not there any more.
            return Err(LossReason::EntryRemoved);
        }
        self.own_entry.mode = entry.mode;
        self.version = entry.version;
        let Some(value) = self.value_format().decode(&entry.value) else {
            // Not of our making, or in another program's words; the next change that this holder makes replaces it.
            return Ok(());
        };
        if value.force_released_by.is_some() {
            return Err(LossReason::ForceReleased);
        }
        if let Some(requester) = &value.release_requested_by {
            self.state.request_release(requester);
        }
        self.value = value;
        Ok(())
    }

    /// The guard has given up the hold: removes the entry, when it has been there for long enough.
    async fn release(&mut self, reply: Option<oneshot::Sender<ReleaseOutcome>>) {
        match self.wait_min_hold().await {
            None => self.own_entry.withdraw(&self.engine, reply).await,
            Some(LossReason::ForceReleased) => {
                // The minimum was cut short, which whoever waits for its end wants to know.
                send_reply(reply, ReleaseOutcome::Lost(LossReason::ForceReleased));
                self.withdraw_entry(LossReason::ForceReleased, None).await;
            }
            Some(reason) => self.withdraw_entry(reason, reply).await,
        }
    }

    /// Waits for the end of the minimum hold; why it is over before, if it is.
    async fn wait_min_hold(&mut self) -> Option<LossReason> {
        if !self.state.is_delivered() {
            return None;
        }
        // Never, where no clock reaches it.
        let until = self.since.checked_add(self.min_hold);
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

    /// Tells the holders that the hold is over, and sees to the entry.
    async fn end(&mut self, reason: LossReason) {
        if self.state.end(reason) != LossReason::Released {
            // Whoever has asked for a change meanwhile is told at once.
            self.commands.close();
            while self.commands.next().await.is_some() {}
            return self.withdraw_entry(reason, None).await;
        }
        // The guard gave up first, and may want to hear how that went: it says so, or closes the channel, in the same breath.
        let reply = loop {
            match self.commands.next().await {
                Some(HoldCommand::Release(reply)) => break Some(reply),
                Some(HoldCommand::Change(..)) => {}
                None => break None,
            }
        };
        self.withdraw_entry(reason, reply).await;
    }

    /// Removes the entry if it may still be there and is this hold's.
    async fn withdraw_entry(&self, reason: LossReason, reply: Option<oneshot::Sender<ReleaseOutcome>>) {
        match reason {
            // It goes with the session.
            LossReason::ShutDown => send_reply(reply, ReleaseOutcome::Unknown),
            // Nothing is asked of a session that is lost. An entry that is gone could come back by an enqueue that went unanswered.
            _ => self.own_entry.withdraw(&self.engine, reply).await,
        }
    }
}

/// How the hold ended while the entry was to be changed. A guard that was given up is no loss: its command is the next.
fn loss_reason(outcome: &Result<(), ChangeError>) -> Option<LossReason> {
    match outcome {
        Err(ChangeError::HoldEnded(reason)) if *reason != LossReason::Released => Some(*reason),
        _ => None,
    }
}

fn send_reply(reply: Option<oneshot::Sender<ReleaseOutcome>>, outcome: ReleaseOutcome) {
    if let Some(reply) = reply {
        // Whoever asked may be gone.
        let _ = reply.send(outcome);
    }
}

/// Tells the holders when the task that keeps watch for them is gone.
struct EndOnDrop(Arc<HoldState>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(LossReason::DriverGone);
    }
}

/// The value that a new entry gets.
pub(crate) fn value_of_new_entry(engine: &Engine, payload: &Bytes) -> EntryValue {
    EntryValue::new(engine.holder.clone(), engine.options.clock.wall_time(), payload.clone())
}

#[cfg(test)]
#[path = "hold_task_tests.rs"]
mod tests;
