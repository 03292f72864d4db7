//! L3: grants, including tries, follow the service's FIFO order. S2: no grant without an entry.
//!
//! # Implementation
//!
//! 1. An entry never gains a predecessor, so an entry that may be granted stays so.
//! 2. A grant is therefore out of order if a conflicting predecessor still existed when the grant
//!    returned.
//! 3. With `try_lock_is_atomic`, a non-blocking attempt must also have had no conflicting
//!    predecessor when its entry was created. Without it, the attempt may read the queue at any
//!    time up to the grant.
//! 4. Both rules concern a queue at a given moment, so a single sweep checks them. The sweep sorts
//!    the entries by position and drops them as they are removed.
//! 5. The event log may lag, so a removal logged within `event_log_lag` after a grant may have
//!    preceded it. The same applies to an entry that expired before a non-blocking attempt, because
//!    the service takes a while to remove expired entries.
//!
//! The cost is O(n log n), times the predecessors of a grant. In a valid history, these are its
//! fellow holders.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};

use leasehold_core::backend::Mode;

use super::{CheckInput, exclude_each_other};
use crate::event::RemovalCause;
use crate::event_log::{EntryHistory, QueueHistory};
use crate::holds::Hold;
use crate::operations::Moment;
use crate::violation::{Violation, ViolationKind};

/// A check for conflicting predecessors of `entry` at `moment`.
struct OvertakeQuery<'a> {
    hold: &'a Hold,
    entry: &'a EntryHistory,
    moment: Moment,
    kind: ViolationKind,
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    if !input.checker.order {
        return Vec::new();
    }

    let mut holds: HashMap<&str, Vec<&Hold>> = HashMap::new();
    for hold in input.holds {
        holds.entry(&hold.lock).or_default().push(hold);
    }

    let mut violations = Vec::new();
    for (name, queue) in input.queues {
        let mut queries = Vec::new();
        for hold in holds.remove(name).unwrap_or_default() {
            let Some(entry) = queue.of_order(hold.token.order()) else { continue };
            let granted = input.history.moment(hold.granted).later(input.checker.event_log_lag);
            queries.push(OvertakeQuery { hold, entry, moment: granted, kind: ViolationKind::Overtaken });

            // An entry older than the request is shared by the turns of a cohort.
            if hold.only_if_free && input.checker.try_lock_is_atomic && entry.created > hold.requested {
                let created = input.history.moment(entry.created);
                queries.push(OvertakeQuery {
                    hold,
                    entry,
                    moment: created,
                    kind: ViolationKind::TryOvertook,
                });
            }
        }

        queries.sort_unstable_by_key(|query| query.moment);
        violations.extend(find_overtakes(input, name, queue, &queries));
    }

    violations
}

fn find_overtakes(
    input: &CheckInput<'_>,
    name: &str,
    queue: &QueueHistory,
    queries: &[OvertakeQuery<'_>],
) -> Vec<Violation> {
    let mut leaving = BinaryHeap::new();
    let mut standing: BTreeMap<(u64, usize), &EntryHistory> = BTreeMap::new();
    for entry in &queue.entries {
        standing.insert((entry.position, entry.created), entry);
        if let Some((removed, _)) = entry.removed {
            leaving.push(Reverse((input.history.moment(removed), entry.position, entry.created)));
        }
    }

    let mut violations = Vec::new();
    for query in queries {
        while let Some(Reverse((removed, position, created))) = leaving.peek().copied()
            && removed <= query.moment
        {
            leaving.pop();
            standing.remove(&(position, created));
        }

        let ahead: Vec<&EntryHistory> = standing
            .range(..(query.entry.position, 0))
            .map(|(_, entry)| *entry)
            .filter(|entry| entry.order != query.entry.order && entry_existed(entry, query))
            .filter(|entry| {
                query.kind != ViolationKind::TryOvertook || !has_expired(input, entry, query.moment)
            })
            .collect();

        let modes = ahead.iter().map(|entry| entry.mode_at(query.moment));
        let modes: Vec<Mode> = modes.chain([query.hold.modes[0].1]).collect();
        // A conflict among the predecessors counts too: this entry must wait behind them.
        if !exclude_each_other(&modes) {
            continue;
        }

        let why = match query.kind {
            ViolationKind::TryOvertook => "that existed when the try created its entry",
            _ => "that was still in the queue",
        };
        let why = format!("{name:?} was granted to {} ahead of a predecessor {why}", query.hold.process);
        let events =
            ahead.iter().flat_map(|entry| [Some(entry.created), entry.removed.map(|(index, _)| index)]);
        let own = [query.hold.requested, query.entry.created, query.hold.granted];
        violations.push(input.violation(query.kind, why, events.flatten().chain(own)));
    }

    violations
}

/// Returns `true` if an entry with a smaller position already existed. Positions restart after a
/// queue's directory is deleted.
fn entry_existed(entry: &EntryHistory, query: &OvertakeQuery<'_>) -> bool {
    entry.created < query.entry.created || entry.created < query.hold.granted
}

/// Returns `true` if the entry had expired at `moment`, allowing for the event log's delay.
fn has_expired(input: &CheckInput<'_>, entry: &EntryHistory, moment: Moment) -> bool {
    let Some((removed, RemovalCause::Expired)) = entry.removed else { return false };
    input.history.moment(removed) <= moment.later(input.checker.event_log_lag)
}

/// S2: the entry of a grant exists.
pub(crate) fn entries(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for hold in input.holds {
        let Some(queue) = input.queues.get(hold.lock.as_str()) else { continue };
        let granted = input.history.moment(hold.granted);
        let (why, event) = match queue.of_order(hold.token.order()) {
            None if input.history.last_at() > granted.at.saturating_add(input.checker.event_log_lag) => {
                ("never existed", None)
            }
            Some(EntryHistory { removed: Some((removed, _)), .. }) => {
                let gone = input.history.moment(*removed);
                if gone.later(input.checker.grace) >= granted
                    || input.history.paused_between(&hold.process, gone, granted)
                {
                    continue;
                }
                ("was already removed", Some(*removed))
            }
            _ => continue,
        };

        let why = format!("{:?} was granted to {} with an entry that {why}", hold.lock, hold.process);
        let events = event.into_iter().chain([hold.granted]);
        violations.push(input.violation(ViolationKind::GrantedWithoutEntry, why, events));
    }

    violations
}
