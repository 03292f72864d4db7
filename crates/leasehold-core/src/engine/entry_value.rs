//! The format of an entry's value.
//!
//! The value is a list of percent-encoded `name=value` pairs, readable with the service's own
//! tools. Unknown fields are preserved, because an entry's writers may run different versions of
//! leasehold.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::KeyPath;
use crate::util::job::job_ids;

/// The decoded value of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryValue {
    /// The process that created the entry.
    pub(crate) holder: Arc<HolderInfo>,
    /// The creation time on the creator's wall clock. For display, never for deadlines.
    pub(crate) since: SystemTime,
    /// The application's data, such as a leader's or a member's value.
    pub(crate) payload: Bytes,
    /// Who asked the holder to release the lock, stored as `asked`.
    pub(crate) release_requested_by: Option<String>,
    /// Who is forcibly releasing the lock, stored as `broken`.
    pub(crate) force_released_by: Option<String>,
    /// The creator's [`job_ids`], or an empty string.
    pub(crate) job: Arc<str>,
    /// The id of the creator's lock file for [recovery](super::recovery), stored as `recovery`.
    pub(crate) recovery_id: Option<Arc<str>>,
    /// A partition member's encoded [claims](super::claims), stored unescaped.
    pub(crate) claims: Option<Arc<str>>,
    /// The pairs unknown to this version, kept verbatim.
    unknown_fields: String,
}

const KNOWN_FIELDS: [&str; 10] =
    ["host", "pid", "since", "purpose", "value", "asked", "broken", "job", "recovery", "claims"];

fn is_known_field(pair: &str) -> bool {
    let (name, _value) = pair.split_once('=').unwrap_or((pair, ""));
    KNOWN_FIELDS.contains(&name)
}

impl EntryValue {
    pub(crate) fn new(holder: Arc<HolderInfo>, since: SystemTime, payload: Bytes) -> Self {
        Self {
            holder,
            since,
            payload,
            release_requested_by: None,
            force_released_by: None,
            job: job_ids(),
            recovery_id: None,
            claims: None,
            unknown_fields: String::new(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        /// The usual size of all fields except for the payload.
        const USUAL_BYTES: usize = 160;

        fn add(text: &mut String, name: &str, value: &[u8]) {
            text.push_str(name);
            text.extend(percent_encode(value, NON_ALPHANUMERIC));
        }

        let millis = self.since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut text = String::with_capacity(USUAL_BYTES + self.payload.len());
        add(&mut text, "host=", self.holder.host.as_bytes());
        text.push_str("&pid=");
        text.push_str(self.holder.pid.format_into(&mut NumBuffer::new()));
        text.push_str("&since=");
        text.push_str(millis.format_into(&mut NumBuffer::new()));
        add(&mut text, "&purpose=", self.holder.purpose.as_bytes());

        if !self.payload.is_empty() {
            add(&mut text, "&value=", &self.payload);
        }
        if let Some(requester) = &self.release_requested_by {
            add(&mut text, "&asked=", requester.as_bytes());
        }
        if let Some(requester) = &self.force_released_by {
            add(&mut text, "&broken=", requester.as_bytes());
        }
        if !self.job.is_empty() {
            add(&mut text, "&job=", self.job.as_bytes());
        }
        if let Some(recovery_id) = &self.recovery_id {
            add(&mut text, "&recovery=", recovery_id.as_bytes());
        }

        if let Some(claims) = &self.claims {
            text.push_str("&claims=");
            text.push_str(claims);
        }
        if !self.unknown_fields.is_empty() {
            text.push('&');
            text.push_str(&self.unknown_fields);
        }
        text.into()
    }

    /// Decodes a value. Returns `None` if it is not in leasehold's format.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let raw = |name: &str| text.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let decoded = |raw: &str| percent_decode_str(raw).decode_utf8().map(Cow::into_owned);
        let optional = |name: &str| raw(name).map(decoded).transpose();

        let holder = HolderInfo {
            host: decoded(raw("host")?).ok()?,
            pid: raw("pid")?.parse().ok()?,
            purpose: decoded(raw("purpose")?).ok()?,
        };
        let millis = raw("since")?.parse().ok()?;
        let since = UNIX_EPOCH.checked_add(Duration::from_millis(millis))?;
        let payload = match raw("value") {
            Some(raw) => percent_decode_str(raw).collect::<Vec<u8>>().into(),
            None => Bytes::new(),
        };
        let unknown_fields: Vec<_> = text.split('&').filter(|pair| !is_known_field(pair)).collect();

        Some(Self {
            holder: Arc::new(holder),
            since,
            payload,
            release_requested_by: optional("asked").ok()?,
            force_released_by: optional("broken").ok()?,
            job: optional("job").ok()?.unwrap_or_default().into(),
            recovery_id: optional("recovery").ok()?.map(Arc::from),
            claims: raw("claims").map(Arc::from),
            unknown_fields: unknown_fields.join("&"),
        })
    }
}

/// The format of the entry values in a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueFormat {
    /// The format of [`EntryValue`].
    Native,
    /// Only the payload, for a foreign layout. The bytes are arbitrary and never interpreted.
    PayloadOnly,
}

impl ValueFormat {
    pub(crate) fn of(path: &KeyPath) -> Self {
        if path.foreign_layout().is_some() { Self::PayloadOnly } else { Self::Native }
    }

    pub(crate) fn encode(self, value: &EntryValue) -> Bytes {
        match self {
            Self::Native => value.encode(),
            Self::PayloadOnly => value.payload.clone(),
        }
    }

    /// Encodes a value from the application, unless it exceeds `max_bytes` even without escapes.
    ///
    /// Encoding runs on the driver, where a huge value would hold up the session's renewals. The
    /// backend checks the size of the result.
    pub(crate) fn encode_within(self, value: &EntryValue, max_bytes: usize) -> Result<Bytes, BackendError> {
        let holder_bytes = match self {
            Self::Native => value.holder.host.len() + value.holder.purpose.len(),
            Self::PayloadOnly => 0,
        };
        let bytes = value.payload.len() + holder_bytes;
        if bytes <= max_bytes {
            return Ok(self.encode(value));
        }

        let what = if value.payload.len() >= holder_bytes { "value" } else { "holder's host or purpose" };
        let message = format!(
            "the {what} is too large: the entry needs at least {bytes} bytes, but the service's limit is \
             {max_bytes}"
        );
        Err(BackendError::new(BackendErrorKind::TooLarge, message))
    }

    /// Decodes a value. Returns `None` for an invalid value and for `PayloadOnly`.
    pub(crate) fn decode(self, value: &[u8]) -> Option<EntryValue> {
        match self {
            Self::Native => EntryValue::decode(value),
            Self::PayloadOnly => None,
        }
    }
}

/// Checks that a decoded value survives encoding and decoding.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_entry_value(bytes: &[u8]) -> bool {
    let Some(value) = EntryValue::decode(bytes) else { return false };

    let encoded = value.encode();
    let verbatim = [&value.unknown_fields, value.claims.as_deref().unwrap_or_default()].concat();
    assert!(encoded.is_ascii() || !verbatim.is_ascii(), "{value:?}");
    assert_eq!(EntryValue::decode(&encoded).as_ref(), Some(&value), "{encoded:?}");
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_value_round_trips_and_foreign_values_are_rejected() {
        let holder = Arc::new(HolderInfo::this_process().with_purpose("naïve &recovery=b\n"));
        let since = UNIX_EPOCH + Duration::from_millis(1_234_567);
        let plain = EntryValue::new(holder, since, Bytes::new());
        let full = EntryValue {
            payload: Bytes::from_static(b"\xff\0&value=x\n"),
            release_requested_by: Some("ops & co".into()),
            force_released_by: Some(String::new()),
            recovery_id: Some("0a".into()),
            claims: Some("healthy.new.0.".into()),
            ..plain.clone()
        };

        for value in [plain, full] {
            let encoded = value.encode();
            assert!(encoded.is_ascii() && !encoded.contains(&b'\n'));
            assert_eq!(EntryValue::decode(&encoded), Some(value));
        }

        for foreign in [
            &b""[..],
            b"host=a",
            b"\xff",
            b"host=a&pid=x&since=1&purpose=",
            b"host=%FF&pid=1&since=1&purpose=",
            b"host=a&pid=1&since=99999999999999999999&purpose=",
            b"host=a&pid=1&since=1&purpose=&asked=%FF",
        ] {
            assert_eq!(EntryValue::decode(foreign), None);
        }
    }

    #[test]
    fn unknown_fields_are_preserved() {
        let found = b"host=a&later=1%26&pid=1&since=1&purpose=&flag&broken=b";
        let mut value = EntryValue::decode(found).unwrap();

        value.release_requested_by = Some("somebody".into());
        let written = value.encode();

        assert_eq!(written, "host=a&pid=1&since=1&purpose=&asked=somebody&broken=b&later=1%26&flag");
        assert_eq!(EntryValue::decode(&written), Some(value));
    }

    #[test]
    fn entry_value_keeps_its_stored_format() {
        const STORED: &str = "host=web%2D1&pid=7&since=1500&purpose=a%20b&value=%FF%26&asked=ops&broken=root\
            &job=0123456789ab&recovery=0a&claims=healthy.new.0.";
        let value = EntryValue {
            holder: Arc::new(HolderInfo::new("web-1", 7).with_purpose("a b")),
            since: UNIX_EPOCH + Duration::from_millis(1500),
            payload: Bytes::from_static(b"\xff&"),
            release_requested_by: Some("ops".into()),
            force_released_by: Some("root".into()),
            job: "0123456789ab".into(),
            recovery_id: Some("0a".into()),
            claims: Some("healthy.new.0.".into()),
            unknown_fields: String::new(),
        };

        assert_eq!(value.encode(), STORED);
        assert_eq!(EntryValue::decode(STORED.as_bytes()), Some(value));
    }
}
