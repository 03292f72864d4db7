//! A cohort's granted entry and its turns.
//!
//! # Implementation
//!
//! A tenure is part of the [state](super::state) and is accessed under its lock.
//!
//! 1. An outside contender must not have to wait for more than `max_turns` turns, all of which
//!    start within `max_time`.
//! 2. Both limits are measured from the grant, by which time all earlier contenders have had their
//!    turn. They are reset if a fresh read of the queue shows no contenders and no turn has started
//!    since ([`Tenure::uncontended`]).
//! 3. A watch can end a tenure but never extend it, because watch events are delayed and any number
//!    of turns can happen in the meantime.
//! 4. Once [`Tenure::allows_next_turn`] is false for an idle tenure, it stays false. Turns and time
//!    only grow, an ended hold stays ended, and a release request is never withdrawn.

use tokio::time::Instant;

use super::config::CohortConfig;
use crate::client::held_guard::HeldGuard;
use crate::engine::held::Held;
use crate::util::environment::deadline_after;

pub(super) struct Tenure {
    pub(super) entry: HeldGuard,
    /// The hold of the current turn.
    pub(super) turn: Option<Held>,
    /// The place of the waiter that the current turn was sent to, if any.
    pub(super) sent_to: Option<u64>,
    /// `true` if that waiter has been dropped, so the turn is about to end.
    pub(super) is_abandoned: bool,
    /// The number of turns started so far.
    pub(super) turns: u32,
    /// The number of turns taken before the limits were last reset.
    uncounted: u32,
    /// The deadline for starting new turns, or `None` if there is no limit.
    deadline: Option<Instant>,
    /// When the latest turn ended.
    idle_since: Instant,
    /// `true` if, since the latest turn, the service has confirmed that there are no contenders.
    uncontended: bool,
    /// `true` if the maintenance task is watching the queue.
    pub(super) watched: bool,
    /// `true` if the maintenance task has seen an outside contender.
    pub(super) contended: bool,
}

impl Tenure {
    pub(super) fn new(entry: HeldGuard, cohort: &CohortConfig) -> Self {
        let now = Instant::now();
        Self {
            entry,
            turn: None,
            sent_to: None,
            is_abandoned: false,
            turns: 0,
            uncounted: 0,
            deadline: deadline_after(now, cohort.max_time),
            idle_since: now,
            uncontended: false,
            watched: false,
            contended: false,
        }
    }

    pub(super) fn allows_next_turn(&self, cohort: &CohortConfig, now: Instant) -> bool {
        let entry = self.entry.held();
        let in_time = self.deadline.is_none_or(|until| now < until);
        let has_turns_left = self.turns - self.uncounted < cohort.max_turns;
        let is_within_limits = self.uncontended || (in_time && has_turns_left);

        is_within_limits
            // The turn number is part of the token.
            && self.turns < u32::MAX
            && !entry.state().is_release_requested()
            && !self.is_shut_down()
            && self.is_held()
    }

    pub(super) fn is_held(&self) -> bool {
        self.entry.held().state().is_held_unchecked()
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.entry.coordinator().engine().draining.is_cancelled()
    }

    pub(super) fn begin_turn(&mut self, cohort: &CohortConfig, sent_to: Option<u64>) -> Held {
        if self.uncontended {
            self.uncontended = false;
            self.uncounted = self.turns;
            self.deadline = deadline_after(Instant::now(), cohort.max_time);
            // The maintenance task's timer would now fire too late, so wake the task when the entry
            // is next idle.
            self.watched = false;
        }

        let turn = self.entry.held().new_turn(self.turns);
        self.turns += 1;
        self.turn = Some(turn.clone());
        self.sent_to = sent_to;
        self.is_abandoned = false;
        turn
    }

    /// Records that a turn ended with nobody waiting.
    pub(super) fn mark_idle(&mut self, now: Instant) {
        self.idle_since = now;
    }

    pub(super) fn mark_contended(&mut self) {
        self.contended = true;
        self.uncontended = false;
    }

    /// Records that the service found no contenders after `turns` turns.
    pub(super) fn mark_uncontended(&mut self, turns: u32) {
        self.uncontended = self.turn.is_none() && self.turns == turns;
    }

    /// Returns when to release the idle entry, and when to query the service so the entry can
    /// linger longer.
    pub(super) fn linger_deadlines(&self, cohort: &CohortConfig) -> (Option<Instant>, Option<Instant>) {
        let end = deadline_after(self.idle_since, cohort.linger);
        if self.uncontended {
            return (end, None);
        }

        let Some(until) = self.deadline else { return (end, None) };
        if end.is_some_and(|end| end <= until) {
            return (end, None);
        }

        // Querying at the halfway point leaves time for a reply and avoids a query for every short
        // idle period.
        let remaining = until.saturating_duration_since(self.idle_since);
        (Some(until), Some(self.idle_since + remaining / 2))
    }
}
