//! S1: the effective sections of holds are disjoint.
//!
//! # Implementation
//!
//! 1. A hold's effective section at a resource runs from the end of its first accepted access to
//!    the start of its last.
//! 2. A hold is identified by both process and token. Unlike a fence, this check can therefore
//!    detect two holders with the same token.
//! 3. A sweep in start order compares each section with the open sections.
//!
//! The cost is O(n log n), times the number of concurrent sections.

use std::collections::HashMap;

use super::CheckInput;
use super::accesses::resources;
use crate::violation::{Violation, ViolationKind};

struct Section<'a> {
    process: &'a str,
    shared: bool,
    from: usize,
    to: usize,
}

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, resource) in resources(input.history) {
        let mut sections: HashMap<_, Section<'_>> = HashMap::new();
        for access in &resource.accesses {
            let Some(accepted) = access.accepted else { continue };
            let section = sections.entry((access.process, access.token, access.shared)).or_insert(Section {
                process: access.process,
                shared: access.shared,
                from: accepted,
                to: access.begin,
            });
            section.from = section.from.min(accepted);
            section.to = section.to.max(access.begin);
        }

        let mut sections: Vec<_> =
            sections.into_iter().filter(|(_, section)| section.from < section.to).collect();
        sections.sort_unstable_by_key(|(_, section)| section.from);

        let mut going_on: Vec<(_, Section<'_>)> = Vec::new();
        for (tenure, section) in sections {
            going_on.retain(|(_, earlier)| earlier.to > section.from);
            for ((process, token, _), earlier) in &going_on {
                if earlier.shared && section.shared || (*process, *token) == (tenure.0, tenure.1) {
                    continue;
                }

                let why = format!(
                    "{} with {token} and {} with {} accessed {name:?} at the same time",
                    earlier.process, section.process, tenure.1
                );
                let events = [earlier.from, section.from, earlier.to, section.to];
                violations.push(input.violation(ViolationKind::SectionsOverlap, why, events));
            }
            going_on.push((tenure, section));
        }
    }

    violations
}
