//! The layout of keys and values.
//!
//! In the native layout:
//!
//! - An entry is `<path>/<slot>`, a key that the session [reuses](key_pool). The slot
//!   starts with the entry's [class](entry_class).
//! - Its value is the attempt, the mode, a line feed and the caller's value.
//! - All other keys below the path are ignored.
//! - A tombstone is `<path>!<attempt>`.
//!
//! In the foreign [`EtcdV3`](leasehold_core::interop::ClientLayout::EtcdV3) layout, which etcd's Go
//! client uses:
//!
//! - An entry is `<path>/<lease>-<attempt>`, with the lease in hexadecimal.
//! - Its value is the caller's value.
//! - Every key below the path counts as an exclusive entry.
//! - A tombstone is `<namespace>/!withdrawn/<attempt>`.
//!
//! The Go client, `etcdctl` and the server's lock and election APIs create one key per session,
//! `<path>/<lease>`. Since they sort keys by create revision and ignore the names, leasehold can
//! use a separate key for each attempt, which makes two tasks in the same session exclude each
//! other. These keys are not reused, so each acquisition makes the lock more expensive until
//! compaction.

pub(crate) mod entry_class;
pub(crate) mod final_slash;
pub(crate) mod key_pool;

use std::fmt::{Display, Write};

use etcd_client::{Compare, CompareOp, KeyValue};
use leasehold_core::backend::{AttemptId, KeyKind, KeyPath, Mode, Namespace};

use self::key_pool::KeySlot;
use crate::connection::listing::Listing;

/// etcd's default request limit of 1.5 MiB, minus room for the rest of the request.
pub(crate) const MAX_VALUE_BYTES: usize = 1_500_000;

/// Enough room for an attempt and a mode, or for a slot.
const SUFFIX_CAPACITY: usize = 48;

/// Where a session's keys are stored.
#[derive(Debug, Clone, Default)]
pub(crate) struct Keyspace {
    /// Prepended verbatim to every key, even in a foreign layout.
    pub(crate) root: String,
    pub(crate) namespace: Namespace,
}

impl Keyspace {
    /// Returns the key of a path.
    pub(crate) fn key(&self, path: impl Display) -> String {
        format!("{}{path}", self.root)
    }

    /// Like [`Self::key`], but reuses the path's allocation.
    fn below_root(&self, mut path: String) -> String {
        path.insert_str(0, &self.root);
        path
    }

    /// Returns the key of a path that is relative to the namespace.
    pub(crate) fn namespaced_key(&self, path: impl Display) -> String {
        self.key(format_args!("{}/{path}", self.namespace.as_str()))
    }

    /// Returns the prefix of all keys of a kind.
    pub(crate) fn prefix(&self, kind: KeyKind) -> String {
        self.key(KeyPath::prefix(&self.namespace, kind))
    }
}

pub(crate) fn entry_prefix(queue: &KeyPath) -> String {
    [queue.as_str(), "/"].concat()
}

pub(crate) fn entry_key(prefix: &str, slot: KeySlot) -> String {
    with_suffix(prefix, slot)
}

/// Builds a key with one allocation, where `format!` would need several.
fn with_suffix(prefix: &str, suffix: impl Display) -> String {
    let mut key = String::with_capacity(prefix.len() + SUFFIX_CAPACITY);
    key.push_str(prefix);
    let _ = write!(key, "{suffix}");
    key
}

/// Returns the prefix of a queue's tombstones. No native [`KeyPath`] contains `!`, so a tombstone
/// cannot collide with a key of another queue.
pub(crate) fn tombstone_prefix(queue: &KeyPath) -> String {
    [queue.as_str(), "!"].concat()
}

/// Returns the key of a queue's flag, given the tombstone prefix.
pub(crate) fn notify_flag_key(tombstones: &str) -> String {
    [tombstones, "notify"].concat()
}

/// Returns a session's notification key, given the tombstone prefix.
pub(crate) fn notification_key(tombstones: &str, nonce: u64) -> String {
    format!("{tombstones}notify-{nonce:016x}")
}

/// Returns a session's key. The `!` prevents it from colliding with any [`KeyPath`].
pub(crate) fn session_key(keyspace: &Keyspace, lease: i64) -> String {
    keyspace.namespaced_key(format_args!("!sessions/{lease:x}"))
}

/// Returns the exclusive end of the key range under `prefix`, which ends with a slash.
pub(crate) fn prefix_end(prefix: &str) -> String {
    // `0` is the character after the slash.
    [prefix.trim_suffix('/'), "0"].concat()
}

/// Returns the slot if `key` is an entry key under `prefix`.
pub(crate) fn slot_of(prefix: &str, key: &[u8]) -> Option<KeySlot> {
    let name = key.strip_prefix(prefix.as_bytes())?;
    std::str::from_utf8(name).ok()?.parse().ok()
}

/// Returns the queue of this kind that contains `key`, if any.
pub(crate) fn queue_of(keyspace: &Keyspace, kind: KeyKind, key: &[u8]) -> Option<KeyPath> {
    let rest = key.strip_prefix(keyspace.prefix(kind).as_bytes())?;
    let (name, _) = std::str::from_utf8(rest).ok()?.split_once('/')?;
    KeyPath::from_listing(&keyspace.namespace, kind, name)
}

/// Encodes the stored value of an entry.
pub(crate) fn encode(attempt: AttemptId, mode: Mode, value: &[u8]) -> Vec<u8> {
    let mut first_line = String::with_capacity(SUFFIX_CAPACITY + value.len());
    let _ = writeln!(first_line, "{attempt} {mode}");

    let mut encoded = first_line.into_bytes();
    encoded.extend_from_slice(value);
    encoded
}

/// Decodes the output of [`encode`].
pub(crate) fn decode(encoded: &[u8]) -> Option<(AttemptId, Mode, &[u8])> {
    let line_end = encoded.iter().position(|byte| *byte == b'\n')?;
    let first_line = std::str::from_utf8(&encoded[..line_end]).ok()?;
    let value = &encoded[line_end + 1..];

    let (attempt, mode) = first_line.split_once(' ')?;
    Some((attempt.parse().ok()?, mode.parse().ok()?, value))
}

/// Returns conditions that check that the value of `key` was [encoded](encode) with `attempt`.
pub(crate) fn has_attempt(key: &[u8], attempt: AttemptId) -> [Compare; 2] {
    value_between(key, bounds(attempt.to_string(), b' '))
}

/// Returns conditions that check that the value of `key` was [encoded](encode) with `attempt` and
/// `mode`.
pub(crate) fn has_attempt_and_mode(key: &[u8], attempt: AttemptId, mode: Mode) -> [Compare; 2] {
    value_between(key, value_bounds(attempt, mode))
}

/// Returns the exclusive bounds of the values that were [encoded](encode) with these arguments.
pub(crate) fn value_bounds(attempt: AttemptId, mode: Mode) -> (String, String) {
    bounds(format!("{attempt} {mode}"), b'\n')
}

/// Returns the bounds of the values that start with `text`, followed by `separator` or a smaller
/// byte. etcd compares values bytewise.
fn bounds(text: String, separator: u8) -> (String, String) {
    let end = format!("{text}{}", char::from(separator + 1));
    (text, end)
}

/// Both comparisons fail if the key is missing.
fn value_between(key: &[u8], (lower, upper): (String, String)) -> [Compare; 2] {
    [Compare::value(key, CompareOp::Greater, lower), Compare::value(key, CompareOp::Less, upper)]
}

/// Converts a revision to the contract's type. A stored key always has a positive revision.
pub(crate) fn revision(revision: i64) -> Option<u64> {
    u64::try_from(revision).ok().filter(|revision| *revision > 0)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StoredEntry<'a> {
    pub(crate) attempt: AttemptId,
    /// `None` in foreign layouts.
    pub(crate) slot: Option<KeySlot>,
    pub(crate) mode: Mode,
    pub(crate) created: u64,
    pub(crate) modified: u64,
    pub(crate) value: &'a [u8],
}

/// The keys and values of one queue.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    /// The prefix of the entry keys.
    prefix: String,
    tombstone_prefix: String,
    is_foreign: bool,
}

impl Layout {
    pub(crate) fn of(keyspace: &Keyspace, queue: &KeyPath) -> Self {
        let is_foreign = queue.foreign_layout().is_some();
        // An attempt belongs to a single queue, so queues can share a tombstone prefix.
        let tombstones = if is_foreign {
            keyspace.namespaced_key("!withdrawn/")
        } else {
            keyspace.below_root(tombstone_prefix(queue))
        };
        Self { prefix: keyspace.below_root(entry_prefix(queue)), tombstone_prefix: tombstones, is_foreign }
    }

    pub(crate) fn is_foreign(&self) -> bool {
        self.is_foreign
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn entry_key(&self, slot: KeySlot) -> String {
        entry_key(&self.prefix, slot)
    }

    /// Returns an attempt's entry key in the foreign layout.
    pub(crate) fn foreign_entry_key(&self, lease: i64, attempt: AttemptId) -> String {
        format!("{}{lease:x}-{attempt}", self.prefix)
    }

    pub(crate) fn tombstone_key(&self, attempt: AttemptId) -> String {
        with_suffix(&self.tombstone_prefix, attempt)
    }

    /// See [`notify_flag_key`]. Unused in foreign layouts: other clients send no notifications.
    pub(crate) fn notify_flag_key(&self) -> String {
        notify_flag_key(&self.tombstone_prefix)
    }

    /// See [`notification_key`].
    pub(crate) fn notification_key(&self, nonce: u64) -> String {
        notification_key(&self.tombstone_prefix, nonce)
    }

    /// Encodes the stored value of an entry.
    pub(crate) fn encode(&self, attempt: AttemptId, mode: Mode, value: &[u8]) -> Vec<u8> {
        if self.is_foreign { value.to_vec() } else { encode(attempt, mode, value) }
    }

    /// Returns the attempt if `kv` is an entry. For a deleted key, pass the previous value.
    pub(crate) fn attempt_of(&self, kv: &KeyValue) -> Option<AttemptId> {
        if self.is_foreign {
            self.foreign_attempt(kv.key(), kv.create_revision())
        } else {
            Some(self.read(kv)?.attempt)
        }
    }

    fn foreign_attempt(&self, key: &[u8], created: i64) -> Option<AttemptId> {
        let below = key.strip_prefix(self.prefix.as_bytes())?;
        let own = || {
            let (lease, attempt) = std::str::from_utf8(below).ok()?.split_once('-')?;
            let number = i64::from_str_radix(lease, 16).ok()?;
            // Use only the name, because another client may overwrite the value.
            if format!("{number:x}") == lease { attempt.parse().ok() } else { None }
        };

        let created = revision(created)?;
        Some(own().unwrap_or_else(|| AttemptId::for_foreign_entry(key, created)))
    }

    /// Returns the entries of a listing, in queue order.
    pub(crate) fn entries<'a>(&self, listing: &'a Listing) -> Vec<StoredEntry<'a>> {
        let mut entries: Vec<_> = listing.kvs.iter().filter_map(|kv| self.read(kv)).collect();
        entries.sort_by_key(|entry| (entry.created, entry.attempt));
        entries
    }

    /// Returns `None` if the key is not an entry.
    pub(crate) fn read<'a>(&self, kv: &'a KeyValue) -> Option<StoredEntry<'a>> {
        let (slot, (attempt, mode, value)) = if self.is_foreign {
            let attempt = self.foreign_attempt(kv.key(), kv.create_revision())?;
            (None, (attempt, Mode::Exclusive, kv.value()))
        } else {
            let slot = slot_of(&self.prefix, kv.key())?;
            (Some(slot), decode(kv.value())?)
        };

        Some(StoredEntry {
            attempt,
            slot,
            mode,
            created: revision(kv.create_revision())?,
            modified: revision(kv.mod_revision())?,
            value,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use leasehold_core::backend::{AttemptIds, ClientLayout, ForeignQueueLayout, KeyKind};

    use super::*;
    use crate::keys::entry_class::EntryClass;

    const SLOT: KeySlot = KeySlot { class: EntryClass::Exclusive, session: 0x1f, number: 2 };

    fn path(name: &str) -> KeyPath {
        KeyPath::new(&Namespace::default(), KeyKind::Mutex, name).unwrap()
    }

    #[test]
    fn only_entry_keys_have_a_slot() {
        let queue = path("a");
        let prefix = entry_prefix(&queue);
        assert_eq!(slot_of(&prefix, entry_key(&prefix, SLOT).as_bytes()), Some(SLOT));

        for foreign in [
            format!("{}{SLOT}", tombstone_prefix(&queue)),
            entry_key(&entry_prefix(&path("ab")), SLOT),
            prefix.clone(),
            format!("{prefix}x"),
            format!("{prefix}{SLOT}/x"),
            queue.to_string(),
        ] {
            assert_eq!(slot_of(&prefix, foreign.as_bytes()), None, "{foreign}");
        }
        assert_eq!(slot_of(&prefix, b"\xff"), None);
    }

    #[test]
    fn a_queue_key_range_covers_only_its_own_entries() {
        let queue = path("a");
        let prefix = entry_prefix(&queue);
        let end = prefix_end(&prefix);
        let within = |key: &str| key >= prefix.as_str() && key < end.as_str();

        assert!(within(&entry_key(&prefix, SLOT)));
        assert!(!within(&tombstone_prefix(&queue)) && !within(queue.as_str()));
        assert!(
            !within(&entry_key(&entry_prefix(&path("a0")), SLOT))
                && !within(&entry_key(&entry_prefix(&path("a-")), SLOT))
        );
        assert_eq!(prefix_end("a//"), "a/0", "the path itself ends with a slash");
    }

    #[test]
    fn values_round_trip() {
        let attempt = AttemptIds::new().unwrap().next();
        let mode = Mode::Permits { count: 1, limit: 2, marked: true };
        for value in [&b""[..], b"\n", b"x\ny\xff"] {
            assert_eq!(decode(&encode(attempt, mode, value)), Some((attempt, mode, value)));
        }
        for bad in [&b""[..], b"x", b"x\n", b"\xff\n", b"\n", format!("{attempt} z\n").as_bytes()] {
            assert_eq!(decode(bad), None, "{bad:?}");
        }
    }

    fn foreign_layout(path: &str) -> Layout {
        let namespace = Namespace::default();
        let layout = ForeignQueueLayout::new(ClientLayout::EtcdV3, KeyKind::Mutex);
        Layout::of(&Keyspace::default(), &KeyPath::verbatim(&namespace, layout, path).unwrap())
    }

    #[test]
    fn foreign_layout_treats_each_key_under_the_path_as_a_distinct_entry() {
        let layout = foreign_layout("/app/lock");
        let attempt = AttemptIds::new().unwrap().next();
        let own = layout.foreign_entry_key(0x7f, attempt);
        assert_eq!(own, format!("/app/lock/7f-{attempt}"));

        let read = |key: &str, created| layout.foreign_attempt(key.as_bytes(), created);
        assert_eq!(read(&own, 5), Some(attempt));

        let odd = [format!("/app/lock/7F-{attempt}"), format!("/app/lock/07f-{attempt}"), format!("{own}/x")];
        let others = ["/app/lock/7f", "/app/lock/", "/app/lock/a/b", "/app/lock/7f-"].into_iter();
        let others: Vec<&str> = others.chain(odd.iter().map(String::as_str)).collect();
        let seen: HashSet<_> =
            others.iter().map(|key| read(key, 5).expect("every key is an entry")).collect();

        assert!(seen.len() == others.len() && !seen.contains(&attempt));
        assert_ne!(read("/app/lock/7f", 5), read("/app/lock/7f", 9), "another lock of one session");
        assert_eq!(read("/app/locks/7f", 5), None);
    }

    #[test]
    fn foreign_layout_writes_no_metadata_under_the_lock_path() {
        let attempt = AttemptIds::new().unwrap().next();
        let tombstone = foreign_layout("/app/lock").tombstone_key(attempt);
        assert_eq!(tombstone, format!("leasehold/!withdrawn/{attempt}"));
        assert_eq!(foreign_layout("/app/lock").encode(attempt, Mode::Exclusive, b""), b"");
        assert_eq!(foreign_layout("a//").prefix(), "a///");
    }

    #[test]
    fn keys_and_values_keep_their_stored_format() {
        const ATTEMPT: &str = "00000000000000ab0000000000000001";
        let attempt = ATTEMPT.parse().unwrap();
        let keyspace = Keyspace::default();
        let layout = Layout::of(&keyspace, &path("a"));

        assert_eq!(layout.entry_key(SLOT), "leasehold/locks/a/1f-2");
        assert_eq!(layout.encode(attempt, Mode::Shared, b"value"), format!("{ATTEMPT} s\nvalue").as_bytes());
        assert_eq!(layout.tombstone_key(attempt), format!("leasehold/locks/a!{ATTEMPT}"));
        assert_eq!(layout.notify_flag_key(), "leasehold/locks/a!notify");
        assert_eq!(layout.notification_key(0xab), "leasehold/locks/a!notify-00000000000000ab");
        assert_eq!(session_key(&keyspace, 0x1f), "leasehold/!sessions/1f");
    }
}
