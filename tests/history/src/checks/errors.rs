//! E1: all errors are documented, and nothing panics.

use super::CheckInput;
use crate::call::{CANCELLED, Call, STALE};
use crate::event::EventKind;
use crate::operations::Completion;
use crate::violation::{Violation, ViolationKind};

/// Errors that any operation may return.
const GENERAL: &[&str] =
    &["Unavailable", "Unauthenticated", "PermissionDenied", "TooLarge", "Closed", "DriverGone"];

/// Returns the documented errors of a correct call that had no effect.
fn failures(call: &Call) -> &'static [&'static str] {
    match call {
        Call::Release { .. } => &["Lost"],
        Call::Acquire { .. } | Call::Downgrade { .. } => &[],
        Call::Read { .. } | Call::Write { .. } => &[STALE, "Lost"],
        Call::RegisterRead { .. } | Call::RegisterWrite { .. } => &["Lost"],
    }
}

/// Returns the documented errors of a call with an unknown outcome.
fn uncertainties(call: &Call) -> &'static [&'static str] {
    match call {
        Call::Release { .. } => &["Unknown", CANCELLED],
        Call::Acquire { .. } => &[CANCELLED],
        // The hold was lost before the reply arrived, but readers may already have been granted.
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

        let why = format!("{error} is not a documented error of {}", call.name());
        let events = [Some(operation.begin), operation.end].into_iter().flatten();
        violations.push(input.violation(ViolationKind::UndocumentedError, why, events));
    }

    for (index, event) in input.history.events().iter().enumerate() {
        if let EventKind::Panicked { message } = &event.kind {
            let why = format!("{} panicked: {message}", event.process);
            violations.push(input.violation(ViolationKind::Panicked, why, [index]));
        }
    }

    violations
}
