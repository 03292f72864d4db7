//! A Lease as the server returns it, and the record inside.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold_core::Bytes;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, Contender, Contenders, Entry, Mode,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Result;

/// The highest revision that fits into a fencing token.
const MAX_REVISION: u64 = (1 << 63) - 1;

/// The fields of a Lease, or of a list, that the backend reads.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Object {
    /// Empty for list items.
    pub(crate) kind: String,
    pub(crate) metadata: Metadata,
    pub(crate) spec: Spec,
    pub(crate) items: Option<Vec<Object>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) uid: String,
    resource_version: String,
    pub(crate) deletion_timestamp: Option<String>,
    pub(crate) labels: HashMap<String, String>,
    pub(crate) annotations: HashMap<String, String>,
    managed_fields: Vec<ManagedFields>,
    #[serde(rename = "continue")]
    pub(crate) next_page: String,
}

#[derive(Debug, Deserialize)]
struct ManagedFields {
    manager: Option<String>,
    time: Option<String>,
    /// The fields that this manager was the last to change.
    #[serde(default, rename = "fieldsV1")]
    fields: Value,
}

impl ManagedFields {
    /// The field manager's name is derived from the user agent.
    fn is_ours(&self) -> bool {
        self.manager.as_deref() == Some("leasehold")
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) holder_identity: String,
}

impl Metadata {
    /// Returns the resource version as a number. KEP-5504 makes the versions comparable, but allows
    /// more bits than a fencing token has.
    pub(crate) fn revision(&self) -> Result<u64> {
        let text = &self.resource_version;
        if let Ok(revision @ 1..=MAX_REVISION) = text.parse() {
            return Ok(revision);
        }

        let kind = BackendErrorKind::Unsupported;
        let message = format!("the resource version {text:?} does not fit into a fencing token");
        Err(BackendError::new(kind, message)
            .with_remedy(kind, "use an API server that stores its data in etcd"))
    }

    /// Returns the server's timestamp for leasehold's last write.
    pub(crate) fn written_at(&self) -> Option<SystemTime> {
        let ours = self.managed_fields.iter().filter(|fields| fields.is_ours());
        let times = ours.filter_map(|fields| fields.time.as_deref());
        times.filter_map(|time| humantime::parse_rfc3339(time).ok()).max()
    }

    /// Returns `true` if another program has set one of leasehold's labels or annotations.
    pub(crate) fn is_edited(&self) -> bool {
        let mut others = self.managed_fields.iter().filter(|fields| !fields.is_ours());
        others.any(|other| other.fields.to_string().contains("f:leasehold/"))
    }
}

/// A decoded Lease.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) revision: u64,
    /// `None` if the Lease is foreign, damaged or deleted.
    pub(crate) record: Option<Record>,
    /// `true` if the Lease was deleted and only remains because of another program's finalizer.
    pub(crate) is_deleted: bool,
    /// `true` if another program has set one of leasehold's labels or annotations.
    pub(crate) is_edited: bool,
    /// The name of the session that this Lease's lifetime is tied to.
    pub(crate) owner: Option<String>,
    pub(crate) written_at: Option<SystemTime>,
    /// `true` if `kubectl` shows the entry as waiting.
    pub(crate) is_shown_waiting: bool,
}

/// The data that leasehold stores in a Lease.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Record {
    Session {
        ttl_ms: u64,
        renewal: u64,
    },
    Entry(EntryRecord),
    /// Occupies the withdrawn entry's name, so that a late create request fails.
    Tombstone {
        path: String,
        attempt: String,
        session: String,
    },
    Register(RegisterRecord),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct EntryRecord {
    pub(crate) path: String,
    pub(crate) session: String,
    #[serde(with = "as_text")]
    pub(crate) attempt: AttemptId,
    #[serde(with = "as_text")]
    pub(crate) mode: Mode,
    pub(crate) value: Base64,
    /// Without a stamp, the order is the Lease's revision.
    pub(crate) stamp: Option<Stamp>,
    /// Without this field, the version is the Lease's revision.
    pub(crate) version: Option<u64>,
}

/// An entry's fixed order. Including the uid invalidates any copy restored from a backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) order: u64,
    pub(crate) uid: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RegisterRecord {
    pub(crate) path: String,
    /// `None` while the first write is staged.
    pub(crate) value: Option<Base64>,
    /// Without this field, the version is the Lease's revision.
    pub(crate) version: Option<u64>,
    pub(crate) staged: Option<StagedWrite>,
}

/// A write that takes effect only if the entry still exists.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StagedWrite {
    pub(crate) value: Base64,
    /// The name of the entry's Lease.
    pub(crate) entry: String,
    pub(crate) order: u64,
    #[serde(with = "as_text")]
    pub(crate) mode: Mode,
}

impl Lease {
    pub(crate) fn entry_record(&self) -> Option<&EntryRecord> {
        match &self.record {
            Some(Record::Entry(record)) => Some(record),
            _ => None,
        }
    }

    pub(crate) fn register_record(&self) -> Option<&RegisterRecord> {
        match &self.record {
            Some(Record::Register(record)) => Some(record),
            _ => None,
        }
    }

    pub(crate) fn has_staged_write(&self) -> bool {
        self.register_record().is_some_and(|record| record.staged.is_some())
    }

    /// Returns `true` if a watcher should read its register after this event. One that read a
    /// staged write would race with the writer.
    pub(crate) fn is_worth_reading(&self) -> bool {
        self.is_deleted || !self.has_staged_write()
    }

    pub(crate) fn is_stamped(&self) -> bool {
        self.entry_record().is_some_and(|record| record.stamp.is_some())
    }

    pub(crate) fn is_session(&self) -> bool {
        matches!(self.record, Some(Record::Session { .. }))
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(self.record, Some(Record::Tombstone { .. }))
    }

    /// Returns `true` if the server's wall clock shows that the last write is older than `ttl`.
    pub(crate) fn is_older_than(&self, ttl: Duration, server_time: Option<SystemTime>) -> bool {
        let (Some(now), Some(written_at)) = (server_time, self.written_at) else { return false };
        now.duration_since(written_at).is_ok_and(|age| age > ttl)
    }

    /// Returns the version of an entry or a register. A register that was copied from another
    /// cluster can store a version above the revision.
    pub(crate) fn version(&self) -> u64 {
        match self.record {
            Some(
                Record::Entry(EntryRecord { version: Some(version), .. })
                | Record::Register(RegisterRecord { version: Some(version), .. }),
            ) => version.min(self.revision),
            _ => self.revision,
        }
    }

    pub(crate) fn contender(&self) -> Option<Contender> {
        let EntryRecord { attempt, mode, stamp, .. } = self.entry_record()?;
        let position = stamp.as_ref().map_or(self.revision, |stamp| stamp.order);
        Some(Contender { attempt: *attempt, position, mode: *mode })
    }

    /// Returns `true` if this entry's mode is compatible with the entries ahead of it in `queue`.
    pub(crate) fn is_admitted_by<'a>(&self, queue: impl Iterator<Item = &'a Lease>) -> bool {
        let Some(own) = self.contender() else { return false };

        let all = queue.filter_map(Lease::contender);
        let ahead = all.filter(|other| other.position < own.position && other.attempt != own.attempt);
        ahead.collect::<Contenders>().admits(own.mode)
    }

    pub(crate) fn entry(&self) -> Option<Entry> {
        let Contender { attempt, position: order, mode } = self.contender()?;
        Some(Entry {
            attempt,
            order,
            mode,
            value: self.entry_record()?.value.0.clone(),
            version: self.version(),
        })
    }

    /// Returns the entry's record in a form that preserves its order and version when the revision
    /// changes.
    pub(crate) fn stamped(&self) -> Option<EntryRecord> {
        let stamp = Some(Stamp { order: self.contender()?.position, uid: self.uid.clone() });
        Some(EntryRecord { stamp, version: Some(self.version()), ..self.entry_record()?.clone() })
    }
}

pub(crate) fn contenders<'a>(leases: impl IntoIterator<Item = &'a Lease>) -> Contenders {
    leases.into_iter().filter_map(Lease::contender).collect()
}

/// Bytes that are stored in base64.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Base64(pub(crate) Bytes);

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> std::result::Result<Self, Self::Error> {
        Ok(Self(BASE64_STANDARD.decode(text)?.into()))
    }
}

impl From<Base64> for String {
    fn from(value: Base64) -> Self {
        BASE64_STANDARD.encode(value.0)
    }
}

mod as_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(value: &impl Display, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(super) fn deserialize<'de, T: FromStr<Err: Display>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

#[cfg(test)]
#[test]
fn a_resource_version_that_cannot_be_a_token_is_rejected() {
    let revision = |text: &str| Metadata { resource_version: text.into(), ..Metadata::default() }.revision();
    assert_eq!(revision("9223372036854775807").unwrap(), (1 << 63) - 1);
    for text in ["", "0", "-1", "a1", "9223372036854775808", &u128::MAX.to_string()] {
        assert_eq!(revision(text).unwrap_err().kind(), BackendErrorKind::Unsupported, "{text}");
    }
}
