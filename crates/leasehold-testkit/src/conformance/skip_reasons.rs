//! The reasons why behaviours are not tested on a backend.

use std::ops::RangeInclusive;

/// Ranges of behaviour numbers, each with the reason why a backend is not tested for them.
///
/// A backend's own reason also skips the behaviour's cases in the `operators` and `costs` suites.
pub type SkipReasons = &'static [(RangeInclusive<u32>, &'static str)];

/// The behaviours that no backend has to cover.
const COMMON: SkipReasons = &[
    (30..=30, "quorum locks are backend-independent, so they are tested on Redis"),
    (72..=76, "covered by the chaos tests on real servers, except for 73, which the register cases cover"),
];

/// Returns the reason that `reasons` gives for `behaviour`.
pub(super) fn find(reasons: SkipReasons, behaviour: u32) -> Option<&'static str> {
    reasons.iter().find(|(behaviours, _)| behaviours.contains(&behaviour)).map(|(_, reason)| *reason)
}

/// Returns a backend's `own` reason for `behaviour`, or else the reason for all backends.
pub(super) fn find_or_common(own: SkipReasons, behaviour: u32) -> Option<&'static str> {
    find(own, behaviour).or_else(|| find(COMMON, behaviour))
}
