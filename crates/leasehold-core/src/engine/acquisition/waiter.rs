//! A waiting entry, whose task alternates between reading the queue and waiting for it to change.
//!
//! # Implementation
//!
//! 1. **The task wakes** when:
//!    - the target named by the rule changes (for a mutex, the predecessor);
//!    - the rule grants the entry in the view that its [wait list](semaphore_waiters) follows;
//!    - its own entry changes, for example because an administrator removed it.
//! 2. **After a wake-up, the task reads the queue again**, unless the backend
//!    [proves](WaitOutcome::First) that the entry is first.
//! 3. **The task only starts watching its own entry after a second**, which saves a watch when the
//!    lock is granted quickly. This relies on clause 3 of `Queue`: a state that shows a removal
//!    ahead also shows any earlier removal of the task's own entry. Backends that provide proofs
//!    document their limits.
//! 4. **The task stops reading or waiting** if the session is lost or the caller stops. Dropping
//!    either future leaves nothing behind.
//! 5. **[Reports](crate::engine::long_waits) and [recovery](super::dead_entries) run while the task
//!    waits** and are suspended while it reads. They send their requests from separate tasks, so
//!    they never delay a grant.
//! 6. **A waiter reloads the view before it returns to its wait list.** The view caused a wake-up
//!    that the read showed to be spurious, and would otherwise cause another one immediately.

use std::mem;
use std::pin::{Pin, pin};

use tokio::time::Instant;

use super::caller::{AttemptEnded, Caller};
use super::confirmation::{StateSource, confirm};
use super::context::Acquisition;
use super::dead_entries;
use super::entry::Enqueued;
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::{Contenders, Mode};
use crate::contract::queue::{Queue, WaitOutcome, WatchTarget};
use crate::engine::entry_value::EntryValue;
use crate::engine::hold_task::Granted;
use crate::engine::queue_entry::{QueueEntry, transient_backoff};
use crate::engine::{long_waits, semaphore_waiters};
use crate::rules::Decision;
use crate::util::environment::Backoff;

/// An entry that is waiting to be granted.
pub(super) struct Waiter<'a> {
    acquisition: &'a Acquisition,
    entry: &'a QueueEntry,
    value: Box<EntryValue>,
    next_state: NextState,
    /// The evidence for the latest decision.
    state_source: StateSource,
    /// `true` if the queue may contain other entries when this one is granted.
    may_have_other_holders: bool,
    has_joined_wait_list: bool,
    backoff: Backoff,
    upkeep: Upkeep<'a>,
}

/// The future returned by [`upkeep`]. Pinning it in the task saves an allocation each time we wait.
type Upkeep<'a> = Pin<&'a mut (dyn Future<Output = !> + Send + 'a)>;

/// The state of the queue for the next decision.
enum NextState {
    /// The reply to the enqueue included the queue.
    FromReply(Contenders),
    /// The backend has proved that the entry is first.
    ProvenFirst,
    Unread,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(
        acquisition: &'a Acquisition,
        entry: &'a QueueEntry,
        enqueued: Enqueued,
        upkeep: Upkeep<'a>,
    ) -> Self {
        let Enqueued { value, contenders } = enqueued;

        let can_share = entry.mode != Mode::Exclusive || !acquisition.options().rule.excludes();
        let is_alone = contenders.as_ref().is_some_and(|contenders| contenders.len() <= 1);
        Self {
            acquisition,
            entry,
            value,
            next_state: contenders.map_or(NextState::Unread, NextState::FromReply),
            state_source: StateSource::Notifications,
            may_have_other_holders: can_share && !is_alone,
            has_joined_wait_list: false,
            backoff: transient_backoff(&entry.live.random_source),
            upkeep,
        }
    }

    /// Returns the rule's decision on the current queue. Reads again after transient errors.
    pub(super) async fn evaluate_rule(&mut self, caller: &mut Caller<'_>) -> Result<Decision, AttemptEnded> {
        let entry = self.entry;
        loop {
            let mut decision = match self.decide_without_read() {
                Some(decision) => Ok(decision),
                None => {
                    let read = pin!(entry.evaluate(self.acquisition.options().rule));
                    caller.unless_stopped(entry, read).await?
                }
            };

            if let Ok(Decision::Granted) = decision
                && let Some(confirmation) = entry.queue.confirm_grant(entry.attempt)
            {
                self.state_source = StateSource::Reply;
                decision = confirm(entry, confirmation, caller).await?;
            }

            match decision {
                Ok(decision) => return Ok(decision),
                Err(error) => caller.handle_error(entry, error, &mut self.backoff).await?,
            }
        }
    }

    /// Applies the rule if the state of the queue is known.
    fn decide_without_read(&mut self) -> Option<Decision> {
        let entry = self.entry;
        let state = mem::replace(&mut self.next_state, NextState::Unread);
        self.state_source = match state {
            NextState::FromReply(_) => StateSource::Reply,
            NextState::ProvenFirst | NextState::Unread => StateSource::Notifications,
        };

        let contenders = match state {
            NextState::FromReply(contenders) => contenders,
            NextState::ProvenFirst => Contenders::single(entry.attempt, entry.order, entry.mode),
            NextState::Unread => return None,
        };
        Some(self.acquisition.options().rule.decide(&contenders, entry.attempt))
    }

    /// Waits until `target` or the entry itself may have changed.
    pub(super) async fn wait_for(
        &mut self,
        target: WatchTarget,
        caller: &mut Caller<'_>,
    ) -> Result<(), AttemptEnded> {
        let entry = self.entry;
        self.wait(pin!(entry.wait_target_or_own_changed(target)), caller).await
    }

    /// Waits in the session's wait list, until the entry may be granted or may have changed.
    pub(super) async fn wait_on_list(&mut self, caller: &mut Caller<'_>) -> Result<(), AttemptEnded> {
        let entry = self.entry;
        let rule = self.acquisition.options().rule;
        let is_view_refuted = mem::replace(&mut self.has_joined_wait_list, true);

        // Boxed, because this future would otherwise enlarge every mutex's task.
        let wake_up = Box::pin(async move {
            if is_view_refuted {
                entry.queue.reload().await;
            }
            semaphore_waiters::wait(entry, rule).await?;
            Ok(WaitOutcome::ReadAgain)
        });
        self.wait(wake_up, caller).await
    }

    /// Waits for `wake_up` while polling the upkeep future.
    async fn wait(
        &mut self,
        wake_up: impl Future<Output = Result<WaitOutcome, BackendError>> + Unpin,
        caller: &mut Caller<'_>,
    ) -> Result<(), AttemptEnded> {
        let entry = self.entry;
        caller.begin_waiting();

        let woken = {
            let woken = pin!(async {
                tokio::select! {
                    woken = wake_up => woken,
                    never = &mut self.upkeep => match never {},
                }
            });
            caller.unless_stopped(entry, woken).await?
        };

        match woken {
            Ok(WaitOutcome::First) => self.next_state = NextState::ProvenFirst,
            Ok(WaitOutcome::ReadAgain) => self.backoff = transient_backoff(&entry.live.random_source),
            Err(error) => caller.handle_error(entry, error, &mut self.backoff).await?,
        }
        Ok(())
    }

    /// Stops waiting once the rule has granted the entry.
    pub(super) fn accept_grant(self) -> Granted {
        // A dead reader or member does not block this entry, but blocks or misleads other clients.
        if self.may_have_other_holders {
            dead_entries::start_removal(self.acquisition, self.entry);
        }

        let needs_check = self.state_source.needs_check(self.acquisition, self.entry);
        let check_with = if needs_check { Some(self.acquisition.options().rule) } else { None };
        Granted { value: self.value, check_with }
    }
}

/// Does the background work for a caller that started waiting at `since`: reporting long waits and
/// removing dead processes' entries.
pub(super) async fn upkeep(acquisition: &Acquisition, entry: &QueueEntry, since: Instant) -> ! {
    let reporter = || acquisition.reporter();
    tokio::select! {
        never = long_waits::keep_reporting(&acquisition.engine, entry, since, reporter) => never,
        never = dead_entries::keep_removing(acquisition, entry) => never,
    }
}
