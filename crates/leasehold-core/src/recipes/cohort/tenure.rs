//! An entry at the service that a cohort holds, and the turns on it.
//!
//! # Implementation
//!
//! Part of the [state](super::state), and used under its lock.
//!
//! **The bound for others.** Whoever else enqueues waits for `max_turns` turns at most, and for those that begin within `max_time`. So both
//! are counted from an instant at which it is known that nobody else was in the queue: the grant, before which others had their turn; or a look
//! at the queue that is as new as the service, if there was no turn since ([`Tenure::uncontended`]). What a process is merely told of the queue comes
//! later than it happens, and in that time there can be any number of turns: it ends a tenure and never prolongs it.
//!
//! A tenure that may not go on ([`Tenure::allows_next_turn`]) while nobody has a turn never may again: turns and time only grow, a hold that is over stays
//! so, and nobody takes back that he asked for the lock.

use std::sync::Arc;

use tokio::time::Instant;

use super::config::Cohort;
use crate::client::coordinator::HeldGuard;
use crate::engine::held::Held;
use crate::observability::stats::StatsRecorder;

pub(super) struct Tenure {
    pub(super) entry: HeldGuard,
    /// Whose turn it is.
    pub(super) turn: Option<Held>,
    /// How many turns have begun.
    pub(super) turns: u32,
    /// How many of them do not count any more.
    uncounted: u32,
    /// From when on none begins any more; a time that no clock reaches is no limit.
    deadline: Option<Instant>,
    /// When the newest turn has ended.
    idle_since: Instant,
    /// Since then the service was asked, and nobody else was in the queue.
    uncontended: bool,
    /// The maintenance task watches the queue for others.
    pub(super) watched: bool,
    /// It has seen somebody there.
    pub(super) contended: bool,
}

impl Tenure {
    pub(super) fn new(entry: HeldGuard, cohort: &Cohort) -> Self {
        let now = Instant::now();
        Self {
            entry,
            turn: None,
            turns: 0,
            uncounted: 0,
            deadline: now.checked_add(cohort.max_time),
            idle_since: now,
            uncontended: false,
            watched: false,
            contended: false,
        }
    }

    /// Whether another turn may begin.
    pub(super) fn allows_next_turn(&self, cohort: &Cohort, now: Instant) -> bool {
        let entry = self.entry.held();
        let in_time = self.deadline.is_none_or(|until| now < until);
        (self.uncontended || in_time && self.turns - self.uncounted < cohort.max_turns)
            // The number of a turn is a part of its token.
            && self.turns < u32::MAX
            && !entry.is_asked_to_release()
            && !self.is_shut_down()
            && self.is_held()
    }

    /// Whether the hold of the entry is not over.
    pub(super) fn is_held(&self) -> bool {
        self.entry.held().state().is_held_unchecked()
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.entry.coordinator().engine().draining.is_cancelled()
    }

    /// The next turn.
    pub(super) fn begin_turn(&mut self, cohort: &Cohort, stats: &Arc<StatsRecorder>) -> Held {
        if std::mem::take(&mut self.uncontended) {
            self.uncounted = self.turns;
            self.deadline = Instant::now().checked_add(cohort.max_time);
            // The maintenance task reckons with a longer rest, and is to be woken when the next one begins.
            self.watched = false;
        }
        let turn = self.entry.held().new_turn(self.turns, stats);
        self.turns += 1;
        self.turn = Some(turn.clone());
        turn
    }

    /// The turn has ended, and nobody waits for another.
    pub(super) fn mark_idle(&mut self, now: Instant) {
        self.idle_since = now;
    }

    /// Somebody else is in the queue.
    pub(super) fn mark_contended(&mut self) {
        (self.contended, self.uncontended) = (true, false);
    }

    /// The service was asked when there had been so many turns: nobody else was in the queue.
    pub(super) fn mark_uncontended(&mut self, turns: u32) {
        self.uncontended = self.turn.is_none() && self.turns == turns;
    }

    /// When the entry is to be given up if nobody wants it, and when to ask the service before that, so that it may stay for longer.
    pub(super) fn linger_deadlines(&self, cohort: &Cohort) -> (Option<Instant>, Option<Instant>) {
        let end = self.idle_since.checked_add(cohort.linger);
        let Some(until) = self.deadline.filter(|_| !self.uncontended) else { return (end, None) };
        if end.is_some_and(|end| end <= until) {
            return (end, None);
        }
        // Soon enough for an answer, and not for every short rest.
        let remaining = until.saturating_duration_since(self.idle_since);
        (Some(until), Some(self.idle_since + remaining / 2))
    }
}
