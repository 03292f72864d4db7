//! The public description of a group member.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;

use crate::contract::contenders::{AttemptId, Mode};
use crate::contract::fencing_token::FencingToken;
use crate::contract::holder_info::HolderInfo;
use crate::contract::queue::Entry;
use crate::engine::entry_value::EntryValue;

/// The id of a membership, equal in all processes. Every join creates a new id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MemberId(AttemptId);

impl MemberId {
    pub(crate) fn from_attempt(attempt: AttemptId) -> Self {
        Self(attempt)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemberId({self})")
    }
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    id: MemberId,
    value: Bytes,
    token: FencingToken,
    holder: Arc<HolderInfo>,
    since: SystemTime,
    /// `true` if the member takes a share of the partition's items.
    pub(crate) takes_items: bool,
}

impl Member {
    /// Returns the id of the membership.
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// Returns the published value.
    pub fn value(&self) -> &Bytes {
        &self.value
    }

    /// Returns the fencing token of the membership, with the reading coordinator's epoch. Tokens
    /// rise in join order.
    pub fn fencing_token(&self) -> FencingToken {
        self.token
    }

    /// Returns the member's process.
    pub fn holder(&self) -> &HolderInfo {
        &self.holder
    }

    /// Returns the time of the join by the member's wall clock, for display and not for deadlines.
    pub fn since(&self) -> SystemTime {
        self.since
    }
}

/// The entry mode of a member that takes items.
pub(crate) const PARTITION_MEMBER_MODE: Mode = Mode::Exclusive;
/// The entry mode of a member that takes no items.
pub(super) const PLAIN_MEMBER_MODE: Mode = Mode::Shared;

/// Returns the members in join order. Skips entries with a foreign value.
pub(crate) fn members(entries: &[Entry], epoch: u32) -> Vec<Member> {
    let member = |entry: &Entry| {
        let value = EntryValue::decode(&entry.value)?;
        Some(Member {
            id: MemberId::from_attempt(entry.attempt),
            token: FencingToken::new(epoch, entry.order, 0),
            takes_items: entry.mode == PARTITION_MEMBER_MODE,
            value: value.payload,
            holder: value.holder,
            since: value.since,
        })
    };
    entries.iter().filter_map(member).collect()
}
