//! L3: first come, first served, in the service's own order, and tries overtake nobody; and S2: no grant without an entry.
//!
//! # Implementation
//!
//! Nobody comes in ahead of an entry after it was created, so who is entitled stays so: a grant is out of order if, when it returned, somebody was
//! still ahead whom the granted one excludes. A try must have been entitled from the beginning, when its entry was created; unless the service creates
//! first and looks afterwards (`tries_are_atomic`), when the look lies anywhere up to the grant, and the first question is all there is to ask.
//!
//! Both are questions about a queue at a moment, answered in one sweep: the entries stand by position, and those that are gone by then are taken
//! out. O(n log n), times the entries ahead of a grant, which are its fellow holders as long as all is well.
//!
//! The event log may be late (`event_log_lag`): what it sees gone so much after a grant may have been gone before it. The same holds for an entry
//! that had expired before a try: the service removes such entries some time after their expiry.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};

use leasehold_core::Mode;

use super::{CheckInput, exclude_each_other};
use crate::event::RemovalCause;
use crate::event_log::{EntryHistory, QueueHistory};
use crate::holds::Hold;
use crate::operations::Moment;
use crate::violation::{Violation, ViolationKind};

/// Was anybody ahead of this entry at that moment whom it excludes?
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
            // An entry that was there before is one that local turns share.
            if hold.only_if_free && input.checker.tries_are_atomic && entry.created > hold.requested {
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
        // Two exclusive ones ahead exclude each other, and not for the sake of this one; but then it is behind them.
        if !exclude_each_other(&modes) {
            continue;
        }
        let why = match query.kind {
            ViolationKind::TryOvertook => "whose entry a try had not waited for when it was made",
            _ => "who was still ahead in the queue",
        };
        let why = format!("{name:?} was granted to {} over somebody {why}", query.hold.process);
        let events =
            ahead.iter().flat_map(|entry| [Some(entry.created), entry.removed.map(|(index, _)| index)]);
        let own = [query.hold.requested, query.entry.created, query.hold.granted];
        violations.push(Violation::new(input.history, query.kind, why, events.flatten().chain(own)));
    }
    violations
}

/// Whether an entry with a smaller position was there at all: a queue whose directory was deleted counts from the beginning again.
fn entry_existed(entry: &EntryHistory, query: &OvertakeQuery<'_>) -> bool {
    entry.created < query.entry.created || entry.created < query.hold.granted
}

/// Whether an entry had expired at that moment, although the event log may see its removal later.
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
                ("there never was", None)
            }
            Some(EntryHistory { removed: Some((removed, _)), .. }) => {
                let gone = input.history.moment(*removed);
                if gone.later(input.checker.grace) >= granted
                    || input.history.paused_between(&hold.process, gone, granted)
                {
                    continue;
                }
                ("was gone by then", Some(*removed))
            }
            _ => continue,
        };
        let why = format!("{:?} was granted to {} by an entry that {why}", hold.lock, hold.process);
        let events = event.into_iter().chain([hold.granted]);
        violations.push(Violation::new(input.history, ViolationKind::GrantedWithoutEntry, why, events));
    }
    violations
}
