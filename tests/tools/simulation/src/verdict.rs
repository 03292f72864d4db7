//! The history checker's verdict on a run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_history::{
    Call, Checker, Event, EventKind, History, OpId, Outcome, RemovalCause, ViolationKind,
};

use crate::log::{Counts, Violation};
use crate::plan::Plan;
use crate::simulation::Simulation;
use crate::system_fault::SystemFault;

pub(crate) struct Verdict {
    pub(crate) violations: Vec<Violation>,
    /// Counts of checked events and excused violations.
    pub(crate) counts: Counts,
}

/// Checks the history of a run. Excuses violations that no library could prevent, because the
/// service broke its contract or lost data.
///
/// [`ExclusionChecker`](crate::mutual_exclusion::ExclusionChecker) also checks for overlapping
/// holds during the run, using each holder's knowledge at the time.
pub(crate) fn judge(simulation: &Simulation, events: &[Event]) -> Verdict {
    let plan = &simulation.plan;
    let mut events = events.to_vec();
    if plan.breaks_locks() {
        for removal in Holds::of(&events).broken_by_own_process() {
            if let EventKind::EntryRemoved { why, .. } = &mut events[removal].kind {
                *why = RemovalCause::Forced;
            }
        }
    }

    let settings = &plan.settings;
    // A disconnected holder detects a removal only at its own deadline.
    let grace = Duration::from_millis(2000 + settings.ttl.max(settings.request_timeout * 2));
    let checker = Checker::new().grace(grace).also_documented("try", "Lost");

    let holds = Holds::of(&events);
    let late = holds.granted_after_expiring();
    // The promise R1 limits the time of these holds, so the checker's grace need not.
    let displaced = holds.grants_where(|_, (_, serial)| simulation.ledger.is_displaced(serial));
    let unnotified = holds.grants_where(|process, entry| {
        let is_forced = holds.removed.get(&entry).is_some_and(|(_, why)| *why == RemovalCause::Forced);
        is_forced && simulation.without_notifications.lock().contains(process)
    });
    let report = checker.check(&History::new(events));

    let early_expiry_allowed =
        has_scheduled_fault(plan, |what| matches!(what, SystemFault::Unrelayed { .. }));
    let forgets = simulation.is_forgotten(KeyKind::Register, "r");
    let excuse = |violation: &leasehold_history::Violation| match violation.kind {
        // Too many possible orders to search.
        ViolationKind::Undecided => Some("undecided"),
        // The service acknowledged renewals without applying them.
        ViolationKind::TwoHolders | ViolationKind::LossNotSignalled if early_expiry_allowed => {
            Some("excused_by_a_lie")
        }
        // The reply to the granting read arrived after later grants.
        ViolationKind::TokenNotRising
            if early_expiry_allowed
                && violation.events.last().is_some_and(|(index, _)| late.contains(index)) =>
        {
            Some("excused_by_a_lie")
        }
        ViolationKind::NotLinearizable if forgets => Some("excused_by_lost_data"),
        _ if is_caused_by(violation, &displaced) => Some("excused_by_lost_data"),
        ViolationKind::Overtaken | ViolationKind::TryOvertook => None,
        _ if is_caused_by(violation, &unnotified) => Some("excused_by_lost_notifications"),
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

/// Returns `true` if a violation is the effect of one of `grants` having no entry.
fn is_caused_by(violation: &leasehold_history::Violation, grants: &BTreeSet<usize>) -> bool {
    let is_grant =
        |event: &Event| matches!(event.kind, EventKind::Ok { outcome: Outcome::Granted { .. }, .. });
    let mut involved = violation.events.iter().filter(|(_, event)| is_grant(event)).map(|(index, _)| index);
    match violation.kind {
        ViolationKind::TwoHolders => involved.any(|grant| grants.contains(grant)),
        // Only the last grant is at fault.
        ViolationKind::GrantedWithoutEntry
        | ViolationKind::TokenNotRising
        | ViolationKind::Overtaken
        | ViolationKind::TryOvertook => involved.next_back().is_some_and(|grant| grants.contains(grant)),
        _ => false,
    }
}

pub(crate) fn has_scheduled_fault(plan: &Plan, is: impl Fn(&SystemFault) -> bool) -> bool {
    plan.scheduled_faults.iter().any(|scheduled| is(&scheduled.fault))
}

/// The events of each hold, from the service and from the holder.
#[derive(Default)]
struct Holds<'a> {
    /// The queue and order of each hold, by process and operation.
    of: BTreeMap<(&'a str, OpId), (&'a str, u64)>,
    /// The event index of each grant, by queue and order. `notified` has the index of its end.
    granted: BTreeMap<(&'a str, u64), usize>,
    notified: BTreeMap<(&'a str, u64), usize>,
    /// The event index, process, queue and order of every grant.
    grants: Vec<(usize, &'a str, (&'a str, u64))>,
    /// The removals of entries.
    removed: BTreeMap<(&'a str, u64), (usize, RemovalCause)>,
}

impl<'a> Holds<'a> {
    fn of(events: &'a [Event]) -> Self {
        let mut holds = Self::default();
        let mut asked = BTreeMap::new();
        let mut orders = BTreeMap::new();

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
                    holds.grants.push((index, process, (lock, token.order())));
                    // The next turn of a cohort: the entry has a holder again.
                    holds.notified.remove(&(*lock, token.order()));
                }
                EventKind::Invoke { call: Call::Release { hold }, .. } | EventKind::Lost { hold, .. } => {
                    let Some(hold) = holds.of.get(&(process, *hold)) else { continue };
                    holds.notified.entry(*hold).or_insert(index);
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

    /// Returns the grants that meet a condition on the process and the entry.
    fn grants_where(&self, is_wanted: impl Fn(&str, (&'a str, u64)) -> bool) -> BTreeSet<usize> {
        let wanted = self.grants.iter().filter(|(_, process, entry)| is_wanted(process, *entry));
        wanted.map(|(index, ..)| *index).collect()
    }

    /// Returns the grants that returned after their entry expired.
    fn granted_after_expiring(&self) -> BTreeSet<usize> {
        let expired = self.removed.iter().filter(|(_, (_, why))| *why == RemovalCause::Expired);
        let grants = expired
            .filter_map(|(entry, (removed, _))| self.granted.get(entry).filter(|granted| *granted > removed));
        grants.copied().collect()
    }

    /// Returns the forced releases of a process's own locks. The service sees them as withdrawals.
    /// Unlike real withdrawals, they precede the holder's notification.
    fn broken_by_own_process(&self) -> Vec<usize> {
        let is_broken = |(entry, (index, why)): &(&(&str, u64), &(usize, RemovalCause))| {
            let notified = self.notified.get(*entry).is_some_and(|notified| notified < index);
            *why == RemovalCause::Withdrawn && self.granted.contains_key(*entry) && !notified
        };
        self.removed.iter().filter(is_broken).map(|(_, (index, _))| *index).collect()
    }
}
