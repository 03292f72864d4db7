//! Property checks for the decoders.
//!
//! Each check takes arbitrary bytes and returns `true` if the decoder accepts them. A check panics
//! if the decoder accepts invalid input.

use leasehold_core::backend::{KeyKind, KeyPath, Namespace};

use crate::keys;
use crate::queue::head_notify::notification;

fn queue() -> KeyPath {
    KeyPath::new(&Namespace::default(), KeyKind::Mutex, "a").expect("a name")
}

/// Checks the bytes as a full key, and as a suffix of a queue's path.
fn entry_key(bytes: &[u8]) -> bool {
    let queue = queue();
    let prefix = keys::entry_prefix(&queue);
    let below = [prefix.as_bytes(), bytes].concat();

    [&below[..], bytes].into_iter().any(|key| {
        let Some(slot) = keys::slot_of(&prefix, key) else { return false };
        assert_eq!(keys::entry_key(&prefix, slot).as_bytes(), key);
        true
    })
}

fn entry_value(bytes: &[u8]) -> bool {
    let Some((attempt, mode, value)) = keys::decode(bytes) else { return false };
    assert_eq!(keys::encode(attempt, mode, value), bytes);
    true
}

/// Checks a key from the listing of all queues of a kind.
fn listed_key(bytes: &[u8]) -> bool {
    let namespace = Namespace::default();
    let kind = KeyKind::Mutex;
    let Some(path) = keys::queue_of(&keys::Keyspace::default(), kind, bytes) else { return false };

    let prefix = keys::entry_prefix(&path);
    assert!(bytes.starts_with(prefix.as_bytes()), "{path}");
    assert!(prefix.starts_with(&KeyPath::prefix(&namespace, kind)));
    true
}

fn head_notification(bytes: &[u8]) -> bool {
    let Some(notification) = notification::decode(bytes) else { return false };
    assert_eq!(notification::encode(notification.head, &notification.successors), bytes);
    true
}

/// Runs every check on the given input.
pub fn check(bytes: &[u8]) {
    for check in [entry_key, entry_value, listed_key, head_notification] {
        check(bytes);
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::{AttemptId, Mode};
    use proptest::prelude::*;

    use super::*;
    use crate::keys::entry_class::EntryClass;
    use crate::keys::key_pool::KeySlot;

    fn modes() -> impl Strategy<Value = Mode> {
        let permits = (1..=u32::MAX, any::<bool>()).prop_flat_map(|(limit, marked)| {
            (1..=limit).prop_map(move |count| Mode::Permits { count, limit, marked })
        });
        prop_oneof![Just(Mode::Exclusive), Just(Mode::Shared), permits]
    }

    fn attempts() -> impl Strategy<Value = AttemptId> {
        any::<u128>().prop_map(|id| format!("{id:032x}").parse().expect("an attempt's text"))
    }

    fn slots() -> impl Strategy<Value = KeySlot> {
        any::<(u64, u64)>().prop_map(|(session, number)| KeySlot {
            class: EntryClass::Exclusive,
            session,
            number,
        })
    }

    proptest! {
        #[test]
        fn decoders_handle_arbitrary_input(bytes: Vec<u8>, text in "[-/!0-9a-z%]{0,80}") {
            check(&bytes);
            check(text.as_bytes());
        }

        #[test]
        fn entry_keys_and_values_round_trip(
            attempt in attempts(), slot in slots(), mode in modes(), value: Vec<u8>, other in "[a-z]{1,9}",
        ) {
            let queue = queue();
            let prefix = keys::entry_prefix(&queue);
            let key = keys::entry_key(&prefix, slot);
            prop_assert_eq!(keys::slot_of(&prefix, key.as_bytes()), Some(slot));
            prop_assert!(key.as_str() >= prefix.as_str() && key < keys::prefix_end(&prefix));

            let encoded = keys::encode(attempt, mode, &value);
            prop_assert_eq!(keys::decode(&encoded), Some((attempt, mode, &value[..])));
            prop_assert!(entry_key(key.as_bytes()) && listed_key(key.as_bytes()));

            // A key of another queue, and a tombstone.
            let namespace = Namespace::default();
            let other = KeyPath::new(&namespace, KeyKind::Mutex, &format!("a{other}")).unwrap();
            for foreign in [keys::entry_key(&keys::entry_prefix(&other), slot), format!("{}{slot}", keys::tombstone_prefix(&queue))] {
                prop_assert_eq!(keys::slot_of(&prefix, foreign.as_bytes()), None);
            }
            prop_assert_eq!(keys::queue_of(&keys::Keyspace::default(), KeyKind::Mutex, key.as_bytes()), Some(queue));
        }

        #[test]
        fn only_positive_revisions_are_accepted(revision: i64) {
            let read = keys::revision(revision);
            prop_assert_eq!(read.is_some(), revision > 0);
            prop_assert!(read.is_none_or(|read| read == revision.unsigned_abs()));
        }
    }
}
