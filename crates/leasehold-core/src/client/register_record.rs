//! What a register holds: a value, and the ids of the writes that made it.
//!
//! # Implementation
//!
//! A write whose reply was lost has been applied, has not, or is still on its way. The service's version tells that somebody wrote, not
//! who did. So a value has a header with the newest writes, newest first: of each the version that it was made on, and a random number
//! that is its own.
//!
//! *Why this decides.* A write made on condition of version `b` is applied only while the register has that version, and versions never
//! return while a register exists (contract, session 5); nothing here deletes one. So at most one write is ever made on `b`, and all others on that condition are void for ever, also
//! one that is still on its way. Whoever finds the write id with base `b` therefore knows the status of its own write for good: it is that one,
//! or it is not and never will be. While the version still is `b`, nothing is decided, and the same write, with the same write id, may
//! be sent again: whichever of the two arrives first makes the other void. This much needs no fresh view: the write ids that are
//! found are history, however old the view.
//!
//! *What it cannot decide.* The header keeps [`MAX_WRITE_IDS`] writes. After more of them, or after a write that did not know the header before (an
//! unconditional one, or one on a bare version), the write id with base `b` may be gone; then the status is unknown. An unconditional write is
//! known to have been applied by its write id, and never known not to have been.
//!
//! The header is one line of ASCII, for people who look at the register with a tool of the service:
//! `leasehold/1 <base>:<write id> <base>:<write id> …`, with `-` for the base of an unconditional write. The value follows after the line's end.

use std::fmt;

use bytes::Bytes;

use crate::contract::backend::VersionedValue;

/// How many writes the header keeps.
pub(crate) const MAX_WRITE_IDS: usize = 16;

const FORMAT: &str = "leasehold/1";

/// One write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteId {
    /// The version that the register had before, 0 if it was absent; none if the write did not ask.
    pub(crate) base_version: Option<u64>,
    /// Its own number.
    pub(crate) nonce: u64,
}

/// What is known of a write whose reply was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteStatus {
    /// It made this version.
    Applied {
        /// The version.
        version: u64,
    },
    /// It was not applied and never will be.
    NotApplied,
    /// It has not been applied as far as this view goes, and may still be.
    Pending,
    /// That is forgotten.
    Unknown,
}

/// A register as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RegisterRecord {
    /// Its version; 0 if it is absent.
    pub(crate) version: u64,
    /// Its value; none if it is absent.
    pub(crate) value: Option<Bytes>,
    /// Newest first.
    write_ids: Vec<WriteId>,
}

impl RegisterRecord {
    /// Reads a register; `None` if its value is not of our making.
    pub(crate) fn decode(register: Option<&VersionedValue>) -> Option<Self> {
        let Some(VersionedValue { value, version }) = register else {
            return Some(Self { version: 0, value: None, write_ids: Vec::new() });
        };
        let line = value.iter().position(|byte| *byte == b'\n')?;
        let mut words = std::str::from_utf8(&value[..line]).ok()?.split(' ');
        if words.next()? != FORMAT {
            return None;
        }
        let write_ids = words.map(WriteId::parse).collect::<Option<_>>()?;
        Some(Self { version: *version, value: Some(value.slice(line + 1..)), write_ids })
    }

    /// The value and its version, if there is one.
    pub(crate) fn versioned(&self) -> Option<VersionedValue> {
        self.value.clone().map(|value| VersionedValue { value, version: self.version })
    }

    /// What became of a write with this id.
    pub(crate) fn write_status(&self, wanted: WriteId) -> WriteStatus {
        let mut version = self.version;
        for write_id in &self.write_ids {
            if write_id.nonce == wanted.nonce {
                return WriteStatus::Applied { version };
            }
            match write_id.base_version {
                Some(base) if wanted.base_version == Some(base) => return WriteStatus::NotApplied,
                Some(base) => version = base,
                // Whatever was before it is not known.
                None => break,
            }
        }
        match wanted.base_version {
            Some(base) if self.version > base => WriteStatus::Unknown,
            _ => WriteStatus::Pending,
        }
    }

    /// The register's content after a write with this id on top of this one.
    pub(crate) fn encode_next(&self, write_id: WriteId, value: &[u8]) -> Bytes {
        encode(std::iter::once(&write_id).chain(&self.write_ids), value)
    }
}

/// The register's content after a write that does not know what was there.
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
        // Only what ours are written as: `+0:1` would be read too.
        (write_id.to_string() == word).then_some(write_id)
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

/// There is one way to write a register, and a write on top of what was read is found again.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_record(bytes: &[u8]) -> bool {
    let read = |value, version| RegisterRecord::decode(Some(&VersionedValue { value, version }));
    let Some(mut record) = read(Bytes::copy_from_slice(bytes), 1) else { return false };
    let value = record.value.clone().expect("it is there");
    assert!(bytes.ends_with(&value));
    if record.write_ids.len() <= MAX_WRITE_IDS {
        assert_eq!(encode(record.write_ids.iter(), &value), bytes, "there is one way to write it");
    }
    // A version and a number that no write id in it has, since whoever wrote it may have written anything.
    let is_new = |new: &u64| {
        record.write_ids.iter().all(|write_id| write_id.nonce != *new && write_id.base_version != Some(*new))
    };
    let new = (1..u64::MAX).find(is_new).expect("there are fewer marks than numbers");
    let write_id = WriteId { base_version: Some(new), nonce: new };
    record.version = new;
    assert_eq!(record.write_status(write_id), WriteStatus::Pending);
    let next = read(record.encode_next(write_id, b"next"), new + 1).expect("it is ours");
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
        RegisterRecord::decode(Some(&VersionedValue { value: content, version })).expect("of our making")
    }

    fn absent() -> RegisterRecord {
        RegisterRecord::decode(None).expect("nothing is there")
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
    fn write_id_with_the_same_base_version_decides_the_status() {
        let (mine, theirs) = (make_write_id(3, 1), make_write_id(3, 2));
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
        // An unconditional write forgets at once, and is itself never known not to be on its way.
        let blind = make_write_id(None, 3);
        let record = stored(encode_first(blind, b"x"), 90);
        assert_eq!(record.write_status(make_write_id(80, 4)), WriteStatus::Unknown);
        assert_eq!(record.write_status(make_write_id(None, 4)), WriteStatus::Pending);
        let record = stored(record.encode_next(make_write_id(90, 5), b"x"), 91);
        assert_eq!(record.write_status(blind), WriteStatus::Applied { version: 90 });
    }

    /// A view that is older than the version that the write was made on tells nothing.
    #[test]
    fn stale_record_leaves_the_write_pending() {
        let old = stored(absent().encode_next(make_write_id(0, 9), b"a"), 3);
        assert_eq!(old.write_status(make_write_id(4, 1)), WriteStatus::Pending);
        assert_eq!(absent().write_status(make_write_id(4, 1)), WriteStatus::Pending);
        assert_eq!(absent().write_status(make_write_id(0, 1)), WriteStatus::Pending);
    }
}
