//! Invariants and their violations.

use std::fmt;

use super::event::Event;
use super::operations::History;

/// A promise of the library, or a precondition for checking a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// A fenced resource is accessed in the order of the tokens and loses no update.
    S1,
    /// Conflicting holds do not overlap, unless a holder is paused.
    S2,
    /// Tokens strictly increase over the grants of a name, in grant order.
    S3,
    /// A loss is signalled by the deadline, and before the service grants the lock again.
    S4,
    /// Nothing remains after all contenders have finished.
    L1,
    /// Waits are bounded while no fault is active.
    L2,
    /// First come, first served, in the service's order.
    L3,
    /// All errors are documented, and nothing panics.
    E1,
    /// A versioned register behaves as if its operations took effect one at a time.
    Linearizability,
    /// The history is well-formed and contains the expected events.
    Soundness,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The kind of a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ViolationKind {
    /// A resource accepted an access that a higher token had fenced off.
    TokenRegressed,
    /// A resource accepted a write that was not based on the version it replaced.
    LostUpdate,
    /// A resource returned to an older version.
    WentBack,
    /// A write was applied more than once.
    AppliedTwice,
    /// A resource has a version or a value that was never written.
    Unexplained,
    /// A resource rejected an access although no higher token had been sent.
    NeedlessRejection,
    /// Two holds used a resource at the same time, and at least one was exclusive.
    SectionsOverlap,
    /// Conflicting holders considered the lock held at the same time, and neither was paused.
    TwoHolders,
    /// A lock was granted without an entry at the service.
    GrantedWithoutEntry,
    /// Two grants, or two entries of a queue, have the same token.
    TokenReused,
    /// A later grant has a lower token.
    TokenNotRising,
    /// The holder was not notified of a loss in time.
    LossNotSignalled,
    /// The service expired a holder's session and reassigned the lock before the holder's deadline.
    GrantedBeforeDeadline,
    /// An expired or closed session was considered live again.
    Revived,
    /// A lock was granted after its session ended.
    BornStale,
    /// Something remains after all contenders have finished.
    LeftBehind,
    /// An operation took too long although no fault was active.
    Stuck,
    /// A lock was granted while a conflicting predecessor was still queued.
    Overtaken,
    /// A non-blocking attempt succeeded even though its entry was created behind a conflicting
    /// predecessor.
    TryOvertook,
    /// An operation returned an undocumented error.
    UndocumentedError,
    /// Something panicked.
    Panicked,
    /// No order of the operations explains their results.
    NotLinearizable,
    /// There are too many possible orders to decide linearizability.
    Undecided,
    /// The events are inconsistent: an end without a start, two ends, or a mismatched outcome.
    Malformed,
    /// The run did not produce the situation under test.
    NotSeen,
}

impl ViolationKind {
    /// Returns the violated invariant.
    pub fn invariant(self) -> Invariant {
        match self {
            ViolationKind::TokenRegressed
            | ViolationKind::LostUpdate
            | ViolationKind::WentBack
            | ViolationKind::AppliedTwice
            | ViolationKind::Unexplained
            | ViolationKind::NeedlessRejection
            | ViolationKind::SectionsOverlap => Invariant::S1,
            ViolationKind::TwoHolders | ViolationKind::GrantedWithoutEntry => Invariant::S2,
            ViolationKind::TokenReused | ViolationKind::TokenNotRising => Invariant::S3,
            ViolationKind::LossNotSignalled
            | ViolationKind::GrantedBeforeDeadline
            | ViolationKind::Revived
            | ViolationKind::BornStale => Invariant::S4,
            ViolationKind::LeftBehind => Invariant::L1,
            ViolationKind::Stuck => Invariant::L2,
            ViolationKind::Overtaken | ViolationKind::TryOvertook => Invariant::L3,
            ViolationKind::UndocumentedError | ViolationKind::Panicked => Invariant::E1,
            ViolationKind::NotLinearizable | ViolationKind::Undecided => Invariant::Linearizability,
            ViolationKind::Malformed | ViolationKind::NotSeen => Invariant::Soundness,
        }
    }
}

/// A broken invariant, with evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The kind of violation.
    pub kind: ViolationKind,
    /// A description for the report.
    pub explanation: String,
    /// The relevant events in order, with their indices in the history.
    pub events: Vec<(usize, Event)>,
}

impl Violation {
    pub(super) fn new(
        history: &History,
        kind: ViolationKind,
        why: impl Into<String>,
        events: impl IntoIterator<Item = usize>,
    ) -> Self {
        let mut indices: Vec<_> = events.into_iter().collect();
        indices.sort_unstable();
        indices.dedup();
        let events = indices.into_iter().map(|index| (index, history.events()[index].clone())).collect();
        Self { kind, explanation: why.into(), events }
    }

    /// Returns the violated invariant.
    pub fn invariant(&self) -> Invariant {
        self.kind.invariant()
    }
}

/// Prints the explanation and a line for each event.
impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}: {}", self.invariant(), self.kind, self.explanation)?;
        for (index, event) in &self.events {
            write!(f, "\n    #{index} {}", event.to_line().trim_end())?;
        }
        Ok(())
    }
}
