//! S1: a fenced resource loses no update.
//!
//! # Implementation
//!
//! 1. A resource counts accepted writes, so the observed versions give the order of the writes.
//! 2. Each write must be based on the version that it replaced.
//! 3. A version without a confirmed write must come from a write with a lost reply, based on the
//!    previous version. Each such write explains at most one version.
//!
//! The cost is O(n log n) in the accesses, plus a scan of all lost replies per unconfirmed version.

use std::collections::{BTreeMap, HashMap};

use super::CheckInput;
use super::accesses::{Access, AccessKind, ResourceHistory, resources};
use crate::operations::History;
use crate::violation::{Violation, ViolationKind};

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, resource) in resources(input.history) {
        violations.extend(version_regressions(input, name, &resource));
        let (writes, unexplained) = writes_by_version(input.history, name, &resource);
        violations.extend(unexplained);
        violations.extend(lost_updates(input, name, &writes));
        violations.extend(values(input, name, &resource, &writes));
    }
    violations
}

/// Returns the write of each version, and violations for versions without a unique write.
pub(super) fn writes_by_version<'a>(
    history: &History,
    name: &str,
    resource: &'a ResourceHistory<'a>,
) -> (BTreeMap<u64, &'a Access<'a>>, Vec<Violation>) {
    let mut violations = Vec::new();
    let mut writes: BTreeMap<u64, &Access<'_>> = BTreeMap::new();
    for access in &resource.accesses {
        let (AccessKind::Write { version: Some(version), .. }, Some(accepted)) =
            (access.kind, access.accepted)
        else {
            continue;
        };
        if let Some(other) = writes.insert(version, access) {
            let why = format!("two writes of {name:?} made version {version}");
            let events = [other.begin, other.accepted.unwrap_or(other.begin), access.begin, accepted];
            violations.push(Violation::new(history, ViolationKind::WentBack, why, events));
        }
    }

    let mut unanswered = IndeterminateWrites::of(resource);
    let mut before = 0;
    for (version, (by, value)) in observed_versions(resource) {
        for missing in before + 1..=version {
            if writes.contains_key(&missing) {
                continue;
            }

            let value = value.filter(|_| missing == version);
            if let Some(access) = unanswered.take(missing, by, value) {
                writes.insert(missing, access);
                continue;
            }

            violations.push(unexplained(history, name, missing, by, value, &writes));
            // The other versions in this gap are missing for the same reason.
            break;
        }
        before = version;
    }

    (writes, violations)
}

/// Returns each observed version with its first event and, if observed, its value.
fn observed_versions(resource: &ResourceHistory<'_>) -> BTreeMap<u64, (usize, Option<u64>)> {
    let mut seen: BTreeMap<u64, (usize, Option<u64>)> = BTreeMap::new();
    let mut see = |version, event: usize, value: Option<u64>| {
        let (first, known) = seen.entry(version).or_insert((event, value));
        *first = event.min(*first);
        *known = known.or(value);
    };

    for access in &resource.accesses {
        match (access.kind, access.accepted) {
            (AccessKind::Read { version, value }, Some(accepted)) => see(version, accepted, Some(value)),
            (AccessKind::Write { based_on, version: Some(version), .. }, Some(accepted)) => {
                see(based_on, access.begin, None);
                see(version, accepted, None);
            }
            _ => {}
        }
    }

    for (event, version, value) in &resource.verdicts {
        see(*version, *event, Some(*value));
    }

    seen
}

/// Writes with lost replies, keyed by base version.
struct IndeterminateWrites<'a>(HashMap<u64, Vec<&'a Access<'a>>>);

impl<'a> IndeterminateWrites<'a> {
    fn of(resource: &'a ResourceHistory<'a>) -> Self {
        let mut writes: HashMap<u64, Vec<&Access<'_>>> = HashMap::new();
        for access in &resource.accesses {
            if let AccessKind::Write { based_on, version: None, .. } = access.kind {
                writes.entry(based_on).or_default().push(access);
            }
        }
        Self(writes)
    }

    /// Removes and returns the write that made `version`, first seen at event `by`. Prefers a write
    /// based on the previous version. An older base is later reported as a lost update.
    fn take(&mut self, version: u64, by: usize, value: Option<u64>) -> Option<&'a Access<'a>> {
        let possible = |access: &&'a Access<'a>| match access.kind {
            AccessKind::Write { value: written, .. } => {
                access.begin < by && value.is_none_or(|value| value == written)
            }
            AccessKind::Read { .. } => false,
        };
        let older = |(based_on, writes): (&u64, &Vec<_>)| {
            (*based_on < version && writes.iter().any(possible)).then_some(*based_on)
        };
        let based_on = self.0.iter().filter_map(older).max()?;
        let writes = self.0.get_mut(&based_on)?;
        // Take the last: its holder read the previous version, which fenced off earlier holders.
        let place = writes.iter().rposition(possible)?;
        Some(writes.remove(place))
    }
}

fn unexplained(
    history: &History,
    name: &str,
    version: u64,
    by: usize,
    value: Option<u64>,
    writes: &BTreeMap<u64, &Access<'_>>,
) -> Violation {
    let again = value.and_then(|value| {
        let mut earlier = writes.range(..version).rev().map(|(_, access)| access);
        earlier.find(
            |access| matches!(access.kind, AccessKind::Write { value: written, .. } if written == value),
        )
    });

    match again {
        Some(access) => {
            let why =
                format!("version {version} of {name:?} was made by a write that had been applied before");
            let events = [access.begin, access.accepted.unwrap_or(access.begin), by];
            Violation::new(history, ViolationKind::AppliedTwice, why, events)
        }
        None => {
            let why = format!("no write made version {version} of {name:?}");
            Violation::new(history, ViolationKind::Unexplained, why, [by])
        }
    }
}

/// Checks that each write is based on the replaced version.
fn lost_updates(input: &CheckInput<'_>, name: &str, writes: &BTreeMap<u64, &Access<'_>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (version, access) in writes {
        let AccessKind::Write { based_on, .. } = access.kind else { continue };
        if based_on >= version - 1 {
            continue;
        }
        let why = format!("a write of {name:?} made version {version} and was based on {based_on}");
        let replaced = writes.get(&(version - 1)).map(|replaced| replaced.accepted.unwrap_or(replaced.begin));
        let events = [Some(access.begin), access.accepted, replaced];
        violations.push(input.violation(ViolationKind::LostUpdate, why, events.into_iter().flatten()));
    }
    violations
}

/// Checks that no access sees an older version than an earlier access saw.
fn version_regressions(input: &CheckInput<'_>, name: &str, resource: &ResourceHistory<'_>) -> Vec<Violation> {
    // Compare each access with the highest version among those that finished before it began.
    let mut over: Vec<(usize, u64)> =
        resource.accesses.iter().filter_map(|access| Some((access.accepted?, access.version()?))).collect();
    over.sort_unstable();
    let mut over = over.into_iter().peekable();

    let mut highest: Option<(u64, usize)> = None;
    let mut violations = Vec::new();
    let accesses = resource.accesses.iter().filter_map(|access| {
        let version = access.version()?;
        let accepted = access.accepted?;
        Some((access.begin, accepted, version))
    });
    let verdicts = resource.verdicts.iter().map(|(index, version, _)| (*index, *index, *version));

    for (begin, end, version) in accesses.chain(verdicts) {
        while let Some((index, version)) = over.next_if(|(index, _)| *index < begin) {
            if highest.is_none_or(|(highest, _)| highest < version) {
                highest = Some((version, index));
            }
        }

        if let Some((highest, index)) = highest
            && version < highest
        {
            let why =
                format!("{name:?} was at version {highest}, and an access found it at {version} afterwards");
            violations.push(input.violation(ViolationKind::WentBack, why, [index, begin, end]));
        }
    }

    violations
}

/// Checks that each value read was written, and that the write began before the read finished.
fn values(
    input: &CheckInput<'_>,
    name: &str,
    resource: &ResourceHistory<'_>,
    writes: &BTreeMap<u64, &Access<'_>>,
) -> Vec<Violation> {
    let reads = resource.accesses.iter().filter_map(|access| match access.kind {
        AccessKind::Read { version, value } => Some((access.accepted?, version, value)),
        AccessKind::Write { .. } => None,
    });

    let mut violations = Vec::new();
    for (index, version, value) in reads.chain(resource.verdicts.iter().copied()) {
        let Some(access) = writes.get(&version) else { continue };
        let AccessKind::Write { value: written, .. } = access.kind else { continue };
        let why = if value != written {
            format!("version {version} of {name:?} was seen with {value}, and written with {written}")
        } else if index < access.begin {
            format!("version {version} of {name:?} was seen before its write began")
        } else {
            continue;
        };

        let events = [Some(index), Some(access.begin), access.accepted];
        violations.push(input.violation(ViolationKind::Unexplained, why, events.into_iter().flatten()));
    }

    violations
}
