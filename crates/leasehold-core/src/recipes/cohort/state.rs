//! The state of a cohort: its entry, the current turn and the waiters.
//!
//! # Implementation
//!
//! ```text
//!              ┌──────────────── turn ended, a task waits ─────────────────┐
//!              ↓                                                           │
//! no tenure → turn ── turn ended, no waiter ─────→ idle ── a task locks ───┘
//!      ↑        └─ turn ended at a limit ─┐         │
//!      └──────────────────────────────────┴─────────┴─ linger over, contended, lost
//! ```
//!
//! 1. All methods run under the lock in [`CohortShared`](super::shared::CohortShared), so they
//!    never wait or wake a task. Instead, they return a [`HandoffAction`] or [`MaintenanceAction`]
//!    for the caller to run after unlocking. Likewise, they only detect that a hold has ended and
//!    leave it to the caller to send the notifications.
//! 2. If tasks are waiting even though no turn is running, the tenure is about to end. This is
//!    because a new caller takes a turn directly unless the tenure has stopped allowing turns, in
//!    which case it never allows them again.
//! 3. The guard of a lost turn can outlive its tenure. Turns and entries are compared by identity,
//!    because a service that was restored from a backup issues the same tokens again.
//! 4. A waiter can be dropped while its turn is on the way. The sender then ends that turn, so a
//!    `try_lock` waits for the next one instead of finding the lock busy.

use std::collections::BTreeMap;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::config::CohortConfig;
use super::guard::Turn;
use super::tenure::Tenure;
use crate::client::held_guard::HeldGuard;
use crate::engine::held::Held;
use crate::error::Error;

/// The reply to a waiter: a turn, `None` if the lock is busy, or an error.
pub(super) type TurnResult = Result<Option<Turn>, Error>;

pub(super) struct Waiter {
    pub(super) reply: oneshot::Sender<TurnResult>,
    /// `true` for `try_lock`, which does not wait for other contenders.
    pub(super) only_if_free: bool,
}

pub(super) struct CohortState {
    cohort: CohortConfig,
    tenure: Option<Tenure>,
    /// The waiters in arrival order.
    waiting: BTreeMap<u64, Waiter>,
    arrivals: u64,
    /// `true` while a maintenance task exists. The task ensures every waiter gets a reply.
    maintenance_running: bool,
}

/// The result of requesting a turn.
pub(super) enum TurnRequestOutcome {
    /// The caller gets a turn immediately.
    Turn(Held),
    /// The lock is busy and the caller does not wait.
    Busy,
    /// The caller waits at `place`, and must `start` or `wake` the maintenance task as indicated.
    Queued { place: u64, start: bool, wake: bool },
    /// The coordinator is shut down.
    Closed,
}

/// The result of removing a waiter.
pub(super) struct RemovedWaiter {
    /// The waiter, to be dropped after unlocking.
    pub(super) waiter: Option<Waiter>,
    /// `true` if the maintenance task must be woken.
    pub(super) wake: bool,
}

/// The action to take after a turn ends or the service grants an entry.
pub(super) enum HandoffAction {
    Nothing,
    /// Send the turn to this waiter.
    GrantTurn(Waiter, Held),
    /// Release the entry.
    Release(HeldGuard),
    /// Wake the maintenance task to watch the queue.
    WatchQueue,
}

/// Parameters for watching the queue while no task has a turn.
pub(super) struct Idle {
    /// The time at which to check the state again.
    pub(super) until: Option<Instant>,
    /// `true` if the service must confirm that there are no contenders.
    pub(super) query_service: bool,
    /// The number of turns so far.
    pub(super) turns: u32,
}

/// The result of checking for outside contenders.
pub(super) enum Contention {
    Contended,
    /// The service confirmed that there were no contenders after `turns` turns.
    Uncontended {
        turns: u32,
    },
}

/// The maintenance task's next step.
pub(super) enum MaintenanceAction {
    /// Acquire an entry for the waiters.
    Acquire { only_if_free: bool },
    /// Wait for this hold to end.
    Hold { entry: Held, idle: Option<Idle> },
    /// Release the entry. If a turn is in progress, notify it that the lock was lost.
    Release(HeldGuard, Option<Held>),
    /// There is neither an entry nor a waiter left.
    Exit,
}

impl CohortState {
    pub(super) fn new(cohort: CohortConfig) -> Self {
        Self { cohort, tenure: None, waiting: BTreeMap::new(), arrivals: 0, maintenance_running: false }
    }

    /// Requests a turn. Calls `answer` if the caller must wait. A returning waiter passes its
    /// previous `place`.
    pub(super) fn request_turn(
        &mut self,
        place: Option<u64>,
        only_if_free: bool,
        answer: impl FnOnce() -> oneshot::Sender<TurnResult>,
    ) -> TurnRequestOutcome {
        let mut wake = false;
        if let Some(tenure) = &mut self.tenure {
            let is_free = tenure.turn.is_none() && !tenure.contended && self.waiting.is_empty();
            if is_free && tenure.allows_next_turn(&self.cohort, Instant::now()) {
                return TurnRequestOutcome::Turn(tenure.begin_turn(&self.cohort, None));
            }

            // Waiters are notified of a shutdown only once, so reject later callers here.
            if tenure.is_shut_down() {
                return TurnRequestOutcome::Closed;
            }
            if only_if_free && tenure.turn.is_some() && !tenure.is_abandoned && tenure.is_held() {
                return TurnRequestOutcome::Busy;
            }

            // The maintenance task may not know yet that the tenure must end.
            wake = tenure.turn.is_none();
        }

        if only_if_free && !self.waiting.is_empty() {
            return TurnRequestOutcome::Busy;
        }

        let place = match place {
            Some(place) => place,
            None => {
                self.arrivals += 1;
                self.arrivals
            }
        };
        self.waiting.insert(place, Waiter { reply: answer(), only_if_free });

        let start = !self.maintenance_running;
        self.maintenance_running = true;
        TurnRequestOutcome::Queued { place, start, wake }
    }

    pub(super) fn remove_waiter(&mut self, place: u64) -> RemovedWaiter {
        if let Some(tenure) = &mut self.tenure
            && tenure.sent_to == Some(place)
        {
            tenure.is_abandoned = true;
        }

        let waiter = self.waiting.remove(&place);
        RemovedWaiter { waiter, wake: self.waiting.is_empty() && self.tenure.is_none() }
    }

    /// Returns `true` if the first waiter can use an acquisition with this `only_if_free`. A
    /// `try_lock` never inherits a waiting acquisition.
    pub(super) fn is_wanted(&self, only_if_free: bool) -> bool {
        self.waiting.first_key_value().is_some_and(|(_, first)| only_if_free || !first.only_if_free)
    }

    /// Returns `true` if the cohort has a granted entry.
    pub(super) fn is_held(&self) -> bool {
        self.tenure.is_some()
    }

    /// Begins a tenure on a granted entry.
    pub(super) fn on_granted(&mut self, entry: HeldGuard, only_if_free: bool) -> HandoffAction {
        if !self.is_wanted(only_if_free) {
            return HandoffAction::Release(entry);
        }

        let tenure = self.tenure.insert(Tenure::new(entry, &self.cohort));
        match self.waiting.pop_first() {
            Some((place, waiter)) => {
                HandoffAction::GrantTurn(waiter, tenure.begin_turn(&self.cohort, Some(place)))
            }
            None => self.end_tenure(),
        }
    }

    /// Handles the end of the turn `ended`. `writes_resolved` is `true` if none of the turn's
    /// writes can still be in flight.
    pub(super) fn on_turn_ended(&mut self, ended: &Held, writes_resolved: bool) -> HandoffAction {
        let Some(tenure) = &mut self.tenure else { return HandoffAction::Nothing };
        if tenure.turn.as_ref().is_none_or(|turn| !turn.is_same_hold(ended)) {
            // The turn belongs to an earlier tenure.
            return HandoffAction::Nothing;
        }
        tenure.turn = None;

        let now = Instant::now();
        if !writes_resolved || !tenure.allows_next_turn(&self.cohort, now) {
            return self.end_tenure();
        }

        if let Some((place, waiter)) = self.waiting.pop_first() {
            return HandoffAction::GrantTurn(waiter, tenure.begin_turn(&self.cohort, Some(place)));
        }

        if self.cohort.linger.is_zero() || tenure.contended {
            return self.end_tenure();
        }
        tenure.mark_idle(now);
        if tenure.watched { HandoffAction::Nothing } else { HandoffAction::WatchQueue }
    }

    fn end_tenure(&mut self) -> HandoffAction {
        match self.tenure.take() {
            Some(tenure) => HandoffAction::Release(tenure.entry),
            None => HandoffAction::Nothing,
        }
    }

    /// Records the result of checking `entry`'s queue for contenders.
    pub(super) fn record_contention(&mut self, entry: &Held, contention: &Contention) {
        let Some(tenure) = &mut self.tenure else { return };
        if tenure.entry.held().is_same_hold(entry) {
            match contention {
                Contention::Contended => tenure.mark_contended(),
                Contention::Uncontended { turns } => tenure.mark_uncontended(*turns),
            }
        }
    }

    pub(super) fn next_maintenance_action(&mut self) -> MaintenanceAction {
        let Some(tenure) = &mut self.tenure else {
            return match self.waiting.first_key_value() {
                Some((_, first)) => MaintenanceAction::Acquire { only_if_free: first.only_if_free },
                None => {
                    self.maintenance_running = false;
                    MaintenanceAction::Exit
                }
            };
        };

        let entry = tenure.entry.held().clone();
        let now = Instant::now();
        let is_idle = tenure.turn.is_none();
        let (until, query_at) = tenure.linger_deadlines(&self.cohort);
        let is_over = tenure.contended
            || until.is_some_and(|until| until <= now)
            || !tenure.allows_next_turn(&self.cohort, now);

        if !tenure.is_held() || (is_idle && is_over) {
            let turn = tenure.turn.take();
            return match self.end_tenure() {
                HandoffAction::Release(entry) => MaintenanceAction::Release(entry, turn),
                _ => MaintenanceAction::Exit,
            };
        }

        tenure.watched = is_idle;
        if !is_idle {
            return MaintenanceAction::Hold { entry, idle: None };
        }

        // Check the idle time again: a task may have had a turn since the last check.
        let query_service = query_at.is_some_and(|query_at| query_at <= now);
        let until = if query_service { until } else { query_at.or(until) };
        let idle = Idle { until, query_service, turns: tenure.turns };
        MaintenanceAction::Hold { entry, idle: Some(idle) }
    }

    /// Removes and returns all waiters.
    pub(super) fn take_waiters(&mut self) -> Vec<Waiter> {
        std::mem::take(&mut self.waiting).into_values().collect()
    }

    /// Removes and returns the `try_lock` callers.
    pub(super) fn take_try_lock_callers(&mut self) -> Vec<Waiter> {
        let waiting = std::mem::take(&mut self.waiting);
        let (dismissed, staying): (BTreeMap<_, _>, _) =
            waiting.into_iter().partition(|(_, waiter)| waiter.only_if_free);

        self.waiting = staying;
        dismissed.into_values().collect()
    }

    /// Removes and returns all waiters after the maintenance task was dropped with its runtime.
    pub(super) fn on_maintenance_dropped(&mut self) -> Vec<Waiter> {
        self.maintenance_running = false;
        self.take_waiters()
    }
}
