//! S4: a loss is signalled by the deadline, and is final.
//!
//! # Implementation
//!
//! 1. A hold is lost at its local deadline, by an expiry at the service, or by a forced removal of
//!    its entry.
//! 2. The holder must be notified within the grace period. After a pause, the period starts again.
//! 3. During a fault, the holder cannot detect a forced removal, so only the deadline applies.
//!
//! The cost is linear in the holds and renewals, times the pauses of a process.

use super::CheckInput;
use crate::event::RemovalCause;
use crate::holds::{Hold, SessionEvents, session_events};
use crate::operations::{Moment, Span};
use crate::violation::{Violation, ViolationKind};

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let disturbances = input.history.disturbances();
    let events_by_session = session_events(input.history);
    let mut violations: Vec<_> =
        input.holds.iter().filter_map(|hold| not_signalled(input, hold, &disturbances)).collect();
    for hold in input.holds {
        let observed = hold
            .session
            .as_deref()
            .and_then(|session| events_by_session.get(&(hold.process.as_str(), session)));
        violations.extend(observed.and_then(|observed| born_stale(input, hold, observed)));
    }
    for ((process, session), observed) in &events_by_session {
        violations.extend(revived(input, process, session, observed));
    }
    violations
}

fn not_signalled(input: &CheckInput<'_>, hold: &Hold, disturbances: &[Span]) -> Option<Violation> {
    let history = input.history;
    let removed = input.removal(hold).and_then(|(from, why)| {
        let index = from.index;
        match why {
            RemovalCause::Expired => Some((index, "its session had expired")),
            RemovalCause::Forced => {
                let span = Span { from, to: from.later(input.checker.grace.max(1)) };
                let disturbed = disturbances.iter().any(|disturbance| disturbance.overlaps(span));
                (!disturbed).then_some((index, "its entry had been removed"))
            }
            RemovalCause::Withdrawn | RemovalCause::Unknown => None,
        }
    });
    let removed = removed.map(|(index, why)| (history.moment(index).at, Some(index), why));
    let deadline = hold.deadline.map(|deadline| (deadline, None, "its deadline had passed"));
    for (since, event, why) in [deadline, removed].into_iter().flatten() {
        let due = signal_deadline(input, hold, since);
        let notified = hold.ended.map_or(history.last_at(), |notified| history.moment(notified).at);
        if notified > due && since >= history.moment(hold.granted).at {
            let why = format!(
                "{} was not notified in time that it lost {:?}: {why} {} ns before",
                hold.process,
                hold.lock,
                notified - since
            );
            let events = [Some(hold.granted), event, hold.ended].into_iter().flatten();
            return Some(input.violation(ViolationKind::LossNotSignalled, why, events));
        }
    }
    None
}

/// Returns the latest time to notify the holder of a loss at `since`.
fn signal_deadline(input: &CheckInput<'_>, hold: &Hold, since: u64) -> u64 {
    let grace = input.checker.grace;
    let mut due = since.saturating_add(grace);
    for pause in input.history.pauses(&hold.process) {
        if pause.to.at >= since && pause.from.at <= due {
            due = due.max(pause.to.at.saturating_add(grace));
        }
    }
    due
}

fn born_stale(input: &CheckInput<'_>, hold: &Hold, observed: &SessionEvents) -> Option<Violation> {
    let history = input.history;
    let grace = input.checker.grace;
    let granted = history.moment(hold.granted);
    let known =
        observed.live.iter().take_while(|(index, _)| *index < hold.granted).map(|(_, until)| *until).max();
    let passed = known.map(|until| (Moment::at(until), None, "the deadline of its session had passed"));
    let lost = observed.lost.map(|index| (history.moment(index), Some(index), "its session was lost"));
    let (_, event, why) = [passed, lost].into_iter().flatten().find(|(over, ..)| {
        over.later(grace) < granted && !history.paused_between(&hold.process, *over, granted)
    })?;
    let why = format!("{} was granted {:?} though {why}", hold.process, hold.lock);
    Some(input.violation(ViolationKind::BornStale, why, event.into_iter().chain([hold.granted])))
}

fn revived(
    input: &CheckInput<'_>,
    process: &str,
    session: &str,
    observed: &SessionEvents,
) -> Option<Violation> {
    let history = input.history;
    let grace = input.checker.grace;
    let mut until = observed.live.first()?.1;
    for (index, next) in &observed.live[1..] {
        let now = history.moment(*index);
        let over = Moment::at(until);
        let late = over.later(grace) < now && !history.paused_between(process, over, now);
        let lost = observed.lost.filter(|lost| lost < index);
        if late || lost.is_some() {
            let why = format!("the session {session} of {process} was reported live after its end");
            return Some(input.violation(ViolationKind::Revived, why, lost.into_iter().chain([*index])));
        }
        until = until.max(*next);
    }
    None
}
