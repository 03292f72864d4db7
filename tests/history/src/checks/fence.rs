//! S1: a fenced resource is accessed in the order of the tokens.
//!
//! # Implementation
//!
//! Accesses are ordered in two ways:
//!
//! 1. By time: one access finished before another began.
//! 2. By version, which is the resource's own order.
//!
//! In neither order may an access follow a token that fences it off. The cost is O(n log n) in the
//! accesses.

use std::collections::{BTreeMap, HashSet};

use super::CheckInput;
use super::accesses::{Access, AccessKind, ResourceHistory, resources};
use super::highest_tokens::HighestTokens;
use super::versions::writes_by_version;
use crate::violation::{Violation, ViolationKind};

pub(crate) fn check(input: &CheckInput<'_>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (name, resource) in resources(input.history) {
        let mut reported = HashSet::new();
        // `versions::check` reports version violations.
        let (writes, _) = writes_by_version(input.history, name, &resource);
        for (access, earlier) in by_time(&resource).into_iter().chain(by_version(&resource, &writes)) {
            if reported.insert(access.begin) {
                let why = format!("{name:?} accepted {} after a token that fences it off", access.token);
                let events = [Some(earlier), Some(access.begin), access.accepted];
                let events = events.into_iter().flatten();
                violations.push(input.violation(ViolationKind::TokenRegressed, why, events));
            }
        }
        violations.extend(needless_rejections(input, name, &resource));
    }
    violations
}

/// Returns the accesses that began after a completed access had fenced them off.
fn by_time<'a>(resource: &'a ResourceHistory<'a>) -> Vec<(&'a Access<'a>, usize)> {
    let mut over: Vec<(usize, &Access<'_>)> =
        resource.accesses.iter().filter_map(|access| Some((access.accepted?, access))).collect();
    over.sort_unstable_by_key(|(accepted, _)| *accepted);
    let mut over = over.into_iter().peekable();
    let mut marks = HighestTokens::default();
    let mut found = Vec::new();
    for access in resource.accesses.iter().filter(|access| access.accepted.is_some()) {
        while let Some((accepted, earlier)) = over.next_if(|(accepted, _)| *accepted < access.begin) {
            marks.raise(earlier.token, earlier.shared, accepted);
        }
        found.extend(marks.fenced_by(access.token, access.shared).map(|earlier| (access, earlier)));
    }
    found
}

/// Returns the accesses that are fenced off in version order. The write of a version precedes its
/// reads.
fn by_version<'a>(
    resource: &'a ResourceHistory<'a>,
    writes: &BTreeMap<u64, &'a Access<'a>>,
) -> Vec<(&'a Access<'a>, usize)> {
    let mut versions: BTreeMap<u64, (Option<&Access<'_>>, Vec<&Access<'_>>)> = BTreeMap::new();
    for (version, access) in writes {
        versions.entry(*version).or_default().0 = Some(access);
    }
    for access in &resource.accesses {
        if let AccessKind::Read { version, .. } = access.kind {
            versions.entry(version).or_default().1.push(access);
        }
    }

    let mut marks = HighestTokens::default();
    let mut found = Vec::new();
    for (write, reads) in versions.values() {
        // Reads of the same version are ordered only by time.
        for group in [write.as_slice(), reads] {
            let before = marks;
            for access in group {
                found.extend(before.fenced_by(access.token, access.shared).map(|earlier| (*access, earlier)));
                marks.raise(access.token, access.shared, access.accepted.unwrap_or(access.begin));
            }
        }
    }

    found
}

/// Reports rejections that no earlier token justifies.
fn needless_rejections(input: &CheckInput<'_>, name: &str, resource: &ResourceHistory<'_>) -> Vec<Violation> {
    // Any request may raise a mark, even if its reply was lost.
    let mut tokens = resource.tokens.iter().peekable();
    let mut rejections: Vec<_> = resource.rejections.iter().collect();
    rejections.sort_unstable_by_key(|rejection| rejection.end);

    let mut marks = HighestTokens::default();
    let mut violations = Vec::new();
    for rejection in rejections {
        while let Some((begin, token, shared)) = tokens.next_if(|(begin, ..)| *begin < rejection.end) {
            marks.raise(*token, *shared, *begin);
        }

        if marks.fenced_by(rejection.token, rejection.shared).is_none() {
            let why =
                format!("{name:?} rejected {}, although no higher token had been sent", rejection.token);
            let events = [rejection.begin, rejection.end];
            violations.push(input.violation(ViolationKind::NeedlessRejection, why, events));
        }
    }

    violations
}
