//! Classes of entry keys, which let concurrent non-blocking attempts succeed together.
//!
//! A non-blocking attempt lists the queue and then creates its entry conditionally. If the
//! condition required an unchanged queue, only one of many concurrent attempts would succeed per
//! round. etcd cannot count keys in a condition, but it can compare the revisions of all keys in a
//! range. We therefore start each entry's key with its class and let the condition tolerate new
//! keys in a range of classes.
//!
//! # Implementation
//!
//! Suppose that the listed queue admits the attempt. It still does if the [`conditions`] hold:
//!
//! 1. No key outside the tolerated range was added or changed. Deletions only make room.
//! 2. No entry asks for more than its class allows. The engine changes a mode only to downgrade or
//!    to set the `marked` flag.
//! 3. A reader tolerates any number of new readers.
//! 4. A request for permits tolerates new requests with the same limit, up to a given weight.
//!    Suppose that `n` such requests fit alongside the listed entries and this attempt. Since each
//!    revision adds at most one entry to a queue, it is enough to check that no key in the range is
//!    more than `n` revisions newer than the listing.
//!
//! Unrelated writes use up revisions too, but that only causes another round. A failed attempt
//! writes nothing, so it never makes another one fail.

use std::fmt;

use etcd_client::{Compare, CompareOp};
use leasehold_core::backend::{Contenders, Mode};

use crate::keys::{self, Layout};

/// An upper bound on what an entry asks for. Its text form is the prefix of the entry's key name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryClass {
    Exclusive,
    Shared,
    /// At most `2^weight` permits. The rounding keeps the number of different keys small.
    Permits {
        limit: u32,
        weight: u32,
    },
}

impl EntryClass {
    pub(crate) fn of(mode: Mode) -> Self {
        match mode {
            Mode::Exclusive => Self::Exclusive,
            Mode::Shared => Self::Shared,
            Mode::Permits { count, limit, .. } => Self::Permits { limit, weight: weight_of(count) },
        }
    }

    /// Splits a key name into its class and the remainder, accepting non-canonical forms too.
    pub(crate) fn split(name: &str) -> Option<(Self, &str)> {
        if let Some(rest) = name.strip_prefix("s-") {
            return Some((Self::Shared, rest));
        }
        let Some(permits) = name.strip_prefix('p') else { return Some((Self::Exclusive, name)) };

        let (class, rest) = permits.split_once('-')?;
        let (limit, weight) = class.split_once('w')?;
        Some((Self::Permits { limit: limit.parse().ok()?, weight: weight.parse().ok()? }, rest))
    }
}

impl fmt::Display for EntryClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exclusive => Ok(()),
            Self::Shared => f.write_str("s-"),
            // Pad to two digits so that keys with the same limit sort by weight.
            Self::Permits { limit, weight } => write!(f, "p{limit}w{weight:02}-"),
        }
    }
}

fn weight_of(count: u32) -> u32 {
    u64::from(count).next_power_of_two().ilog2()
}

/// Returns the condition that no key of the queue was added or changed after `revision`.
pub(crate) fn unchanged_since(layout: &Layout, revision: i64) -> Compare {
    range_unchanged(layout.prefix(), &keys::prefix_end(layout.prefix()), revision)
}

fn range_unchanged(from: &str, to: &str, revision: i64) -> Compare {
    Compare::mod_revision(from, CompareOp::Less, revision.saturating_add(1)).with_range(to)
}

/// Returns conditions under which the queue still admits `mode`, given that it contained `listed`
/// at `revision`.
///
/// We estimate the weights of concurrent requests from the entries after position
/// `concurrent_after`. Older entries are ignored, because a single large holder would otherwise
/// leave no room for small requests.
pub(crate) fn conditions(
    layout: &Layout,
    mode: Mode,
    (listed, revision): (&Contenders, i64),
    concurrent_after: u64,
) -> Vec<Compare> {
    let prefix = layout.prefix();
    let (from, to, room) = match mode {
        Mode::Shared if !layout.is_foreign() => (format!("{prefix}s-"), format!("{prefix}s."), None),
        Mode::Permits { count, limit, .. } if !layout.is_foreign() => {
            let mut taken = u64::from(count);
            let mut smallest_limit = limit;
            let mut weight = weight_of(count);
            for other in listed.iter() {
                let Mode::Permits { count, limit: other_limit, .. } = other.mode else { continue };
                taken += u64::from(count);
                smallest_limit = smallest_limit.min(other_limit);
                if other.position > concurrent_after && other_limit == limit {
                    weight = weight.max(weight_of(count));
                }
            }

            let start_of = |weight| format!("{prefix}{}", EntryClass::Permits { limit, weight });
            let room = u64::from(smallest_limit).saturating_sub(taken) >> weight;
            (start_of(0), start_of(weight + 1), Some(room))
        }
        _ => return vec![unchanged_since(layout, revision)],
    };

    let mut conditions = vec![
        range_unchanged(prefix, &from, revision),
        range_unchanged(&to, &keys::prefix_end(prefix), revision),
    ];
    if let Some(room) = room {
        let too_new = revision.saturating_add_unsigned(room + 1);
        conditions.push(Compare::create_revision(from, CompareOp::Less, too_new).with_range(to));
    }
    conditions
}
