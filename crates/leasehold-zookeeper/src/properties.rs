//! Property checks for the decoders.
//!
//! Each check takes arbitrary bytes and returns `true` if the decoder accepts them. A check panics
//! if the decoder accepts invalid input.

use std::collections::HashSet;

use crate::layout::listing::Children;
use crate::layout::{Child, Directory, Layout, Recipe};

/// Every layout that a directory can have.
const LAYOUTS: [Layout; 8] = [
    Layout::Native,
    Layout::Curator(Recipe::Mutex),
    Layout::Curator(Recipe::RwLock),
    Layout::Curator(Recipe::Semaphore(1)),
    Layout::Curator(Recipe::Election),
    Layout::Kazoo(Recipe::Mutex),
    Layout::Kazoo(Recipe::RwLock),
    Layout::Kazoo(Recipe::Election),
];

/// Checks a node name in every layout.
fn node_name(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };

    let mut clients = HashSet::new();
    for layout in LAYOUTS {
        let Some(name) = layout.parse_entry(text) else { continue };
        assert_eq!(layout.format_name(&name), text, "{layout:?}");
        assert!(name.original_zxid.is_none_or(|origin| origin >= 0));
        clients.insert(layout.display_name());

        for other in LAYOUTS.into_iter().filter(|other| other.display_name() != layout.display_name()) {
            let expected = if other == Layout::Native { Child::Ignored } else { Child::Foreign };
            assert_eq!(other.parse_name(text), expected, "{text:?} of {layout:?} in {other:?}");
        }
    }

    assert!(clients.len() <= 1, "{clients:?}");
    !clients.is_empty()
}

/// Checks a directory listing with one name per line.
fn directory(bytes: &[u8]) -> bool {
    let lines: Vec<String> = String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect();
    LAYOUTS.map(|layout| directory_of(layout, &lines)).contains(&true)
}

fn directory_of(layout: Layout, lines: &[String]) -> bool {
    let children = Children::new(layout, lines, 7);
    assert!(children.names.len() <= lines.len());

    let attempts: HashSet<_> = children.names.iter().map(|name| name.attempt).collect();
    let zxids = (1..).zip(&children.names).map(|(zxid, name)| (*name, zxid)).collect();
    let saturated = children.is_saturated();
    let listing = if saturated { children.by_creation(zxids) } else { children.by_sequence() };

    let listed: Vec<_> = listing.contenders.iter().map(|contender| contender.attempt).collect();
    assert_eq!(listed.iter().copied().collect::<HashSet<_>>(), attempts);
    assert_eq!(listed.len(), attempts.len(), "each attempt is listed once");
    assert!(listed.iter().all(|attempt| listing.name_of(*attempt).is_some()));

    let refused = listing.check_no_foreign_node(&Directory { path: "/".into(), layout }).is_err();
    assert_eq!(refused, lines.iter().any(|line| layout.parse_name(line) == Child::Foreign));
    !listed.is_empty()
}

/// Runs all property checks on the given input.
pub fn check(bytes: &[u8]) {
    for check in [node_name, directory] {
        check(bytes);
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{AttemptId, Mode};
    use proptest::collection::{hash_set, vec};
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::layout::NodeName;

    fn attempt(id: u128) -> AttemptId {
        format!("{id:032x}").parse().expect("an attempt's text")
    }

    fn order_of(children: Children, created: &[(NodeName, i64)]) -> Vec<AttemptId> {
        let saturated = children.is_saturated();
        let created = created.iter().copied().collect();
        let listing = if saturated { children.by_creation(created) } else { children.by_sequence() };
        listing.contenders.iter().map(|contender| contender.attempt).collect()
    }

    proptest! {
        #[test]
        fn decoders_handle_arbitrary_input(bytes: Vec<u8>, text in "[-_0-9a-fgopsx\n]{0,120}") {
            check(&bytes);
            check(text.as_bytes());
        }

        #[test]
        fn node_names_round_trip(
            id: u128,
            limit in 1..=u32::MAX,
            marked: bool,
            sequence: i32,
            origin in option::of(0..=i64::MAX),
        ) {
            for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits { count: 1, limit, marked }] {
                let name = NodeName { attempt: attempt(id), mode, original_zxid: origin, sequence };
                prop_assert_eq!(Layout::Native.parse_entry(&Layout::Native.format_name(&name)), Some(name));
            }
        }

        /// Covers both foreign UUIDs and leasehold's attempt IDs.
        #[test]
        fn curator_and_kazoo_node_names_round_trip(id: u128, sequence: i32, again: i32, shared: bool) {
            for layout in LAYOUTS.into_iter().filter(|layout| *layout != Layout::Native) {
                let shared = shared && matches!(layout, Layout::Curator(Recipe::RwLock) | Layout::Kazoo(Recipe::RwLock));
                let mode = match layout {
                    Layout::Curator(Recipe::Semaphore(limit)) => Mode::Permits { count: 1, limit, marked: false },
                    _ if shared => Mode::Shared,
                    _ => Mode::Exclusive,
                };
                let created = layout.name_prefix(attempt(id), mode).unwrap();
                let first = format!("{created}{sequence:010}");
                let second = format!("{created}{again:010}");
                let Child::Entry(entry) = layout.parse_name(&first) else { panic!("{first} in {layout:?}") };
                prop_assert_eq!((entry.mode, entry.sequence), (mode, sequence));
                prop_assert_eq!(layout.format_name(&entry), first);
                let later = layout.parse_entry(&second).unwrap();
                if id >> 63 & 1 == 0 {
                    prop_assert_eq!((entry.attempt, later.attempt), (attempt(id), attempt(id)), "a native ID is unchanged");
                } else if id >> 62 & 1 == 0 {
                    prop_assert_eq!(entry.attempt == later.attempt, sequence == again);
                }
            }
        }

        /// Simulates creations near the counter's maximum, where the counter sticks and pipelined
        /// creations get negative numbers. The queue must be in creation order, for any listing
        /// order and any deletions.
        #[test]
        fn queue_order_is_creation_order(
            ids in hash_set(any::<u128>(), 1..24),
            before_end in 0_i64..32,
            pipelined in vec(0_i32..4, 24),
            kept in vec(any::<bool>(), 24),
            shuffle: u64,
        ) {
            let mut created = Vec::new();
            let counted = i64::from(i32::MAX) - before_end..;
            for ((counted, zxid), (id, in_pipeline)) in counted.zip(1_000..).zip(ids.into_iter().zip(pipelined)) {
                let sequence = match i32::try_from(counted) {
                    Ok(sequence) => sequence,
                    Err(_) if in_pipeline == 0 => i32::MAX,
                    Err(_) => i32::MIN + in_pipeline - 1,
                };
                created.push((NodeName { attempt: attempt(id), mode: Mode::Exclusive, original_zxid: None, sequence }, zxid));
            }
            let kept = created.iter().zip(kept).filter(|(_, kept)| *kept);
            let mut kept: Vec<_> = kept.map(|(child, _)| *child).collect();
            let expected: Vec<_> = kept.iter().map(|(name, _)| name.attempt).collect();
            kept.sort_by_key(|(name, _)| name.attempt.session_nonce().wrapping_mul(shuffle | 1));
            let names: Vec<_> = kept.iter().map(|(name, _)| Layout::Native.format_name(name)).collect();
            prop_assert_eq!(order_of(Children::new(Layout::Native, &names, 900), &kept), expected);
        }
    }
}
