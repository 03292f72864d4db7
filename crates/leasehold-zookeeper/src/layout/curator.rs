//! Curator's node names: `_c_<uuid>-lock-<sequence>`, or with `__READ__`, `__WRIT__`, `lease-` or
//! `latch-` instead of `lock-`.
//!
//! A semaphore (`InterProcessSemaphoreV2`) has two subdirectories: `locks` for a mutex, and
//! `leases` with one node per permit.
//!
//! Curator treats every child as a contender, sorting by the text after the recipe's marker, or by
//! the whole name if there is no marker. Any node that doesn't belong to the recipe is therefore
//! foreign.

use leasehold_core::backend::{AttemptId, ForeignQueueLayout, KeyKind, Mode};

use super::{NodeName, Recipe, sequence, uuid};

const PROTECTED_PREFIX: &str = "_c_";
/// The lengths of a UUID's groups.
const GROUPS: [usize; 5] = [8, 4, 4, 4, 12];
const UUID_CHARS: usize = 36;

/// Returns the text between the UUID and the sequence.
fn marker(recipe: Recipe, mode: Mode) -> &'static str {
    match (recipe, mode) {
        (Recipe::Mutex, _) => "-lock-",
        (Recipe::RwLock, Mode::Shared) => "-__READ__",
        (Recipe::RwLock, _) => "-__WRIT__",
        (Recipe::Semaphore(_), _) => "-lease-",
        (Recipe::Election, _) => "-latch-",
    }
}

/// Returns the queue's directory, relative to the lock's path.
pub(super) fn subdirectory(foreign: ForeignQueueLayout) -> &'static str {
    match (foreign.kind, foreign.is_gate_lock) {
        (KeyKind::Semaphore, true) => "/locks",
        (KeyKind::Semaphore, false) => "/leases",
        _ => "",
    }
}

pub(super) fn name_prefix(recipe: Recipe, attempt: AttemptId, mode: Mode) -> String {
    prefix_with_uuid(recipe, mode, &attempt.to_string())
}

pub(super) fn format_name(recipe: Recipe, name: &NodeName) -> String {
    let uuid = uuid::from_attempt(name.attempt, name.sequence);
    format!("{}{}", prefix_with_uuid(recipe, name.mode, &uuid), sequence::format(name.sequence))
}

fn prefix_with_uuid(recipe: Recipe, mode: Mode, uuid: &str) -> String {
    let mut rest = uuid;
    let groups = GROUPS.map(|length| {
        let (group, others) = rest.split_at(length.min(rest.len()));
        rest = others;
        group
    });

    format!("{PROTECTED_PREFIX}{}{}", groups.join("-"), marker(recipe, mode))
}

pub(super) fn parse_name(recipe: Recipe, child: &str) -> Option<NodeName> {
    let (uuid, rest) = child.strip_prefix(PROTECTED_PREFIX)?.split_at_checked(UUID_CHARS)?;
    let groups: Vec<&str> = uuid.split('-').collect();
    if !groups.iter().map(|group| group.len()).eq(GROUPS) {
        return None;
    }

    let mut modes = recipe.modes();
    let (mode, number) = modes.find_map(|mode| Some((mode, rest.strip_prefix(marker(recipe, mode))?)))?;
    let sequence = sequence::parse(number)?;
    let attempt = uuid::to_attempt(&groups.concat(), sequence)?;
    Some(NodeName { attempt, mode, original_zxid: None, sequence })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{Directory, Layout};
    use leasehold_core::backend::{AttemptIds, ClientLayout, KeyPath, Namespace};

    /// Names in the format of Curator 5.4.
    const LOCK: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-0000000007";
    const READ: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-__READ__0000000007";
    const WRITE: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-__WRIT__-2147483648";
    const LEASE: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lease-0000000003";
    const LATCH: &str = "_c_0f8fad5b-d9cb-469f-a165-70867728950e-latch--000000001";

    const PERMIT: Mode = Mode::Permits { count: 1, limit: 5, marked: false };

    #[test]
    fn curator_node_names_round_trip() {
        for (recipe, name, mode, sequence) in [
            (Recipe::Mutex, LOCK, Mode::Exclusive, 7),
            (Recipe::RwLock, READ, Mode::Shared, 7),
            (Recipe::RwLock, WRITE, Mode::Exclusive, i32::MIN),
            (Recipe::Semaphore(5), LEASE, PERMIT, 3),
            (Recipe::Election, LATCH, Mode::Exclusive, -1),
        ] {
            let entry = parse_name(recipe, name).unwrap();
            assert_eq!(
                (entry.mode, entry.sequence, format_name(recipe, &entry).as_str()),
                (mode, sequence, name)
            );
        }
    }

    #[test]
    fn our_entries_follow_the_curator_naming_scheme() {
        let attempt = AttemptIds::new().unwrap().next();
        for (recipe, mode) in [
            (Recipe::Mutex, Mode::Exclusive),
            (Recipe::RwLock, Mode::Shared),
            (Recipe::RwLock, Mode::Exclusive),
            (Recipe::Semaphore(5), PERMIT),
            (Recipe::Election, Mode::Exclusive),
        ] {
            let created = format!("{}0000000042", name_prefix(recipe, attempt, mode));
            let entry = NodeName { attempt, mode, original_zxid: None, sequence: 42 };
            assert_eq!((parse_name(recipe, &created), format_name(recipe, &entry)), (Some(entry), created));
        }
    }

    #[test]
    fn a_semaphore_uses_two_directories_and_single_permit_entries() {
        let semaphore = ForeignQueueLayout::new(ClientLayout::Curator, KeyKind::Semaphore).with_limit(5);
        let directory =
            |foreign| Directory::of(&KeyPath::verbatim(&Namespace::default(), foreign, "/a/b").unwrap());
        let permits = directory(semaphore);
        let gate_lock = directory(semaphore.for_gate_lock());
        assert_eq!((&*permits.path, permits.layout), ("/a/b/leases", Layout::Curator(Recipe::Semaphore(5))));
        assert_eq!((&*gate_lock.path, gate_lock.layout), ("/a/b/locks", Layout::Curator(Recipe::Mutex)));

        let attempt = AttemptIds::new().unwrap().next();
        let two = Mode::Permits { count: 2, limit: 5, marked: false };
        let others = Mode::Permits { count: 1, limit: 4, marked: false };
        for (mode, is_supported) in [(PERMIT, true), (two, false), (others, false), (Mode::Exclusive, false)]
        {
            assert_eq!(permits.layout.name_prefix(attempt, mode).is_ok(), is_supported, "{mode}");
        }
    }

    #[test]
    fn names_that_do_not_match_the_recipe_are_rejected() {
        let known = [
            (Recipe::Mutex, LOCK),
            (Recipe::RwLock, READ),
            (Recipe::Semaphore(5), LEASE),
            (Recipe::Election, LATCH),
        ];

        for (recipe, known) in known {
            let others = [
                "",
                "lock-0000000001",
                "_c_",
                "_c_0f8fad5b-d9cb-469f-a165-70867728950e",
                "_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-7",
                "_c_0F8FAD5B-D9CB-469F-A165-70867728950E-lock-0000000007",
                "_c_0f8fad5bd-9cb-469f-a165-70867728950e-lock-0000000007",
                "_c_0f8fad5bd9cb469fa16570867728950e-lock-0000000007",
                "_c_0f8fad5b-d9cb-469f-a165-7086772895é-lock-0000000007",
                "0f8fad5bd9cb469fa16570867728950e__lock__0000000007",
                "0f8fad5bd9cb469fa16570867728950e-x-0000000007",
                LOCK,
                READ,
                LEASE,
                LATCH,
            ];
            for other in others.into_iter().filter(|other| *other != known) {
                assert_eq!(parse_name(recipe, other), None, "{other}");
            }
        }
    }
}
