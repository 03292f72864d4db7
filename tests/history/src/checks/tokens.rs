//! S3: the tokens of a name strictly increase, in grant order.
//!
//! # Implementation
//!
//! 1. No two grants may have the same token.
//! 2. Grant A precedes grant B if A returned before B was requested.
//! 3. If A and B conflict, it is enough that A returned before B did, unless:
//!    - B's process was paused during the acquisition.
//!    - B's entry was removed by force before B returned, so A did not wait for B.
//!    - B's entry had expired by then, on a service that does not promise mutual exclusion.
//! 4. A cohort passes its turn on without a request. It may do so after a forced removal of its
//!    entry, until the process has had time to detect the removal.
//! 5. The event log adds the order in which entries were created.
//!
//! The cost is O(n log n) in the grants.

use std::collections::{BTreeMap, HashMap};

use leasehold_core::FencingToken;
use leasehold_core::backend::Mode;

use super::CheckInput;
use super::highest_tokens::HighestTokens;
use crate::event::RemovalCause;
use crate::holds::Hold;
use crate::operations::Moment;
use crate::violation::{Violation, ViolationKind};

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut locks: BTreeMap<&str, Vec<&Hold>> = BTreeMap::new();
    for hold in input.holds {
        locks.entry(&hold.lock).or_default().push(hold);
    }

    let mut violations = Vec::new();
    for (name, holds) in &locks {
        violations.extend(reused(input, name, holds));
        violations.extend(not_increasing(input, name, holds));
    }

    for (name, queue) in input.queues {
        let mut last: Option<(u64, usize)> = None;
        for entry in &queue.entries {
            if let Some((order, created)) = last
                && entry.order <= order
            {
                let kind = if entry.order == order {
                    ViolationKind::TokenReused
                } else {
                    ViolationKind::TokenNotRising
                };
                let why =
                    format!("an entry of {name:?} has the order {} after one with {order}", entry.order);
                violations.push(input.violation(kind, why, [created, entry.created]));
            }

            if last.is_none_or(|(order, _)| order < entry.order) {
                last = Some((entry.order, entry.created));
            }
        }
    }

    violations
}

fn reused(input: &CheckInput<'_>, name: &str, holds: &[&Hold]) -> Vec<Violation> {
    let mut tokens = HashMap::new();
    let mut violations = Vec::new();
    for hold in holds {
        if let Some(other) = tokens.insert(hold.token, hold.granted) {
            let why = format!("two grants of {name:?} have the token {}", hold.token);
            violations.push(input.violation(ViolationKind::TokenReused, why, [other, hold.granted]));
        }
    }
    violations
}

/// `holds` are in the order in which the grants returned.
fn not_increasing(input: &CheckInput<'_>, name: &str, holds: &[&Hold]) -> Vec<Violation> {
    let mut asked: Vec<_> = holds.to_vec();
    asked.sort_unstable_by_key(|hold| hold.requested);
    let mut returned = holds.iter().peekable();
    let mut highest: Option<(_, usize)> = None;
    // Maps a grant to an earlier grant with a higher token.
    let mut found = BTreeMap::new();

    for hold in asked {
        while let Some(earlier) = returned.next_if(|earlier| earlier.granted < hold.requested) {
            highest = highest.max(Some((earlier.token, earlier.granted)));
        }
        if let Some((token, granted)) = highest
            && token > hold.token
            && !passed_on_before_loss_signal(input, hold, token)
        {
            found.insert(hold.granted, (granted, token, hold.token));
        }
    }

    let mut marks = HighestTokens::default();
    for hold in holds {
        let shared = hold.modes[0].1 != Mode::Exclusive;
        let asked = input.history.moment(hold.requested);
        let granted = input.history.moment(hold.granted);
        if let Some(earlier) = marks.fenced_by(hold.token, shared)
            && !input.history.paused_between(&hold.process, asked, granted)
            && !removed_before_grant_returned(input, hold, granted)
        {
            let token = highest_at(holds, earlier);
            found.entry(hold.granted).or_insert((earlier, token, hold.token));
        }
        marks.raise(hold.token, shared, hold.granted);
    }

    found
        .into_iter()
        .map(|(granted, (earlier, higher, token))| {
            let why = format!("{name:?} was granted with {token} after {higher}");
            input.violation(ViolationKind::TokenNotRising, why, [earlier, granted])
        })
        .collect()
}

/// Returns `true` if a cohort passed its turn on after a forced removal, but before the process
/// could detect the removal.
fn passed_on_before_loss_signal(input: &CheckInput<'_>, hold: &Hold, highest: FencingToken) -> bool {
    let granted = input.history.moment(hold.granted);
    hold.token.sub_order() > 0
        && highest.order() > hold.token.order()
        && input.removal(hold).is_some_and(|(removed, why)| {
            why == RemovalCause::Forced
                && removed < granted.later(input.checker.event_log_lag)
                && granted < removed.later(input.checker.grace)
        })
}

/// Returns `true` if the entry may have been removed for an allowed cause before the grant
/// returned.
fn removed_before_grant_returned(input: &CheckInput<'_>, hold: &Hold, granted: Moment) -> bool {
    input.removal(hold).is_some_and(|(removed, why)| {
        let allowed =
            why == RemovalCause::Forced || why == RemovalCause::Expired && !input.checker.mutual_exclusion;
        // The event log may see the removal later than the contenders.
        allowed && removed < granted.later(input.checker.event_log_lag)
    })
}

fn highest_at(holds: &[&Hold], granted: usize) -> FencingToken {
    let place = holds.partition_point(|hold| hold.granted < granted);
    holds[place].token
}
