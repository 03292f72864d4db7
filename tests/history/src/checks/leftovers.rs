//! L1: nothing remains after all contenders have finished.

use super::CheckInput;
use crate::event::EventKind;
use crate::violation::{Violation, ViolationKind};

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (index, event) in input.history.events().iter().enumerate() {
        let EventKind::Quiescent { left } = &event.kind else { continue };
        if !left.is_empty() {
            let why = format!("left over: {}", left.join(", "));
            violations.push(input.violation(ViolationKind::LeftBehind, why, [index]));
        }

        let now = input.history.moment(index).later(input.checker.event_log_lag);
        for (name, queue) in input.queues {
            for entry in queue.entries.iter().filter(|entry| entry.created < index) {
                if entry.removed.is_none_or(|(removed, _)| input.history.moment(removed) > now) {
                    let why = format!("an entry of {name:?} is left over");
                    let events =
                        [Some(entry.created), entry.removed.map(|(removed, _)| removed), Some(index)];
                    let events = events.into_iter().flatten();
                    violations.push(input.violation(ViolationKind::LeftBehind, why, events));
                }
            }
        }
    }

    violations
}
