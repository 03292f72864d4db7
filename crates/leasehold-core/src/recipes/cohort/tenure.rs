//! A cohort's granted entry and its turns.
//!
//! # Implementation
//!
//! Part of the [state](super::state), and used under its lock.
//!
//! 1. An outside contender must wait for at most `max_turns` turns, all begun within `max_time`.
//! 2. Both limits count from the grant, when all earlier contenders have had their turn. They
//!    restart if a fresh read of the queue shows no contender, and no turn began since
//!    ([`Tenure::uncontended`]).
//! 3. Watch events are delayed, and any number of turns can happen during the delay. So a watch can
//!    end a tenure but never extend it.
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
    /// The number of turns begun.
    pub(super) turns: u32,
    /// The number of turns before the limits last restarted.
    uncounted: u32,
    /// The time from which no turn begins, or `None` for an unlimited time.
    deadline: Option<Instant>,
    /// The end of the latest turn.
    idle_since: Instant,
    /// `true` if the service confirmed the absence of contenders since the latest turn.
    uncontended: bool,
    /// `true` if the maintenance task watches the queue.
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
            // The number of a turn is a part of its token.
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

    pub(super) fn begin_turn(&mut self, cohort: &CohortConfig) -> Held {
        if self.uncontended {
            self.uncontended = false;
            self.uncounted = self.turns;
            self.deadline = deadline_after(Instant::now(), cohort.max_time);
            // The maintenance task's timer is now too long. Wake the task at the next idle period.
            self.watched = false;
        }

        let turn = self.entry.held().new_turn(self.turns);
        self.turns += 1;
        self.turn = Some(turn.clone());
        turn
    }

    /// Records the end of a turn with no waiter left.
    pub(super) fn mark_idle(&mut self, now: Instant) {
        self.idle_since = now;
    }

    pub(super) fn mark_contended(&mut self) {
        self.contended = true;
        self.uncontended = false;
    }

    /// Records the absence of contenders, as confirmed by the service after `turns` turns.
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

        // Halfway leaves time for a reply, and avoids a query for every short idle period.
        let remaining = until.saturating_duration_since(self.idle_since);
        (Some(until), Some(self.idle_since + remaining / 2))
    }
}
