//! E1: errors are documented ones, and nothing panics.

use super::CheckInput;
use crate::call::{CANCELLED, Call, STALE};
use crate::event::EventKind;
use crate::operations::Completion;
use crate::violation::{Violation, ViolationKind};

/// What the service may answer to anything.
const GENERAL: &[&str] =
    &["Unavailable", "Unauthenticated", "PermissionDenied", "TooLarge", "Closed", "DriverGone"];

/// What may certainly fail, for a sound call.
fn failures(call: &Call) -> &'static [&'static str] {
    match call {
        Call::Acquire { .. } => &["Mismatch"],
        Call::Release { .. } => &["Lost"],
        Call::Downgrade { .. } => &[],
        Call::Read { .. } | Call::Write { .. } => &[STALE, "Lost"],
        Call::RegisterRead { .. } | Call::RegisterWrite { .. } => &["Lost"],
    }
}

/// With what nobody can tell what became of it.
fn uncertainties(call: &Call) -> &'static [&'static str] {
    match call {
        Call::Release { .. } => &["Unknown", CANCELLED],
        Call::Acquire { .. } => &[CANCELLED],
        // Of a hold that was lost before the service's word came, others may have been let in by then.
        Call::Downgrade { .. } => &["Lost", CANCELLED],
        _ => &["Indeterminate", CANCELLED],
    }
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for operation in input.history.operations() {
        let (call, error, documented) = match &operation.completion {
            Completion::Failed(error) => (&operation.call, error, failures(&operation.call)),
            Completion::Unknown(Some(error)) => (&operation.call, error, uncertainties(&operation.call)),
            _ => continue,
        };
        let also = input.checker.documented.iter().any(|(name, also)| *name == call.name() && also == error);
        if also || documented.iter().chain(GENERAL).any(|documented| documented == error) {
            continue;
        }
        let why = format!("{error} is not documented for {} to end with", call.name());
        let events = [Some(operation.begin), operation.end].into_iter().flatten();
        violations.push(Violation::new(input.history, ViolationKind::UndocumentedError, why, events));
    }
    for (index, event) in input.history.events().iter().enumerate() {
        if let EventKind::Panicked { message } = &event.kind {
            let why = format!("{} panicked: {message}", event.process);
            violations.push(Violation::new(input.history, ViolationKind::Panicked, why, [index]));
        }
    }
    violations
}
