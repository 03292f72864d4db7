//! The checks, one per file.

pub(super) mod accesses;
pub(super) mod deadlines;
pub(super) mod errors;
pub(super) mod fence;
pub(super) mod highest_tokens;
pub(super) mod leftovers;
pub(super) mod linearizability;
pub(super) mod losses;
pub(super) mod mutual_exclusion;
pub(super) mod order;
pub(super) mod progress;
pub(super) mod sections;
pub(super) mod tokens;
pub(super) mod versions;

use std::collections::HashMap;

use leasehold_core::backend::Mode;

use super::checker::Checker;
use super::event::{EventKind, RemovalCause};
use super::event_log::QueueHistory;
use super::holds::Hold;
use super::operations::{History, Moment, Span};
use super::violation::{Violation, ViolationKind};

/// The input of every check.
pub(super) struct CheckInput<'a> {
    pub(super) history: &'a History,
    pub(super) holds: &'a [Hold],
    pub(super) queues: &'a HashMap<&'a str, QueueHistory>,
    pub(super) early_expiry_spans: &'a [Span],
    pub(super) checker: &'a Checker,
}

impl CheckInput<'_> {
    /// Returns a violation with these events as evidence.
    fn violation(
        &self,
        kind: ViolationKind,
        why: String,
        events: impl IntoIterator<Item = usize>,
    ) -> Violation {
        Violation::new(self.history, kind, why, events)
    }

    /// Returns the time and cause of the removal of a hold's entry, if logged.
    ///
    /// An allowed expiry before the holder's deadline counts as a forced removal, because the
    /// holder can only learn of it afterwards.
    fn removal(&self, hold: &Hold) -> Option<(Moment, RemovalCause)> {
        let (removed, why) = self.queues.get(hold.lock.as_str())?.of_order(hold.token.order())?.removed?;
        let removed = self.history.moment(removed);
        let is_early = hold.deadline.is_some_and(|deadline| removed.at < deadline);
        if why == RemovalCause::Expired && is_early && self.allows_early_expiry(removed) {
            return Some((removed, RemovalCause::Forced));
        }
        Some((removed, why))
    }

    /// Returns `true` if a known server bug may have caused an expiry that was logged at `moment`.
    fn allows_early_expiry(&self, moment: Moment) -> bool {
        self.early_expiry_spans.iter().any(|span| span.from <= moment && moment < span.to)
    }
}

/// Returns the spans in which the event log may report an expiry caused by a known server bug.
pub(super) fn early_expiry_spans(checker: &Checker, history: &History) -> Vec<Span> {
    let never = Moment { at: u64::MAX, index: usize::MAX };
    let mut spans = HashMap::new();
    for (index, event) in history.events().iter().enumerate() {
        let moment = history.moment(index);
        match &event.kind {
            EventKind::Fault { id, kind, lasting, .. } if checker.early_expiry_faults.contains(kind) => {
                let to = if *lasting { never } else { moment.later(checker.event_log_lag) };
                spans.insert(*id, Span { from: moment, to });
            }
            EventKind::Healed { id } => {
                if let Some(span) = spans.get_mut(id) {
                    span.to = moment.later(checker.event_log_lag);
                }
            }
            _ => {}
        }
    }
    spans.into_values().collect()
}

/// Returns `true` if these modes cannot be held together.
pub(super) fn exclude_each_other(modes: &[Mode]) -> bool {
    if modes.len() < 2 {
        return false;
    }
    if modes.iter().all(|mode| *mode == Mode::Shared) {
        return false;
    }
    let mut taken = 0;
    let mut permits = u64::MAX;
    for mode in modes {
        // Either an exclusive mode, or a mix of modes from different recipes.
        let Mode::Permits { count, limit, .. } = mode else { return true };
        taken += u64::from(*count);
        permits = permits.min(u64::from(*limit));
    }
    taken > permits
}
