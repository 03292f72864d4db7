//! The notification format: the new head of a queue and its successors.

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use leasehold_core::backend::AttemptId;

use crate::keys::key_pool::KeySlot;
use crate::keys::{Layout, StoredEntry};

/// Keeps the notification small.
const MAX_SUCCESSORS: usize = 16;

/// A reference to an entry, which may belong to any session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryRef {
    pub(crate) attempt: AttemptId,
    pub(crate) slot: KeySlot,
    pub(crate) order: u64,
}

/// A message announcing that an entry has reached the head of its queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeadNotification {
    pub(crate) head: EntryRef,
    /// The entries that follow, in order and without gaps. Some may have been deleted, and others
    /// appended, since the queue was listed.
    pub(crate) successors: Vec<EntryRef>,
}

impl EntryRef {
    /// Returns `None` in foreign layouts, which have no notifications.
    pub(crate) fn of(entry: &StoredEntry<'_>) -> Option<Self> {
        Some(Self { attempt: entry.attempt, slot: entry.slot?, order: entry.created })
    }
}

/// Returns the condition that the entry exists.
pub(crate) fn entry_exists(layout: &Layout, entry: EntryRef) -> Compare {
    created_at(layout.entry_key(entry.slot), entry.order)
}

/// Returns the condition that the key exists with the create revision `order`.
pub(crate) fn created_at(key: impl Into<Vec<u8>>, order: u64) -> Compare {
    // A revision outside etcd's range matches no entry.
    Compare::create_revision(key, CompareOp::Equal, i64::try_from(order).unwrap_or(-1))
}

/// Returns an operation that notifies the session of `head`, if its notification key exists.
pub(crate) fn notify_op(layout: &Layout, head: EntryRef, successors: &[EntryRef]) -> TxnOp {
    let key = layout.notification_key(head.attempt.session_nonce());
    let waits = Compare::create_revision(key.as_str(), CompareOp::Greater, 0);
    let put = TxnOp::put(key, encode(head, successors), Some(PutOptions::new().with_ignore_lease()));
    TxnOp::txn(Txn::new().when([waits]).and_then([put]))
}

/// Encodes one line per entry.
pub(crate) fn encode(head: EntryRef, successors: &[EntryRef]) -> Vec<u8> {
    let mut text = String::new();
    for entry in std::iter::once(&head).chain(successors.iter().take(MAX_SUCCESSORS)) {
        text.push_str(&format!("{} {} {}\n", entry.attempt, entry.slot, entry.order));
    }
    text.into_bytes()
}

/// Decodes the output of [`encode`].
pub(crate) fn decode(bytes: &[u8]) -> Option<HeadNotification> {
    let text = std::str::from_utf8(bytes).ok()?.strip_suffix('\n')?;
    let mut lines = text.split('\n');
    let head = decode_line(lines.next()?)?;
    let successors: Vec<EntryRef> = lines.map(decode_line).collect::<Option<_>>()?;

    let is_ascending =
        std::iter::once(&head).chain(&successors).is_sorted_by(|one, next| one.order < next.order);
    if successors.len() > MAX_SUCCESSORS || !is_ascending {
        return None;
    }

    Some(HeadNotification { head, successors })
}

fn decode_line(line: &str) -> Option<EntryRef> {
    let (attempt, rest) = line.split_once(' ')?;
    let (slot, number) = rest.split_once(' ')?;
    let order: u64 = number.parse().ok()?;

    // Accept only the canonical form.
    if order == 0 || order.to_string() != number {
        return None;
    }

    Some(EntryRef { attempt: attempt.parse().ok()?, slot: slot.parse().ok()?, order })
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::AttemptIds;

    use super::*;
    use crate::keys::entry_class::EntryClass;

    #[test]
    fn only_valid_notifications_are_decoded() {
        let ids = AttemptIds::new().unwrap();
        let slot = KeySlot { class: EntryClass::Exclusive, session: 7, number: 3 };
        let entries: Vec<EntryRef> =
            (1..40).map(|order| EntryRef { attempt: ids.next(), slot, order }).collect();

        for successors in [0, 1, MAX_SUCCESSORS] {
            let notification =
                HeadNotification { head: entries[0], successors: entries[1..=successors].to_vec() };
            assert_eq!(decode(&encode(notification.head, &notification.successors)), Some(notification));
        }

        let long = decode(&encode(entries[0], &entries[1..])).expect("extra successors are omitted");
        assert_eq!(long.successors, entries[1..=MAX_SUCCESSORS]);

        let attempt = entries[0].attempt;
        let falling = encode(entries[1], &entries[..1]);
        for bad in [
            &b""[..],
            b"\n",
            format!("{attempt} 7-3 5").as_bytes(),
            format!("{attempt} 7-3 0\n").as_bytes(),
            format!("{attempt} 7-3 05\n").as_bytes(),
            format!("{attempt} 7-3 +5\n").as_bytes(),
            format!("{attempt} 5\n").as_bytes(),
            format!("{attempt} 7-03 5\n").as_bytes(),
            format!("{attempt} 7-3 5\n\n").as_bytes(),
            b"x 7-3 5\n",
            b"\xff 7-3 5\n",
            &falling,
        ] {
            assert_eq!(decode(bad), None, "{}", String::from_utf8_lossy(bad));
        }
    }

    #[test]
    fn notification_keeps_its_stored_format() {
        const STORED: &[u8] = b"00000000000000ab0000000000000001 1f-2 50\n";
        let attempt = "00000000000000ab0000000000000001".parse().unwrap();
        let slot = KeySlot { class: EntryClass::Exclusive, session: 0x1f, number: 2 };
        let head = EntryRef { attempt, slot, order: 50 };

        assert_eq!(encode(head, &[]), STORED);
        assert_eq!(decode(STORED), Some(HeadNotification { head, successors: Vec::new() }));
    }
}
