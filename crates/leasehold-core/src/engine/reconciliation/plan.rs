//! Decides what a round reads, and which waiters it wakes without a read.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use super::expected_state::{Awaited, ExpectedSnapshot, SeenEntry, Wait};
use crate::contract::batch::BatchRead;
use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::contract::queue::EnqueueStatus;
use crate::contract::session::OwnEntry;

/// If more entries than this need to be read from a queue, we read the whole queue instead.
const MAX_SINGLE_READS: usize = 4;

/// Waiters grouped by the attempt whose entry they are waiting on.
type WaitsByAttempt<'a> = BTreeMap<AttemptId, Vec<(&'a Wait, &'a SeenEntry)>>;

/// The work of a round for one queue.
#[derive(Default)]
pub(super) struct QueuePlan<'a> {
    /// The waiters to wake without a read.
    pub(super) outdated: Vec<&'a Wait>,
    /// The waiters whose entry is known to have changed.
    pub(super) changed: Vec<&'a Wait>,
    /// The waiters to wake if their entry differs.
    pub(super) to_compare: Vec<(&'a Wait, &'a SeenEntry)>,
}

impl QueuePlan<'_> {
    /// Returns the reads that find the entries to compare.
    pub(super) fn reads(&self, path: &KeyPath) -> Vec<BatchRead> {
        let attempts: BTreeSet<_> = self.to_compare.iter().map(|(_, seen)| seen.attempt).collect();
        if attempts.len() > MAX_SINGLE_READS {
            return vec![BatchRead::Entries(path.clone())];
        }
        attempts.into_iter().map(|attempt| BatchRead::Entry(path.clone(), attempt)).collect()
    }
}

/// Plans the rounds of a session, and remembers how far the rotations have got.
#[derive(Default)]
pub(super) struct Planner {
    /// The held entry that was read last.
    last_hold: Option<AttemptId>,
    /// For each observed queue, the entry that was read last.
    last_observed: HashMap<KeyPath, AttemptId>,
}

impl Planner {
    /// Decides what to do about each waiter on a queue.
    ///
    /// We read each awaited entry, unless the listing shows that it belongs to this session. The
    /// session's own entries only change while they are held, and a held entry is read:
    ///
    /// - if a waiter other than the holder depends on it;
    /// - if a late enqueue may have replaced it with a new entry of the same attempt;
    /// - if the rotation has reached it.
    ///
    /// Each observed queue has a rotation of its own.
    pub(super) fn plan<'a>(
        &mut self,
        expected: &'a ExpectedSnapshot,
        listed: Option<&[OwnEntry]>,
    ) -> BTreeMap<&'a KeyPath, QueuePlan<'a>> {
        let existing: Option<HashSet<_>> = listed.map(|all| all.iter().map(|entry| entry.attempt).collect());
        let mut plans = BTreeMap::<_, QueuePlan<'_>>::new();
        let mut on_listed = WaitsByAttempt::new();
        let mut observed = BTreeMap::<_, WaitsByAttempt<'_>>::new();

        for wait in &expected.waits {
            let seen = match &wait.awaited {
                Awaited::Entry(seen) => seen,
                Awaited::ObservedEntry(seen) => {
                    observed
                        .entry(&wait.path)
                        .or_default()
                        .entry(seen.attempt)
                        .or_default()
                        .push((wait, seen));
                    continue;
                }
                Awaited::Queue => {
                    plans.entry(&wait.path).or_default().outdated.push(wait);
                    continue;
                }
                Awaited::Register(_) => continue,
            };

            let is_owned = expected.owned.contains_key(&seen.attempt);
            match &existing {
                Some(existing) if is_owned && existing.contains(&seen.attempt) => {
                    on_listed.entry(seen.attempt).or_default().push((wait, seen));
                }
                Some(_) if is_owned => plans.entry(&wait.path).or_default().changed.push(wait),
                _ => plans.entry(&wait.path).or_default().to_compare.push((wait, seen)),
            }
        }

        // If the queue is being reloaded anyway, let the waiters read other sessions' entries
        // themselves.
        for plan in plans.values_mut() {
            if plan.outdated.iter().any(|wait| matches!(wait.awaited, Awaited::Queue)) {
                let others =
                    plan.to_compare.extract_if(.., |(_, seen)| !expected.owned.contains_key(&seen.attempt));
                plan.outdated.extend(others.map(|(wait, _)| wait));
            }
        }

        let holds = self.holds_to_read(expected, on_listed);
        let observed = self.observed_to_read(observed);
        for (wait, seen) in holds.into_iter().chain(observed) {
            plans.entry(&wait.path).or_default().to_compare.push((wait, seen));
        }
        plans
    }

    fn holds_to_read<'a>(
        &mut self,
        expected: &ExpectedSnapshot,
        mut on_listed: WaitsByAttempt<'a>,
    ) -> Vec<(&'a Wait, &'a SeenEntry)> {
        // Only a holder waits for a version.
        on_listed.retain(|_, waits| waits.iter().any(|(_, seen)| seen.version.is_some()));
        self.last_hold = next_in_rotation(&on_listed, self.last_hold);

        on_listed.retain(|attempt, waits| {
            let may_be_replaced = expected.owned.get(attempt) == Some(&EnqueueStatus::Unknown);
            waits.len() > 1 || may_be_replaced || self.last_hold == Some(*attempt)
        });
        on_listed.into_values().flatten().collect()
    }

    fn observed_to_read<'a>(
        &mut self,
        observed: BTreeMap<&KeyPath, WaitsByAttempt<'a>>,
    ) -> Vec<(&'a Wait, &'a SeenEntry)> {
        self.last_observed.retain(|path, _| observed.contains_key(path));

        let mut to_read = Vec::new();
        for (path, mut waits) in observed {
            let last = self.last_observed.get(path).copied();
            let Some(next) = next_in_rotation(&waits, last) else { continue };
            self.last_observed.insert(path.clone(), next);
            to_read.extend(waits.remove(&next).into_iter().flatten());
        }
        to_read
    }
}

/// Rotates from newer attempts to older ones, so that a stream of new entries can't starve an old
/// one.
fn next_in_rotation(waits: &WaitsByAttempt<'_>, last: Option<AttemptId>) -> Option<AttemptId> {
    let older = match last {
        Some(last) => waits.range(..last).next_back(),
        None => None,
    };
    older.or(waits.last_key_value()).map(|(attempt, _)| *attempt)
}
