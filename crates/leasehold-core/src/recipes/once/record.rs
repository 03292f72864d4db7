//! The record of a completed occurrence.
//!
//! A record is a line of ASCII, followed by the raw result. The line is
//! `at=<time>&took=<duration>&expires=<time>&by=<attempt>&host=<name>`, with times in milliseconds
//! since 1970. `expires` is `never` for a permanent record. The host is percent-encoded. Unknown
//! fields from later versions are ignored.
//!
//! Only the attempt identifies the runner: two runners may produce the same result in the same
//! millisecond.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::contract::contenders::AttemptId;

const NEVER: &str = "never";

/// The record of a completed run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Completion {
    pub(super) record: Record,
    pub(super) ran_here: bool,
}

impl Completion {
    /// Returns the job's result.
    pub fn result(&self) -> &Bytes {
        &self.record.result
    }

    /// Returns the job's completion time according to the runner's wall clock, to the millisecond.
    pub fn completed_at(&self) -> SystemTime {
        self.record.completed_at
    }

    /// Returns how long the job took, to the millisecond, not counting failed runs.
    pub fn duration(&self) -> Duration {
        self.record.duration
    }

    /// Returns the runner's [host](crate::config::HolderInfo::host).
    pub fn host(&self) -> &str {
        &self.record.host
    }

    /// Returns the time at which the record's [retention period](crate::Once::retention) ends, or
    /// `None` if it has no expiry.
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.record.expires_at
    }

    /// Returns `true` if the call that returned this completion is the one that ran the job.
    pub fn ran_here(&self) -> bool {
        self.ran_here
    }
}

impl From<Record> for Completion {
    fn from(record: Record) -> Self {
        Self { record, ran_here: false }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    pub(super) completed_at: SystemTime,
    pub(super) duration: Duration,
    pub(super) expires_at: Option<SystemTime>,
    /// The attempt id of the runner's queue entry.
    pub(super) attempt: AttemptId,
    pub(super) host: String,
    pub(super) result: Bytes,
}

impl Record {
    pub(crate) fn is_expired(&self, now: SystemTime) -> bool {
        self.expires_at.is_some_and(|expires_at| expires_at <= now)
    }

    pub(super) fn encode(&self) -> Bytes {
        let at = encode_time(self.completed_at);
        let took = self.duration.as_millis();
        let by = self.attempt;
        let expires = match self.expires_at {
            Some(time) => encode_time(time),
            None => NEVER.to_owned(),
        };
        let host = encode_host(&self.host);

        let line = format!("at={at}&took={took}&expires={expires}&by={by}&host={host}\n");
        [line.as_bytes(), &self.result].concat().into()
    }

    /// Decodes a register's value. Returns `None` for a damaged value.
    pub(crate) fn decode(value: &Bytes) -> Option<Self> {
        let end = value.iter().position(|byte| *byte == b'\n')?;
        let line = std::str::from_utf8(&value[..end]).ok()?;
        let field = |name: &str| line.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));

        Some(Self {
            completed_at: decode_time(field("at")?)?,
            duration: Duration::from_millis(field("took")?.parse().ok()?),
            expires_at: match field("expires")? {
                NEVER => None,
                time => Some(decode_time(time)?),
            },
            attempt: field("by")?.parse().ok()?,
            host: decode_host(field("host")?)?,
            result: value.slice(end + 1..),
        })
    }
}

/// Truncates to the stored precision, so the runner and all readers see the same duration. Returns
/// `None` if the duration is too long to store.
pub(super) fn whole_millis(duration: Duration) -> Option<Duration> {
    duration.as_millis().try_into().ok().map(Duration::from_millis)
}

/// Truncates a time like [`whole_millis`].
pub(super) fn stored_time(time: SystemTime) -> Option<SystemTime> {
    decode_time(&encode_time(time))
}

pub(super) fn encode_time(time: SystemTime) -> String {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().to_string()
}

pub(super) fn decode_time(text: &str) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(text.parse().ok()?))
}

pub(super) fn encode_host(host: &str) -> String {
    utf8_percent_encode(host, NON_ALPHANUMERIC).to_string()
}

pub(super) fn decode_host(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(String::from)
}

/// Checks that a decoded record survives an encoding round trip.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_completion(bytes: &[u8]) -> bool {
    let Some(record) = Record::decode(&Bytes::copy_from_slice(bytes)) else { return false };
    assert_eq!(Record::decode(&record.encode()), Some(record));
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    const BY: &str = "00000000000000070000000000000001";

    #[test]
    fn record_round_trips_and_stores_the_result_verbatim() {
        for expires_at in [None, Some(UNIX_EPOCH + Duration::from_secs(9))] {
            let record = Record {
                completed_at: UNIX_EPOCH + Duration::from_millis(1500),
                duration: Duration::from_millis(7),
                expires_at,
                attempt: BY.parse().unwrap(),
                host: "naïve & a=b\n".to_owned(),
                result: Bytes::from_static(b"\xff\n&={\"done\"}"),
            };

            assert!(record.encode().ends_with(&record.result));
            assert_eq!(Record::decode(&record.encode()), Some(record));
        }
    }

    #[test]
    fn corrupt_records_are_rejected_and_unknown_fields_are_ignored() {
        let valid = format!("at=1&took=2&expires=3&by={BY}&host=h&later=x\n");
        assert!(Record::decode(&valid.clone().into()).is_some());

        for (part, damage) in
            [("\n", ""), ("at=1", "at=x"), ("took=2", ""), ("=3", "="), (BY, "x"), ("=h", "=%FF")]
        {
            assert_eq!(Record::decode(&valid.replace(part, damage).into()), None, "{part:?}");
        }
    }

    #[test]
    fn record_keeps_its_stored_format() {
        for (expires_at, expires) in [(None, "never"), (Some(UNIX_EPOCH + Duration::from_secs(9)), "9000")] {
            let stored = format!("at=1500&took=7&expires={expires}&by={BY}&host=web%2D1\ndone");
            let record = Record {
                completed_at: UNIX_EPOCH + Duration::from_millis(1500),
                duration: Duration::from_millis(7),
                expires_at,
                attempt: BY.parse().unwrap(),
                host: "web-1".to_owned(),
                result: "done".into(),
            };

            assert_eq!(record.encode(), stored);
            assert_eq!(Record::decode(&stored.into()), Some(record));
        }
    }
}
