//! L2: no operation exceeds a time bound while no fault is active.
//!
//! # Implementation
//!
//! 1. Faults divide the history into fault-free spans.
//! 2. An operation is stuck if it is pending longer than the bound within a single span.
//! 3. The bound covers the effects of the last fault: the TTL of dead processes, and the holds of
//!    predecessors.

use super::CheckInput;
use crate::operations::{Moment, Span};
use crate::violation::{Violation, ViolationKind};

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let Some(bound) = input.checker.progress else { return Vec::new() };
    let history = input.history;
    let end = Moment { at: history.last_at(), index: usize::MAX };
    let fault_free = fault_free_spans(&history.fault_spans(), end);

    let mut violations = Vec::new();
    for operation in history.operations() {
        let from = history.moment(operation.begin);
        let killed = history.killed(&operation.process);
        let ended = [operation.end, killed].into_iter().flatten().min();
        let to = ended.map_or(end, |index| history.moment(index));

        let first = fault_free.partition_point(|span| span.to <= from);
        let stuck = fault_free[first..]
            .iter()
            .take_while(|span| span.from < to)
            .find(|span| span.to.min(to).at.saturating_sub(span.from.max(from).at) > bound);

        if let Some(span) = stuck {
            let waited = span.to.min(to).at - span.from.max(from).at;
            let why = format!(
                "{} waited for its {} for {waited} ns although no fault was active",
                operation.process,
                operation.call.name()
            );
            let events = [Some(operation.begin), operation.end].into_iter().flatten();
            violations.push(Violation::new(history, ViolationKind::Stuck, why, events));
        }
    }

    violations
}

/// Returns the gaps between `fault_spans`, which must be sorted by start.
fn fault_free_spans(fault_spans: &[Span], end: Moment) -> Vec<Span> {
    let mut fault_free = Vec::new();
    let mut from = Moment::at(0);
    for fault in fault_spans {
        if from < fault.from {
            fault_free.push(Span { from, to: fault.from });
        }
        from = from.max(fault.to);
    }
    if from < end {
        fault_free.push(Span { from, to: end });
    }
    fault_free
}
