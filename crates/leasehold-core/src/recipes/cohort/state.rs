//! What a cohort decides by: the entry it has, whose turn it is, and who waits.
//!
//! # Implementation
//!
//! Everything here happens under the lock of [`CohortShared`](super::shared::CohortShared), and neither waits nor wakes anybody: what is to be done
//! comes back as a [`HandoffAction`] or a [`MaintenanceAction`], for after the lock. A hold that is over is seen here, and told by whoever is outside. The states:
//!
//! ```text
//!              ┌──────────────── turn ended, somebody waits ───────────────┐
//!              ↓                                                           │
//! no tenure → turn ── turn ended, nobody waits ──→ idle ── somebody locks ─┘
//!      ↑        └─ turn ended at a limit ─┐         │
//!      └──────────────────────────────────┴─────────┴─ linger over, wanted elsewhere, lost
//! ```
//!
//! Nobody waits for a turn on a tenure that is idle, but while it is about to end: whoever comes takes it, unless it may not go on, and then it
//! never may again.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::config::Cohort;
use super::guard::Turn;
use super::tenure::Tenure;
use crate::client::coordinator::HeldGuard;
use crate::contract::fencing_token::FencingToken;
use crate::engine::held::Held;
use crate::error::Error;
use crate::observability::stats::StatsRecorder;

/// What somebody who waits is told: his turn, that others were there, or why there will be none.
pub(super) type TurnResult = Result<Option<Turn>, Error>;

/// Somebody who waits.
pub(super) struct Waiter {
    pub(super) reply: oneshot::Sender<TurnResult>,
    /// Not for anybody else.
    pub(super) only_if_free: bool,
}

pub(super) struct CohortState {
    cohort: Cohort,
    stats: Arc<StatsRecorder>,
    tenure: Option<Tenure>,
    /// In the order of their arrival.
    waiting: BTreeMap<u64, Waiter>,
    arrivals: u64,
    /// There is a maintenance task, which sees to it that somebody who waits gets an answer.
    maintenance_running: bool,
}

/// What becomes of somebody who arrives.
pub(super) enum Arrival {
    /// It is his turn.
    Turn(Held),
    /// Others are there, and he does not wait.
    Busy,
    /// He waits on this place. Without a maintenance task one is to be started, else it is to be woken if it does not know of him.
    Queued { place: u64, start: bool, wake: bool },
    /// The coordinator is shut down.
    Closed,
}

/// What follows from the end of a turn, or from a grant of the service.
pub(super) enum HandoffAction {
    Nothing,
    /// It is this one's turn.
    GrantTurn(Waiter, Held),
    /// The entry is to be given up.
    Release(HeldGuard),
    /// The maintenance task is to watch the queue.
    WatchQueue,
}

/// Nobody has a turn: others are to be looked for in the queue.
pub(super) struct Idle {
    /// When to look at the state again.
    pub(super) until: Option<Instant>,
    /// The service is to be asked whether somebody else is there.
    pub(super) query_service: bool,
    /// How many turns there have been.
    pub(super) turns: u32,
}

/// What is known of others.
pub(super) enum Contention {
    Contended,
    /// The service was asked when there had been so many turns.
    Uncontended {
        turns: u32,
    },
}

/// What the maintenance task has to do.
pub(super) enum MaintenanceAction {
    /// Somebody waits, and there is no entry.
    Acquire { only_if_free: bool },
    /// Wait for the end of this hold.
    Hold { entry: Held, rest: Option<Idle> },
    /// Give up the entry, and tell the one whose turn it is, if the hold is over.
    Release(HeldGuard, Option<Held>),
    /// There is nothing to keep.
    Exit,
}

impl CohortState {
    pub(super) fn new(cohort: Cohort, stats: Arc<StatsRecorder>) -> Self {
        Self {
            cohort,
            stats,
            tenure: None,
            waiting: BTreeMap::new(),
            arrivals: 0,
            maintenance_running: false,
        }
    }

    /// Somebody wants a turn; `answer` is asked for if he has to wait. On his `place`, if he has been here before.
    pub(super) fn arrive(
        &mut self,
        place: Option<u64>,
        only_if_free: bool,
        answer: impl FnOnce() -> oneshot::Sender<TurnResult>,
    ) -> Arrival {
        let mut wake = false;
        if let Some(tenure) = &mut self.tenure {
            let is_free = tenure.turn.is_none() && !tenure.contended && self.waiting.is_empty();
            if is_free && tenure.allows_next_turn(&self.cohort, Instant::now()) {
                return Arrival::Turn(tenure.begin_turn(&self.cohort, &self.stats));
            }
            // Those who wait are told of a shutdown once.
            if tenure.is_shut_down() {
                return Arrival::Closed;
            }
            if only_if_free && tenure.turn.is_some() && tenure.is_held() {
                return Arrival::Busy;
            }
            // The maintenance task may not know yet that it is about to end.
            wake = tenure.turn.is_none();
        }
        if only_if_free && !self.waiting.is_empty() {
            return Arrival::Busy;
        }
        let place = place.unwrap_or_else(|| {
            self.arrivals += 1;
            self.arrivals
        });
        self.waiting.insert(place, Waiter { reply: answer(), only_if_free });
        Arrival::Queued { place, start: !std::mem::replace(&mut self.maintenance_running, true), wake }
    }

    /// Somebody does not wait any more; himself, to be dropped after the lock, and whether the maintenance task is to hear of it.
    pub(super) fn remove_waiter(&mut self, place: u64) -> (Option<Waiter>, bool) {
        let waiter = self.waiting.remove(&place);
        (waiter, self.waiting.is_empty() && self.tenure.is_none())
    }

    /// Whether the first who waits can have an entry that was acquired so. Who does not wait for others gets none that did.
    pub(super) fn is_wanted(&self, only_if_free: bool) -> bool {
        self.waiting.first_key_value().is_some_and(|(_, first)| only_if_free || !first.only_if_free)
    }

    /// Whether the service has granted the lock, which others of the cohort have now.
    pub(super) fn is_held(&self) -> bool {
        self.tenure.is_some()
    }

    /// The service has granted an entry.
    pub(super) fn on_granted(&mut self, entry: HeldGuard, only_if_free: bool) -> HandoffAction {
        if !self.is_wanted(only_if_free) {
            return HandoffAction::Release(entry);
        }
        let tenure = self.tenure.insert(Tenure::new(entry, &self.cohort));
        match self.waiting.pop_first() {
            Some((_, waiter)) => {
                HandoffAction::GrantTurn(waiter, tenure.begin_turn(&self.cohort, &self.stats))
            }
            None => self.end_tenure(),
        }
    }

    /// The turn with this token has ended. `writes_resolved`: nothing of it is on its way to the service any more.
    pub(super) fn on_turn_ended(&mut self, token: FencingToken, writes_resolved: bool) -> HandoffAction {
        let Some(tenure) = &mut self.tenure else { return HandoffAction::Nothing };
        if tenure.turn.as_ref().is_none_or(|turn| turn.fencing_token() != token) {
            // Its entry is gone.
            return HandoffAction::Nothing;
        }
        tenure.turn = None;
        let now = Instant::now();
        if !writes_resolved || !tenure.allows_next_turn(&self.cohort, now) {
            return self.end_tenure();
        }
        if let Some((_, waiter)) = self.waiting.pop_first() {
            return HandoffAction::GrantTurn(waiter, tenure.begin_turn(&self.cohort, &self.stats));
        }
        if self.cohort.linger.is_zero() || tenure.contended {
            return self.end_tenure();
        }
        tenure.mark_idle(now);
        if tenure.watched { HandoffAction::Nothing } else { HandoffAction::WatchQueue }
    }

    fn end_tenure(&mut self) -> HandoffAction {
        self.tenure.take().map_or(HandoffAction::Nothing, |tenure| HandoffAction::Release(tenure.entry))
    }

    /// The maintenance task has looked at the queue of this entry.
    pub(super) fn record_contention(&mut self, entry: &Held, contention: &Contention) {
        let Some(tenure) = &mut self.tenure else { return };
        if tenure.entry.held().fencing_token() == entry.fencing_token() {
            match contention {
                Contention::Contended => tenure.mark_contended(),
                Contention::Uncontended { turns } => tenure.mark_uncontended(*turns),
            }
        }
    }

    /// What the maintenance task has to do now.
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
        let (entry, now) = (tenure.entry.held().clone(), Instant::now());
        let is_idle = tenure.turn.is_none();
        let (until, query_at) = tenure.linger_deadlines(&self.cohort);
        let is_over = tenure.contended
            || until.is_some_and(|until| until <= now)
            || !tenure.allows_next_turn(&self.cohort, now);
        if !tenure.is_held() || is_idle && is_over {
            let turn = tenure.turn.take();
            return match self.end_tenure() {
                HandoffAction::Release(entry) => MaintenanceAction::Release(entry, turn),
                _ => MaintenanceAction::Exit,
            };
        }
        tenure.watched = is_idle;
        // Not before the rest has lasted for so long: somebody may have had a turn since it was looked at last.
        let query_service = query_at.is_some_and(|query_at| query_at <= now);
        let rest = Idle {
            until: if query_service { until } else { query_at.or(until) },
            query_service,
            turns: tenure.turns,
        };
        MaintenanceAction::Hold { entry, rest: is_idle.then_some(rest) }
    }

    /// Those who wait are to be told something else than a turn: all, or only who does not wait for others.
    pub(super) fn take_waiters(&mut self, only_tries: bool) -> Vec<Waiter> {
        let waiting = std::mem::take(&mut self.waiting);
        let (dismissed, staying) =
            waiting.into_iter().partition(|(_, waiter)| !only_tries || waiter.only_if_free);
        self.waiting = staying;
        let dismissed: BTreeMap<u64, Waiter> = dismissed;
        dismissed.into_values().collect()
    }

    /// The maintenance task is gone with its runtime.
    pub(super) fn on_maintenance_dropped(&mut self) -> Vec<Waiter> {
        self.maintenance_running = false;
        self.take_waiters(false)
    }
}
