//! The result of checking a history.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use super::call::{Outcome, STALE};
use super::event::{EventKind, RemovalCause};
use super::event_log::QueueHistory;
use super::operations::{Completion, History};
use super::violation::Violation;

/// A report prints this many violations and only counts the rest.
const MAX_SHOWN: usize = 20;

/// The statistics and violations of a history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Events.
    pub events: usize,
    /// Operations that began.
    pub operations: usize,
    /// Operations with an unknown outcome.
    pub unanswered: usize,
    /// Grants.
    pub grants: usize,
    /// Entries removed because their session expired.
    pub expiries: usize,
    /// Loss notifications to holders.
    pub losses: usize,
    /// Accesses that a fenced resource rejected.
    pub stale_rejections: usize,
    /// Faults by kind, with pauses and kills.
    pub faults: BTreeMap<String, usize>,
    /// The violations in event order.
    pub violations: Vec<Violation>,
}

impl Report {
    pub(super) fn count(history: &History, queues: &HashMap<&str, QueueHistory>) -> Self {
        let mut report = Self { events: history.events().len(), ..Self::default() };
        for operation in history.operations() {
            report.operations += 1;
            match &operation.completion {
                Completion::Done(Outcome::Granted { .. }) => report.grants += 1,
                Completion::Done(_) => {}
                Completion::Failed(error) => report.stale_rejections += usize::from(error == STALE),
                Completion::Unknown(_) => report.unanswered += 1,
            }
        }

        for event in history.events() {
            let kind = match &event.kind {
                EventKind::Lost { .. } => {
                    report.losses += 1;
                    continue;
                }
                EventKind::Fault { kind, .. } => kind,
                EventKind::Paused { .. } => "pause",
                EventKind::Killed { .. } => "kill",
                _ => continue,
            };
            *report.faults.entry(kind.to_owned()).or_default() += 1;
        }

        let lives = queues.values().flat_map(|queue| &queue.entries);
        report.expiries =
            lives.filter(|entry| matches!(entry.removed, Some((_, RemovalCause::Expired)))).count();
        report
    }

    /// Returns `true` if there is no violation.
    pub fn is_sound(&self) -> bool {
        self.violations.is_empty()
    }

    /// # Panics
    /// If there is a violation. The message is the report.
    #[track_caller]
    pub fn assert_sound(&self) {
        assert!(self.is_sound(), "{self}");
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} events, {} operations ({} unanswered), {} grants, {} losses, {} expiries, {} stale accesses rejected",
            self.events,
            self.operations,
            self.unanswered,
            self.grants,
            self.losses,
            self.expiries,
            self.stale_rejections
        )?;

        let faults: Vec<_> = self.faults.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        writeln!(f, "faults: {}", if faults.is_empty() { "none".into() } else { faults.join(", ") })?;

        for violation in self.violations.iter().take(MAX_SHOWN) {
            writeln!(f, "{violation}")?;
        }
        match self.violations.len() {
            0 => write!(f, "no violation"),
            1 => write!(f, "1 violation"),
            more if more <= MAX_SHOWN => write!(f, "{more} violations"),
            more => write!(f, "{more} violations, of which {MAX_SHOWN} are shown"),
        }
    }
}
