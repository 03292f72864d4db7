//! What the history checker says of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_history::{
    Call, Checker, Event, EventKind, History, OpId, Outcome, RemovalCause, ViolationKind,
};

use crate::disturbance::Disturbance;
use crate::log::{Counts, Violation};
use crate::plan::Plan;

/// What is said of a history.
pub(crate) struct Verdict {
    /// The promises that were not kept.
    pub(crate) violations: Vec<Violation>,
    /// What was looked at, and what was excused.
    pub(crate) counts: Counts,
}

/// Judges a run of this plan by its history alone.
///
/// Two believers are looked at where it happens, too ([`ExclusionChecker`](crate::mutual_exclusion::ExclusionChecker)), with what each could know at the time. Excused is what no
/// library could keep: where the service breaks its own promise, or forgets.
pub(crate) fn judge(plan: &Plan, events: &[Event]) -> Verdict {
    let mut events = events.to_vec();
    if plan.breaks_locks() {
        for removal in Holds::of(&events).broken_by_own_process() {
            if let EventKind::EntryRemoved { why, .. } = &mut events[removal].kind {
                *why = RemovalCause::Forced;
            }
        }
    }
    let settings = &plan.settings;
    // Whoever is cut off hears by its own deadline that its entry was removed.
    let grace = Duration::from_millis(2000 + settings.ttl.max(settings.request_timeout * 2));
    let checker = Checker::new().grace(grace).also_documented("try", "Lost");
    let late = Holds::of(&events).granted_after_expiring();
    let report = checker.check(&History::new(events));
    let lies = has_scheduled_fault(plan, |what| matches!(what, Disturbance::Unrelayed { .. }));
    let forgets = has_scheduled_fault(plan, |what| *what == Disturbance::LoseData);
    let excuse = |violation: &leasehold_history::Violation| match violation.kind {
        // Too many histories have become possible to look at them all.
        ViolationKind::Undecided => Some("undecided"),
        // The service said that it had renewed what it had not.
        ViolationKind::TwoHolders | ViolationKind::LossNotSignalled if lies => Some("excused_by_a_lie"),
        // The look that granted it was answered late, and others had been granted since.
        ViolationKind::TokenNotRising
            if lies && violation.events.last().is_some_and(|(index, _)| late.contains(index)) =>
        {
            Some("excused_by_a_lie")
        }
        ViolationKind::NotLinearizable if forgets => Some("excused_by_lost_data"),
        _ => None,
    };
    let mut counts = Counts::from([
        ("checked_events", report.events as u64),
        ("checked_operations", report.operations as u64),
        ("checked_unanswered", report.unanswered as u64),
    ]);
    let mut violations = Vec::new();
    for violation in report.violations {
        match excuse(&violation) {
            Some(excuse) => *counts.entry(excuse).or_default() += 1,
            None => {
                let promise = violation.invariant().to_string();
                violations.push(Violation { promise, description: violation.to_string() });
            }
        }
    }
    Verdict { violations, counts }
}

fn has_scheduled_fault(plan: &Plan, is: impl Fn(&Disturbance) -> bool) -> bool {
    plan.scheduled_faults.iter().any(|scheduled| is(&scheduled.disturbance))
}

/// What became of the holds of a run, by what the service and their holders said.
#[derive(Default)]
struct Holds<'a> {
    /// By process and operation, the queue and the order.
    of: BTreeMap<(&'a str, OpId), (&'a str, u64)>,
    /// The places of the grants and of what ended them, by queue and order.
    granted: BTreeMap<(&'a str, u64), usize>,
    told: BTreeMap<(&'a str, u64), usize>,
    /// The removals of entries.
    removed: BTreeMap<(&'a str, u64), (usize, RemovalCause)>,
}

impl<'a> Holds<'a> {
    fn of(events: &'a [Event]) -> Self {
        let (mut holds, mut asked, mut orders) = (Self::default(), BTreeMap::new(), BTreeMap::new());
        for (index, event) in events.iter().enumerate() {
            let process = event.process.as_str();
            match &event.kind {
                EventKind::Invoke { op, call: Call::Acquire { lock, .. } } => {
                    asked.insert((process, *op), lock.as_str());
                }
                EventKind::Ok { op, outcome: Outcome::Granted { token, .. } } => {
                    let Some(lock) = asked.get(&(process, *op)) else { continue };
                    holds.of.insert((process, *op), (lock, token.order()));
                    holds.granted.entry((lock, token.order())).or_insert(index);
                    // The next turn of a cohort: the entry has a holder again.
                    holds.told.remove(&(*lock, token.order()));
                }
                EventKind::Invoke { call: Call::Release { hold }, .. } | EventKind::Lost { hold, .. } => {
                    let Some(hold) = holds.of.get(&(process, *hold)) else { continue };
                    holds.told.entry(*hold).or_insert(index);
                }
                EventKind::EntryCreated { lock, entry, order, .. } => {
                    orders.insert((lock.as_str(), entry.as_str()), *order);
                }
                EventKind::EntryRemoved { lock, entry, why } => {
                    let Some(order) = orders.get(&(lock.as_str(), entry.as_str())) else { continue };
                    holds.removed.insert((lock, *order), (index, *why));
                }
                _ => {}
            }
        }
        holds
    }

    /// The grants that came when their entries had expired.
    fn granted_after_expiring(&self) -> BTreeSet<usize> {
        let expired = self.removed.iter().filter(|(_, (_, why))| *why == RemovalCause::Expired);
        let grants = expired
            .filter_map(|(entry, (removed, _))| self.granted.get(entry).filter(|granted| *granted > removed));
        grants.copied().collect()
    }

    /// The removals by which a process broke a lock of its own. To the service that is an owner who withdraws; but the library withdraws what it has
    /// granted only after it has told the holder.
    fn broken_by_own_process(&self) -> Vec<usize> {
        let is_broken = |(entry, (index, why)): &(&(&str, u64), &(usize, RemovalCause))| {
            let told = self.told.get(*entry).is_some_and(|told| told < index);
            *why == RemovalCause::Withdrawn && self.granted.contains_key(*entry) && !told
        };
        self.removed.iter().filter(is_broken).map(|(_, (index, _))| *index).collect()
    }
}
