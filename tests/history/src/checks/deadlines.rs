//! S4: a holder's deadline precedes the next grant.
//!
//! Mutual exclusion alone misses a late deadline if the holder happens to be paused, or happens to
//! learn of its loss just in time.
//!
//! # Implementation
//!
//! 1. Only an expiry has to wait for the deadline, so we look at the holds whose entries expired.
//!    That leaves out entries removed by their owner or by an administrator.
//! 2. Such a hold has a *claim* on the lock until the last deadline recorded during the hold. A
//!    release or the holder's death ends the claim, but a pause or a loss notification doesn't.
//! 3. The sweep for mutual exclusion then runs with the claims in place of these holds' spans, so
//!    readers and permits are counted in the same way.
//! 4. A busy machine can't cause a false alarm. A deadline is a value, whenever it is recorded. A
//!    grant is recorded after it happened, and a release or a kill before it takes effect, so
//!    delays can only hide an overlap.
//!
//! The cost is O(n log n), times the number of concurrent holders.

use std::collections::HashMap;

use super::CheckInput;
use super::mutual_exclusion::{Conflict, conflicts, held_spans};
use crate::event::{EventKind, RemovalCause};
use crate::holds::{Hold, SessionEvents, session_events};
use crate::operations::{Moment, Span};
use crate::violation::{Violation, ViolationKind};

/// The time for which the service must not reassign the lock of a hold whose entry expired.
struct Claim {
    span: Span,
    deadline: u64,
    /// The event that recorded the deadline.
    renewed: usize,
    /// The event that logged the expiry.
    expired: usize,
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let sessions = session_events(input.history);

    // A hold is identified by the event of its grant.
    let mut claims = HashMap::new();
    for hold in input.holds {
        let Some(session) = hold.session.as_deref() else { continue };
        let Some(observed) = sessions.get(&(hold.process.as_str(), session)) else { continue };
        claims.extend(claim(input, hold, observed).map(|claim| (hold.granted, claim)));
    }

    let spans_of = |hold: &Hold| match claims.get(&hold.granted) {
        Some(claim) => vec![claim.span],
        None => held_spans(input, hold),
    };
    let conflicts = conflicts(input.holds, spans_of);
    conflicts.iter().filter_map(|conflict| granted_early(input, conflict, &claims)).collect()
}

/// Returns the hold's claim, or `None` if it has none or only an empty one.
fn claim(input: &CheckInput<'_>, hold: &Hold, observed: &SessionEvents) -> Option<Claim> {
    let history = input.history;
    let (removed, cause) = input.removal(hold)?;
    // An early expiry can be logged after the deadline.
    if cause != RemovalCause::Expired || input.allows_early_expiry(removed) {
        return None;
    }

    let renewals = observed.live.partition_point(|(index, _)| hold.ended.is_none_or(|ended| *index < ended));
    let &(renewed, deadline) = observed.live[..renewals].last()?;

    let mut span = Span { from: history.moment(hold.granted), to: Moment::at(deadline) };
    if let Some(ended) = hold.ended
        && matches!(history.events()[ended].kind, EventKind::Invoke { .. } | EventKind::Killed { .. })
    {
        span.to = span.to.min(history.moment(ended));
    }
    (span.from < span.to).then_some(Claim { span, deadline, renewed, expired: removed.index })
}

/// Reports a conflict with an earlier claim. Of several claims, it blames the first to expire.
fn granted_early(
    input: &CheckInput<'_>,
    conflict: &Conflict<'_>,
    claims: &HashMap<usize, Claim>,
) -> Option<Violation> {
    let (next, earlier) = conflict.holds.split_last()?;
    let claimants = earlier.iter().filter_map(|hold| Some((hold, claims.get(&hold.granted)?)));
    let (hold, claim) = claimants.min_by_key(|(_, claim)| claim.expired)?;

    let why = format!(
        "{} held {:?} {} ns before the deadline of {} ({})",
        next.process,
        conflict.lock,
        claim.deadline - conflict.moment.at,
        hold.process,
        hold.token
    );
    let events = [hold.granted, claim.renewed, claim.expired, next.granted];
    Some(input.violation(ViolationKind::GrantedBeforeDeadline, why, events))
}
