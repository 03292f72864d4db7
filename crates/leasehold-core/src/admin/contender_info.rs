//! What administrators can see about a contender.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::contender_state::ContenderState;
use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::fencing_token::FencingToken;
use crate::contract::holder_info::HolderInfo;
use crate::contract::queue::Entry;
use crate::engine::claims::{Claims, MemberState};
use crate::engine::entry_value::ValueFormat;
use crate::util::escape::{escape_text, quoted};
use crate::util::job::{are_ids_of_ancestor, job_ids};

/// Identifies a queue entry, which represents one attempt to acquire a lock.
///
/// Ids are never reused. You can convert an id to a string for display or for use on a command
/// line. Treat the string as opaque.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct EntryId(pub(super) AttemptId);

impl EntryId {
    /// Returns `true` if the same session created both entries.
    #[doc(hidden)]
    pub fn shares_session_with(self, other: Self) -> bool {
        self.0.session_nonce() == other.0.session_nonce()
    }

    pub(crate) fn attempt(self) -> AttemptId {
        self.0
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntryId({})", self.0)
    }
}

/// The error returned when a string is not a valid [`EntryId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an entry id must be 32 lower-case hexadecimal digits")]
pub struct ParseEntryIdError;

impl FromStr for EntryId {
    type Err = ParseEntryIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self).map_err(|_| ParseEntryIdError)
    }
}

/// A holder or waiter, as listed by [`Admin::contenders`](crate::admin::Admin::contenders).
///
/// The `Display` implementation writes a human-readable, one-line summary that omits the entry's
/// value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContenderInfo {
    /// The id of the contender's entry.
    pub entry: EntryId,
    /// Whether the contender holds the lock or is waiting for it.
    pub state: ContenderState,
    /// The kind of access that the contender requested.
    pub mode: Mode,
    /// The contender's fencing token. For a waiter, this is the token it will receive. The value
    /// assumes that the contender uses the same epoch as your coordinator.
    pub fencing_token: FencingToken,
    /// The decoded value, or `None` if the value is not in leasehold's format.
    pub details: Option<EntryDetails>,
    /// The undecoded value of the entry.
    pub raw_value: Bytes,
}

/// The contents of an entry, as reported by its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryDetails {
    /// The process that created the entry.
    pub holder: HolderInfo,
    /// When the entry was created, according to its owner's wall clock.
    pub since: SystemTime,
    /// The entry's age according to the local wall clock, or zero if `since` is in the future.
    ///
    /// For a holder, this includes the time spent waiting, because the entry doesn't record when
    /// the lock was acquired.
    pub age: Duration,
    /// The value published by a candidate or group member. For a lock, this is empty.
    pub value: Bytes,
    /// Who asked the contender to release the lock, or `None` if nobody has asked.
    pub asked_to_release: Option<String>,
    /// Who is forcing the contender to release the lock, if a forced release is in progress.
    pub released_by_force: Option<String>,
    /// For a group member running a [`Partition`](crate::group::Partition), a summary of the items
    /// it has claimed.
    ///
    /// This is `None` for any other entry, and for a member whose claims are missing or unreadable.
    pub claims: Option<ClaimsInfo>,
    pub(super) job: Arc<str>,
}

/// A summary of a group member's role in a [`Partition`](crate::group::Partition).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClaimsInfo {
    /// The member's state.
    pub state: MemberState,
    /// `true` if the member's [settling time](crate::group::Partition::settling_time) hasn't
    /// elapsed yet.
    pub is_new: bool,
    /// The number of items that the member claims. While an item is being moved, both its old and
    /// new owners claim it.
    pub count: usize,
}

impl ClaimsInfo {
    fn decode(text: &str) -> Option<Self> {
        let claims = Claims::decode(text)?;
        Some(Self { state: claims.state, is_new: claims.is_new, count: claims.keys.len() })
    }
}

impl ContenderInfo {
    /// `now` is the local wall-clock time. `epoch` is the local coordinator's token epoch.
    pub(super) fn new(
        value_format: ValueFormat,
        entry: Entry,
        state: ContenderState,
        epoch: u32,
        now: SystemTime,
    ) -> Self {
        let value = value_format.decode(&entry.value);
        let details = value.map(|value| EntryDetails {
            age: now.duration_since(value.since).unwrap_or_default(),
            holder: Arc::unwrap_or_clone(value.holder),
            since: value.since,
            value: value.payload,
            asked_to_release: value.release_requested_by,
            released_by_force: value.force_released_by,
            claims: value.claims.as_deref().and_then(ClaimsInfo::decode),
            job: value.job,
        });

        Self {
            entry: EntryId(entry.attempt),
            state,
            mode: entry.mode,
            fencing_token: FencingToken::new(epoch, entry.order, 0),
            details,
            raw_value: entry.value,
        }
    }

    /// Returns `true` if this process created the entry.
    ///
    /// Returns `false` for an entry left by an earlier process, even if that process had the same
    /// host name and process id, as can happen when a container restarts.
    pub fn is_of_this_process(&self) -> bool {
        self.details.as_ref().is_some_and(|details| details.job == job_ids())
    }

    /// Returns `true` if the entry belongs to a `leasehold` command that started this process.
    #[doc(hidden)]
    pub fn is_of_enclosing_command(&self) -> bool {
        self.details.as_ref().is_some_and(|details| are_ids_of_ancestor(&details.job))
    }

    /// Returns `true` if the contender is a holder.
    pub fn holds(&self) -> bool {
        self.state == ContenderState::Holding
    }
}

impl fmt::Display for ContenderInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({}), ", self.entry, self.state, DisplayMode(self.mode))?;
        let Some(details) = &self.details else {
            return write!(f, "with a value of {} bytes not in leasehold's format", self.raw_value.len());
        };

        // Escape text from other processes, so the output stays on a single line.
        let HolderInfo { host, pid, purpose } = &details.holder;
        write!(f, "{} pid {pid}", escape_text(host))?;
        if !purpose.is_empty() {
            write!(f, ", {}", quoted(purpose))?;
        }

        let age = Duration::from_millis(details.age.as_millis() as u64);
        write!(f, ", enqueued {age:?} ago")?;

        if let Some(claims) = &details.claims {
            write!(f, ", {}, claims: {}", claims.state, claims.count)?;
        }
        if let Some(requester) = &details.asked_to_release {
            write!(f, ", asked to release by {}", quoted(requester))?;
        }
        if let Some(requester) = &details.released_by_force {
            write!(f, ", being released by force by {}", quoted(requester))?;
        }
        Ok(())
    }
}

struct DisplayMode(Mode);

impl fmt::Display for DisplayMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Mode::Exclusive => f.write_str("exclusive"),
            Mode::Shared => f.write_str("shared"),
            Mode::Permits { count, limit, .. } => write!(f, "{count} of {limit} permits"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::contenders::AttemptIds;
    use crate::engine::entry_value::EntryValue;

    #[test]
    fn display_names_the_holder_and_escapes_line_breaks() {
        let attempt = AttemptIds::new().unwrap().next();
        let holder = HolderInfo { host: "a\nb".into(), pid: 7, purpose: "x\ny".into() };
        let since = SystemTime::UNIX_EPOCH + Duration::from_secs(100);
        let mut value = EntryValue::new(Arc::new(holder), since, Bytes::from_static(b"payload"));
        value.release_requested_by = Some("ops\n".into());
        let entry = Entry { attempt, order: 5, mode: Mode::Exclusive, value: value.encode(), version: 9 };
        let info = |entry: &Entry, now: u64| {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now);
            ContenderInfo::new(ValueFormat::Native, entry.clone(), ContenderState::Holding, 1, now)
        };

        let found = info(&entry, 103);
        assert_eq!(
            found.to_string(),
            format!(
                r#"{attempt} holds (exclusive), a\nb pid 7, "x\ny", enqueued 3s ago, asked to release by "ops\n""#
            )
        );
        assert_eq!(found.fencing_token, FencingToken::new(1, 5, 0));
        assert_eq!(found.entry.to_string().parse(), Ok(found.entry));
        assert_eq!("x".parse::<EntryId>(), Err(ParseEntryIdError));

        let details = info(&entry, 50).details.unwrap();
        assert_eq!((details.age, &details.value[..]), (Duration::ZERO, &b"payload"[..]));

        let foreign = Entry { value: Bytes::from_static(b"\xff\n"), ..entry.clone() };
        let found = info(&foreign, 103);
        assert_eq!((found.details.is_none(), &found.raw_value[..]), (true, &b"\xff\n"[..]));
        assert!(found.to_string().ends_with("with a value of 2 bytes not in leasehold's format"));

        let elsewhere =
            ContenderInfo::new(ValueFormat::PayloadOnly, entry.clone(), ContenderState::Holding, 1, since);
        assert_eq!(
            (elsewhere.details, elsewhere.raw_value),
            (None, entry.value),
            "a payload-only value is never decoded"
        );
    }
}
