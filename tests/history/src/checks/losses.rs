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

/// A fact in the history from which on a hold or a session is lost.
struct Loss {
    since: Moment,
    /// The event that shows the loss. A deadline has none.
    event: Option<usize>,
    why: &'static str,
}

impl Loss {
    fn by_deadline(deadline: u64, why: &'static str) -> Self {
        Self { since: Moment::at(deadline), event: None, why }
    }

    fn by_event(since: Moment, why: &'static str) -> Self {
        Self { since, event: Some(since.index), why }
    }
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let fault_spans = input.history.fault_spans();
    let events_by_session = session_events(input.history);
    let mut violations = Vec::new();

    for hold in input.holds {
        violations.extend(not_signalled(input, hold, &fault_spans));
    }

    for hold in input.holds {
        let Some(session) = hold.session.as_deref() else { continue };
        let Some(observed) = events_by_session.get(&(hold.process.as_str(), session)) else { continue };
        violations.extend(granted_after_loss(input, hold, observed));
    }

    for ((process, session), observed) in &events_by_session {
        violations.extend(revived(input, process, session, observed));
    }

    violations
}

/// Reports a holder that was notified of its loss too late, or never.
fn not_signalled(input: &CheckInput<'_>, hold: &Hold, fault_spans: &[Span]) -> Option<Violation> {
    let history = input.history;
    let granted_at = history.moment(hold.granted).at;
    let notified_at = match hold.ended {
        Some(ended) => history.moment(ended).at,
        None => history.last_at(),
    };

    let deadline = hold.deadline.map(|at| Loss::by_deadline(at, "its deadline had passed"));
    let removal = detectable_removal(input, hold, fault_spans);
    let is_missed = |loss: &Loss| {
        let due = signal_deadline(input, hold, loss.since.at);
        loss.since.at >= granted_at && notified_at > due
    };
    let Loss { since, event, why } = [deadline, removal].into_iter().flatten().find(is_missed)?;

    let delay = notified_at - since.at;
    let message = format!(
        "{} was not notified in time that it lost {:?}: {why} {delay} ns before",
        hold.process, hold.lock
    );
    let events = [Some(hold.granted), event, hold.ended].into_iter().flatten();
    Some(input.violation(ViolationKind::LossNotSignalled, message, events))
}

/// Returns the removal of a hold's entry, if it is a loss that the holder must detect.
fn detectable_removal(input: &CheckInput<'_>, hold: &Hold, fault_spans: &[Span]) -> Option<Loss> {
    let (removed, cause) = input.removal(hold)?;
    match cause {
        RemovalCause::Expired => Some(Loss::by_event(removed, "its session had expired")),
        RemovalCause::Forced => {
            let grace_period = Span { from: removed, to: removed.later(input.checker.grace.max(1)) };
            let overlaps_fault = fault_spans.iter().any(|fault| fault.overlaps(grace_period));
            if overlaps_fault {
                return None;
            }

            Some(Loss::by_event(removed, "its entry had been removed"))
        }
        RemovalCause::Withdrawn | RemovalCause::Unknown => None,
    }
}

/// Returns the latest time to notify the holder of a loss at `since`.
fn signal_deadline(input: &CheckInput<'_>, hold: &Hold, since: u64) -> u64 {
    let grace = input.checker.grace;
    let mut due = since.saturating_add(grace);
    for pause in input.history.pauses(&hold.process) {
        let is_in_grace_period = pause.to.at >= since && pause.from.at <= due;
        if is_in_grace_period {
            due = due.max(pause.to.at.saturating_add(grace));
        }
    }
    due
}

/// Reports a grant in a session that the process should have known to be lost.
fn granted_after_loss(input: &CheckInput<'_>, hold: &Hold, observed: &SessionEvents) -> Option<Violation> {
    let history = input.history;
    let granted = history.moment(hold.granted);
    let earlier_renewals = observed.live.iter().take_while(|(index, _)| *index < hold.granted);
    let known_deadline = earlier_renewals.map(|(_, until)| *until).max();

    let deadline = known_deadline.map(|at| Loss::by_deadline(at, "the deadline of its session had passed"));
    let notice = observed.lost.map(|index| Loss::by_event(history.moment(index), "its session was lost"));
    let is_missed = |loss: &Loss| had_time_to_notice(input, &hold.process, loss.since, granted);
    let Loss { event, why, .. } = [deadline, notice].into_iter().flatten().find(is_missed)?;

    let message = format!("{} was granted {:?} though {why}", hold.process, hold.lock);
    let events = event.into_iter().chain([hold.granted]);
    Some(input.violation(ViolationKind::BornStale, message, events))
}

/// Reports a renewal after the session's deadline, or after the notice of its loss.
fn revived(
    input: &CheckInput<'_>,
    process: &str,
    session: &str,
    observed: &SessionEvents,
) -> Option<Violation> {
    let (&(_, mut deadline), renewals) = observed.live.split_first()?;

    for &(renewal, until) in renewals {
        let renewed = input.history.moment(renewal);
        let is_late = had_time_to_notice(input, process, Moment::at(deadline), renewed);
        let earlier_notice = observed.lost.filter(|&notice| notice < renewal);
        if is_late || earlier_notice.is_some() {
            let message = format!("the session {session} of {process} was reported live after its end");
            let events = earlier_notice.into_iter().chain([renewal]);
            return Some(input.violation(ViolationKind::Revived, message, events));
        }

        deadline = deadline.max(until);
    }
    None
}

/// Returns `true` if more than the grace period lies between `lost` and `now`, and no pause.
fn had_time_to_notice(input: &CheckInput<'_>, process: &str, lost: Moment, now: Moment) -> bool {
    let is_grace_over = lost.later(input.checker.grace) < now;
    is_grace_over && !input.history.paused_between(process, lost, now)
}
