//! Kazoo's names: `<uuid>__lock__<sequence>`, and `<uuid>__rlock__<sequence>` for readers.
//!
//! Kazoo treats a node as a contender if its name ends in the marker and ten digits, whatever the
//! prefix, and its plain lock ignores readers. This makes the following nodes foreign:
//!
//! - nodes that kazoo counts, but would not create;
//! - readers, except in a read/write lock;
//! - all other sequential nodes, which are another client's contenders.

use leasehold_core::backend::{AttemptId, Mode};

use super::{Child, NodeName, Recipe, sequence, uuid};

const UUID_CHARS: usize = 32;
const DIGITS: usize = 10;

fn marker(mode: Mode) -> &'static str {
    match mode {
        Mode::Shared => "__rlock__",
        Mode::Exclusive | Mode::Permits { .. } => "__lock__",
    }
}

pub(super) fn name_prefix(attempt: AttemptId, mode: Mode) -> String {
    format!("{attempt}{}", marker(mode))
}

pub(super) fn format_name(name: &NodeName) -> String {
    let uuid = uuid::from_attempt(name.attempt, name.sequence);
    format!("{uuid}{}{}", marker(name.mode), sequence::format(name.sequence))
}

pub(super) fn parse_name(recipe: Recipe, child: &str) -> Child {
    match parse_entry(child) {
        Some(name) if name.mode == Mode::Exclusive || recipe == Recipe::RwLock => Child::Entry(name),
        None if !is_sequential(child) => Child::Ignored,
        _ => Child::Foreign,
    }
}

fn parse_entry(child: &str) -> Option<NodeName> {
    let (uuid, rest) = child.split_at_checked(UUID_CHARS)?;
    let modes = [Mode::Exclusive, Mode::Shared];
    let (mode, number) = modes.into_iter().find_map(|mode| Some((mode, rest.strip_prefix(marker(mode))?)))?;

    let sequence = sequence::parse(number)?;
    Some(NodeName { attempt: uuid::to_attempt(uuid, sequence)?, mode, original_zxid: None, sequence })
}

/// Returns `true` if the name ends in a sequence: ten digits, or a minus sign and nine digits.
fn is_sequential(child: &str) -> bool {
    let digits = child.bytes().rev().take_while(u8::is_ascii_digit).count();
    let is_negative = child.as_bytes()[..child.len() - digits].ends_with(b"-");
    digits >= DIGITS || (is_negative && digits == DIGITS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::backend::AttemptIds;

    const UUID: &str = "0f8fad5bd9cb469fa16570867728950e";

    #[test]
    fn kazoo_node_names_round_trip() {
        // Kazoo itself does not recognise the last two.
        for number in ["0000000007", "2147483647", "-2147483648", "-1000000000", "-999999999", "-000000001"] {
            for (word, mode) in [("__lock__", Mode::Exclusive), ("__rlock__", Mode::Shared)] {
                let name = format!("{UUID}{word}{number}");
                let Child::Entry(entry) = parse_name(Recipe::RwLock, &name) else { panic!("{name}") };
                assert_eq!((entry.mode, entry.sequence), (mode, number.parse().unwrap()));
                assert_eq!(format_name(&entry), name);
            }
        }
    }

    #[test]
    fn our_entries_follow_the_kazoo_naming_scheme() {
        let attempt = AttemptIds::new().unwrap().next();
        for mode in [Mode::Exclusive, Mode::Shared] {
            let created = format!("{}0000000042", name_prefix(attempt, mode));
            let entry = NodeName { attempt, mode, original_zxid: None, sequence: 42 };
            assert_eq!(
                (parse_name(Recipe::RwLock, &created), format_name(&entry)),
                (Child::Entry(entry), created)
            );
        }
    }

    #[test]
    fn unknown_nodes_are_foreign_only_if_sequential() {
        for foreign_node in [
            format!("{UUID}__rlock__0000000007"),
            format!("{UUID}__lock__00000000007"),
            format!("{}__lock__0000000007", UUID.to_uppercase()),
            "somebody__lock__0000000007".into(),
            "__lock__-000000007".into(),
            "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000007".into(),
            format!("{UUID}-x-0000000007"),
            format!("{UUID}-x--000000007"),
        ] {
            for recipe in [Recipe::Mutex, Recipe::Election] {
                assert_eq!(parse_name(recipe, &foreign_node), Child::Foreign, "{foreign_node}");
            }
        }

        for ignored in ["", "settings", "x-1", "lock-123456789é", UUID, "123456789"] {
            assert_eq!(parse_name(Recipe::Mutex, ignored), Child::Ignored, "{ignored}");
        }
    }
}
