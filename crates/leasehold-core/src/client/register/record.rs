//! The content of a register: a value, and the ids of its recent writes.
//!
//! When a reply is lost, the version shows that the register changed, but not which write changed
//! it. That is why a header lists the recent writes, newest first, each with its base version and a
//! random nonce.
//!
//! The header is a line of ASCII, readable with the service's own tools:
//! `leasehold/1 <base>:<nonce> <base>:<nonce> …`. The base of an unconditional write is `-`. The
//! value follows the line.
//!
//! A *placeholder* is a register that contains the line `leasehold/1 reserved` and no value. To
//! applications, it looks as if the register doesn't exist. See
//! [`crate::client::register::create`].
//!
//! # Implementation
//!
//! 1. A write with base `b` is applied only while the register has version `b`.
//! 2. A version above 0 never repeats, even after a deletion (`Session` contract, clause 5).
//!    Version 0 does recur with every deletion, so values are never written with base 0.
//! 3. It follows that at most one write or deletion with base `b` is ever applied, including
//!    requests that are still in flight.
//! 4. An id with base `b` in the header therefore settles the outcome. If the nonce matches, the
//!    write was applied. Otherwise it never will be, and neither will a deletion of version `b`.
//!    This also holds for a stale read, because history does not change.
//! 5. While the version is still `b`, the write is pending. By step 3, resending it with the same
//!    id is safe.
//! 6. The status is unknown if the id with base `b` is no longer in the header. The header keeps
//!    [`MAX_WRITE_IDS`] ids. A deletion discards all ids, and so does a write made without reading
//!    the header. This applies to unconditional writes, and to writes for which the caller gives
//!    only a version number.
//! 7. The header can prove that an unconditional write was applied, but never the opposite.

use std::fmt;

use bytes::Bytes;

use crate::contract::session::VersionedValue;

/// The maximum number of write ids in the header.
pub(crate) const MAX_WRITE_IDS: usize = 16;

const FORMAT: &str = "leasehold/1";

/// The largest size of a header with a single write id, whose base can have 20 digits.
pub(crate) const MAX_FIRST_HEADER_BYTES: usize = FORMAT.len() + " :\n".len() + 20 + 16;

/// The content of a placeholder.
pub(crate) const PLACEHOLDER: &[u8] = b"leasehold/1 reserved\n";

/// Returns `stored`, or `None` for a placeholder.
pub(crate) fn without_placeholder(stored: Option<&VersionedValue>) -> Option<&VersionedValue> {
    stored.filter(|stored| stored.value != PLACEHOLDER)
}

/// The id of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteId {
    /// The version before the write. `None` if unconditional.
    pub(crate) base_version: Option<u64>,
    /// A random number that identifies the write.
    pub(crate) nonce: u64,
}

/// The status of a write after a lost reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteStatus {
    /// The write was applied.
    Applied {
        /// The version created by the write.
        version: u64,
    },
    /// The write was not applied and never will be.
    NotApplied,
    /// The write is not in this record, but may still be applied.
    Pending,
    /// The header no longer covers the write's base version.
    Unknown,
}

/// A decoded register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RegisterRecord {
    /// The version in the service, even for a placeholder, or 0 if the register is absent.
    pub(crate) version: u64,
    /// The value, or `None` if the register is absent or a placeholder.
    pub(crate) value: Option<Bytes>,
    /// Newest first.
    write_ids: Vec<WriteId>,
}

impl RegisterRecord {
    /// Decodes a register. Returns `None` if it is not in leasehold's format.
    pub(crate) fn decode(register: Option<&VersionedValue>) -> Option<Self> {
        let Some(VersionedValue { value, version }) = without_placeholder(register) else {
            let version = register.map_or(0, |placeholder| placeholder.version);
            return Some(Self { version, value: None, write_ids: Vec::new() });
        };

        let header_end = value.iter().position(|byte| *byte == b'\n')?;
        let header = std::str::from_utf8(&value[..header_end]).ok()?;
        let mut words = header.split(' ');
        if words.next()? != FORMAT {
            return None;
        }

        let write_ids = words.map(WriteId::parse).collect::<Option<_>>()?;
        Some(Self { version: *version, value: Some(value.slice(header_end + 1..)), write_ids })
    }

    /// Returns the value and its version, if the register has a value.
    pub(crate) fn versioned(&self) -> Option<VersionedValue> {
        self.value.clone().map(|value| VersionedValue { value, version: self.version })
    }

    pub(crate) fn write_status(&self, wanted: WriteId) -> WriteStatus {
        let mut version = self.version;
        for write_id in &self.write_ids {
            if write_id.nonce == wanted.nonce {
                return WriteStatus::Applied { version };
            }
            match write_id.base_version {
                Some(base) if wanted.base_version == Some(base) => return WriteStatus::NotApplied,
                Some(base) => version = base,
                // The history before an unconditional write is unknown.
                None => break,
            }
        }

        match wanted.base_version {
            Some(base) if self.version > base || self.version == 0 => WriteStatus::Unknown,
            _ => WriteStatus::Pending,
        }
    }

    /// Counts the writes in the header that replaced `version` or a later version.
    pub(crate) fn writes_since(&self, version: u64) -> usize {
        self.write_ids.iter().filter(|write_id| write_id.base_version >= Some(version)).count()
    }

    /// Returns `true` if the header shows that a write replaced `version`.
    pub(crate) fn is_successor_of(&self, version: u64) -> bool {
        self.write_ids.iter().any(|write_id| write_id.base_version == Some(version))
    }

    /// Encodes a write on top of this record, keeping the earlier write ids.
    pub(crate) fn encode_next(&self, write_id: WriteId, value: &[u8]) -> Bytes {
        encode(std::iter::once(&write_id).chain(&self.write_ids), value)
    }
}

/// Encodes a write without earlier write ids.
pub(crate) fn encode_first(write_id: WriteId, value: &[u8]) -> Bytes {
    encode(std::iter::once(&write_id), value)
}

fn encode<'a>(write_ids: impl Iterator<Item = &'a WriteId>, value: &[u8]) -> Bytes {
    let mut text = String::from(FORMAT);
    for write_id in write_ids.take(MAX_WRITE_IDS) {
        text.push(' ');
        text.push_str(&write_id.to_string());
    }
    text.push('\n');

    [text.as_bytes(), value].concat().into()
}

impl WriteId {
    fn parse(word: &str) -> Option<Self> {
        let (base, nonce) = word.split_once(':')?;
        let base = match base {
            "-" => None,
            base => Some(base.parse().ok()?),
        };
        let write_id = Self { base_version: base, nonce: u64::from_str_radix(nonce, 16).ok()? };

        // Accept only the canonical form; otherwise `+0:1` would parse too.
        if write_id.to_string() != word {
            return None;
        }
        Some(write_id)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.base_version {
            Some(base) => write!(f, "{base}:{:016x}", self.nonce),
            None => write!(f, "-:{:016x}", self.nonce),
        }
    }
}

/// Checks that the encoding is canonical, and that a following write is found in the header.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_record(bytes: &[u8]) -> bool {
    let read = |value, version| RegisterRecord::decode(Some(&VersionedValue { value, version }));
    let Some(mut record) = read(Bytes::copy_from_slice(bytes), 1) else { return false };
    let Some(value) = record.value.clone() else {
        assert_eq!(bytes, PLACEHOLDER);
        return true;
    };

    assert!(bytes.ends_with(&value));
    if record.write_ids.len() <= MAX_WRITE_IDS {
        assert_eq!(encode(record.write_ids.iter(), &value), bytes, "the encoding is canonical");
    }

    // The input is arbitrary, so search for an unused version and nonce.
    let is_new = |new: &u64| {
        record.write_ids.iter().all(|write_id| write_id.nonce != *new && write_id.base_version != Some(*new))
    };
    let new = (1..u64::MAX).find(is_new).expect("there are fewer write ids than numbers");
    let write_id = WriteId { base_version: Some(new), nonce: new };
    record.version = new;
    assert_eq!(record.write_status(write_id), WriteStatus::Pending);

    let next = read(record.encode_next(write_id, b"next"), new + 1).expect("an encoded record decodes");
    assert_eq!(
        (next.write_status(write_id), next.value),
        (WriteStatus::Applied { version: new + 1 }, Some("next".into()))
    );
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn make_write_id(base: impl Into<Option<u64>>, nonce: u64) -> WriteId {
        WriteId { base_version: base.into(), nonce }
    }

    fn stored(content: Bytes, version: u64) -> RegisterRecord {
        RegisterRecord::decode(Some(&VersionedValue { value: content, version })).expect("a valid record")
    }

    fn absent() -> RegisterRecord {
        RegisterRecord::decode(None).expect("an absent register decodes")
    }

    #[test]
    fn record_round_trips_and_foreign_values_are_rejected() {
        for value in [&b""[..], b"value", b"\n\n", b"\xff\0", b"leasehold/1\n"] {
            let first = stored(absent().encode_next(make_write_id(0, 1), value), 7);
            let second = stored(first.encode_next(make_write_id(7, u64::MAX), value), 9);
            let blind = stored(encode_first(make_write_id(None, 5), value), 12);
            for (record, version) in [(first, 7), (second, 9), (blind, 12)] {
                let expected = VersionedValue { value: Bytes::copy_from_slice(value), version };
                assert_eq!(record.versioned(), Some(expected));
            }
        }
        assert_eq!(absent().versioned(), None);

        for foreign in [
            &b""[..],
            b"7",
            b"leasehold/1",
            b"leasehold/2 0:1\nx",
            b"\xff\n",
            b"leasehold/1 0\n",
            b"leasehold/1 x:1\n",
            b"leasehold/1 +0:0000000000000001\n",
            b"leasehold/1 0:1\n",
            b"leasehold/1 0:000000000000000A\n",
        ] {
            let foreign = VersionedValue { value: Bytes::copy_from_slice(foreign), version: 1 };
            assert_eq!(RegisterRecord::decode(Some(&foreign)), None, "{foreign:?}");
        }
    }

    #[test]
    fn stored_write_ids_show_whether_a_write_was_applied() {
        let mine = make_write_id(3, 1);
        let theirs = make_write_id(3, 2);
        let before = stored(absent().encode_next(make_write_id(0, 9), b"a"), 3);
        assert_eq!(before.write_status(mine), WriteStatus::Pending);

        let after_mine = stored(before.encode_next(mine, b"b"), 5);
        assert_eq!(after_mine.write_status(mine), WriteStatus::Applied { version: 5 });
        assert_eq!(after_mine.write_status(theirs), WriteStatus::NotApplied);

        let later = stored(after_mine.encode_next(make_write_id(5, 4), b"c"), 8);
        assert_eq!(later.write_status(mine), WriteStatus::Applied { version: 5 });
        assert_eq!(later.write_status(theirs), WriteStatus::NotApplied);
        assert_eq!(before.write_status(make_write_id(0, 9)), WriteStatus::Applied { version: 3 });
        assert_eq!(before.write_status(make_write_id(0, 8)), WriteStatus::NotApplied);
    }

    #[test]
    fn write_evicted_from_the_header_has_unknown_status() {
        let mine = make_write_id(1, 1);
        let mut record = stored(absent().encode_next(make_write_id(0, 7), b"a"), 1);
        let mut nonce = 100;
        let mut write = |record: &RegisterRecord, write_id: Option<WriteId>| {
            nonce += 1;
            let write_id = write_id.unwrap_or(WriteId { base_version: Some(record.version), nonce });
            stored(record.encode_next(write_id, b"x"), record.version + 1)
        };

        record = write(&record, Some(mine));
        for _ in 0..MAX_WRITE_IDS - 1 {
            record = write(&record, None);
            assert_eq!(record.write_status(mine), WriteStatus::Applied { version: 2 });
        }

        record = write(&record, None);
        assert_eq!(record.write_status(mine), WriteStatus::Unknown);

        // An unconditional write discards the history, and is never reported as `NotApplied`.
        let blind = make_write_id(None, 3);
        let record = stored(encode_first(blind, b"x"), 90);
        assert_eq!(record.write_status(make_write_id(80, 4)), WriteStatus::Unknown);
        assert_eq!(record.write_status(make_write_id(None, 4)), WriteStatus::Pending);

        let record = stored(record.encode_next(make_write_id(90, 5), b"x"), 91);
        assert_eq!(record.write_status(blind), WriteStatus::Applied { version: 90 });
    }

    /// A record older than the write's base version says nothing about the write.
    #[test]
    fn stale_record_leaves_the_write_pending() {
        let old = stored(absent().encode_next(make_write_id(0, 9), b"a"), 3);
        assert_eq!(old.write_status(make_write_id(4, 1)), WriteStatus::Pending);
    }

    #[test]
    fn write_status_is_unknown_after_the_register_is_deleted() {
        let mine = make_write_id(4, 1);
        let placeholder = |version| stored(PLACEHOLDER.into(), version);
        assert_eq!(
            (placeholder(4).versioned(), placeholder(4).write_status(mine)),
            (None, WriteStatus::Pending)
        );

        let recreated = stored(placeholder(7).encode_next(make_write_id(7, 2), b"a"), 8);
        for record in [absent(), placeholder(7), recreated] {
            assert_eq!((record.write_status(mine), record.is_successor_of(4)), (WriteStatus::Unknown, false));
        }
    }

    #[test]
    fn header_keeps_its_stored_format() {
        const STORED: &str = "leasehold/1 17:00000000000000ff -:000000000000000a\nnew";
        let first = stored(encode_first(make_write_id(None, 10), b"old"), 17);

        assert_eq!(first.encode_next(make_write_id(17, 255), b"new"), STORED);
        assert_eq!(stored(STORED.into(), 18).write_ids, [make_write_id(17, 255), make_write_id(None, 10)]);
        assert_eq!(PLACEHOLDER, b"leasehold/1 reserved\n");
    }
}
