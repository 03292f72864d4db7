//! S2: conflicting holds do not overlap, unless a holder is paused.
//!
//! # Implementation
//!
//! 1. A holder considers the lock held from the grant until a release, a loss or the local
//!    deadline.
//! 2. Pauses do not count. Nor does the grace period after a pause, in which the process detects
//!    its loss.
//! 3. The grace period after a forced removal does not count, because a service can report a
//!    removal only afterwards.
//! 4. A sweep visits the remaining spans in start order.
//!
//! The cost is O(n log n), times the number of concurrent holders.

use std::collections::BTreeMap;

use leasehold_core::backend::Mode;

use super::{CheckInput, exclude_each_other};
use crate::event::RemovalCause;
use crate::holds::Hold;
use crate::operations::{Moment, Span};
use crate::violation::{Violation, ViolationKind};

/// Holds that exclude each other, but whose spans all contain `moment`.
pub(super) struct Conflict<'a> {
    pub(super) lock: &'a str,
    pub(super) moment: Moment,
    pub(super) holds: Vec<&'a Hold>,
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let conflicts = conflicts(input.holds, |hold| held_spans(input, hold));
    conflicts.iter().map(|conflict| two_holders(input, conflict)).collect()
}

/// Returns a conflict for each span that starts while the lock is not available to its hold.
pub(super) fn conflicts(holds: &[Hold], spans_of: impl Fn(&Hold) -> Vec<Span>) -> Vec<Conflict<'_>> {
    let mut locks: BTreeMap<&str, Vec<(Span, &Hold)>> = BTreeMap::new();
    for hold in holds {
        locks.entry(&hold.lock).or_default().extend(spans_of(hold).into_iter().map(|span| (span, hold)));
    }

    let mut conflicts = Vec::new();
    for (lock, mut spans) in locks {
        spans.sort_unstable_by_key(|(span, _)| span.from);
        let mut holders: Vec<(Span, &Hold)> = Vec::new();
        for (span, hold) in spans {
            holders.retain(|(earlier, _)| earlier.to > span.from);
            holders.push((span, hold));

            let modes: Vec<Mode> = holders.iter().map(|(_, hold)| hold.mode_at(span.from)).collect();
            if exclude_each_other(&modes) {
                let holds = holders.iter().map(|(_, hold)| *hold).collect();
                conflicts.push(Conflict { lock, moment: span.from, holds });
            }
        }
    }

    conflicts
}

fn two_holders(input: &CheckInput<'_>, conflict: &Conflict<'_>) -> Violation {
    let names: Vec<_> =
        conflict.holds.iter().map(|hold| format!("{} ({})", hold.process, hold.token)).collect();
    let why = format!("{} consider {:?} held at the same time", names.join(" and "), conflict.lock);
    let events = conflict.holds.iter().flat_map(|hold| [Some(hold.granted), hold.ended]).flatten();
    input.violation(ViolationKind::TwoHolders, why, events)
}

/// Returns the spans in which the hold must have no conflict.
pub(super) fn held_spans(input: &CheckInput<'_>, hold: &Hold) -> Vec<Span> {
    let history = input.history;
    let never = Moment { at: u64::MAX, index: usize::MAX };
    let end = hold.end(history).unwrap_or(never);

    let pauses = history
        .pauses(&hold.process)
        .iter()
        .map(|pause| Span { from: pause.from, to: pause.to.later(input.checker.grace) });
    let forced = input.removal(hold).and_then(|(removed, why)| {
        // The client may see the removal before the event log does.
        (why == RemovalCause::Forced).then(|| Span {
            from: Moment::at(removed.at.saturating_sub(input.checker.event_log_lag)),
            to: removed.later(input.checker.grace),
        })
    });
    let mut excused: Vec<_> = pauses.chain(forced).collect();
    excused.sort_unstable_by_key(|span| span.from);

    let mut spans = Vec::new();
    let mut from = history.moment(hold.granted);
    for excuse in excused {
        spans.push(Span { from, to: excuse.from.min(end) });
        from = from.max(excuse.to);
    }
    spans.push(Span { from, to: end });

    spans.retain(|span| span.from < span.to);
    spans
}
