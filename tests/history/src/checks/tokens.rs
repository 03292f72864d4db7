//! S3: the tokens of a name strictly increase, in grant order.
//!
//! # Implementation
//!
//! Which grant came first is known where one had returned before the other was asked for; and where the two exclude each other also from
//! the order in which they returned, unless the later one's process was paused on its way, or the event log shows that somebody else had removed its
//! entry by force before it returned: then the others did not wait for it. Nor did they for one that had expired by then, which is no news where the
//! service does not promise that its holder stops before. A cohort passes its turn on without asking the service. So it may do so after its entry was
//! removed by force, until the process has had time to hear of the removal. The event log adds the order in which entries were
//! created. No two may have the same token in any case. O(n log n) in the grants.

use std::collections::{BTreeMap, HashMap};

use leasehold_core::{FencingToken, Mode};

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
        violations.extend(not_rising(input, name, holds));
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
                violations.push(Violation::new(input.history, kind, why, [created, entry.created]));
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
            violations.push(Violation::new(
                input.history,
                ViolationKind::TokenReused,
                why,
                [other, hold.granted],
            ));
        }
    }
    violations
}

/// `holds` are in the order in which the grants returned.
fn not_rising(input: &CheckInput<'_>, name: &str, holds: &[&Hold]) -> Vec<Violation> {
    let mut asked: Vec<_> = holds.to_vec();
    asked.sort_unstable_by_key(|hold| hold.requested);
    let mut returned = holds.iter().peekable();
    let mut highest: Option<(_, usize)> = None;
    // By the grant: the grant that should not have had a higher token.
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
        let (asked, granted) = (input.history.moment(hold.requested), input.history.moment(hold.granted));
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
            Violation::new(input.history, ViolationKind::TokenNotRising, why, [earlier, granted])
        })
        .collect()
}

/// Whether a cohort passed its turn on after its entry was removed by force, but before the process could know.
fn passed_on_before_loss_signal(input: &CheckInput<'_>, hold: &Hold, highest: FencingToken) -> bool {
    let granted = input.history.moment(hold.granted);
    hold.token.sub_order() > 0
        && highest.order() > hold.token.order()
        && removal(input, hold).is_some_and(|(removed, why)| {
            why == RemovalCause::Forced
                && removed < granted.later(input.checker.event_log_lag)
                && granted < removed.later(input.checker.grace)
        })
}

/// Whether the entry of a grant may have been gone before that returned, by something that the service allows.
fn removed_before_grant_returned(input: &CheckInput<'_>, hold: &Hold, granted: Moment) -> bool {
    removal(input, hold).is_some_and(|(removed, why)| {
        let allowed =
            why == RemovalCause::Forced || why == RemovalCause::Expired && !input.checker.mutual_exclusion;
        // The event log may tell of it later than it told the others.
        allowed && removed < granted.later(input.checker.event_log_lag)
    })
}

/// When and why the entry of a hold was removed, where the event log tells.
fn removal(input: &CheckInput<'_>, hold: &Hold) -> Option<(Moment, RemovalCause)> {
    let (removed, why) = input.queues.get(hold.lock.as_str())?.of_order(hold.token.order())?.removed?;
    Some((input.history.moment(removed), why))
}

fn highest_at(holds: &[&Hold], granted: usize) -> FencingToken {
    let place = holds.partition_point(|hold| hold.granted < granted);
    holds[place].token
}
