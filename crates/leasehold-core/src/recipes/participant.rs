//! What observers can see of an election candidate or a group member.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;

use crate::contract::fencing_token::FencingToken;
use crate::contract::holder_info::HolderInfo;
use crate::contract::queue::Entry;
use crate::engine::entry_value::EntryValue;

/// The public part of an observed entry.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Participant {
    pub(super) value: Bytes,
    pub(super) token: FencingToken,
    pub(super) holder: Arc<HolderInfo>,
    pub(super) since: SystemTime,
}

impl Participant {
    /// Describes `entry`, given its decoded `value`.
    pub(super) fn new(entry: &Entry, value: EntryValue, epoch: u32) -> Self {
        let token = FencingToken::new(epoch, entry.order, 0);
        Self { value: value.payload, token, holder: value.holder, since: value.since }
    }

    /// Adds the fields to the debug output of the public type.
    pub(super) fn debug_fields(&self, output: &mut fmt::DebugStruct<'_, '_>) {
        output
            .field("value", &self.value)
            .field("token", &self.token)
            .field("holder", &self.holder)
            .field("since", &self.since);
    }
}

/// Defines the getters for a public type that has a `participant` field.
macro_rules! participant_methods {
    () => {
        /// Returns the published value.
        pub fn value(&self) -> &bytes::Bytes {
            &self.participant.value
        }

        /// Returns the entry's fencing token.
        ///
        /// Tokens increase in the order in which the participants joined. The token's epoch comes
        /// from the coordinator that read the entry, even if the participant is configured with a
        /// different epoch.
        pub fn fencing_token(&self) -> $crate::contract::fencing_token::FencingToken {
            self.participant.token
        }

        /// Returns information about the process that joined.
        pub fn holder(&self) -> &$crate::contract::holder_info::HolderInfo {
            &self.participant.holder
        }

        /// Returns the time at which this participant joined, according to the wall clock of [its
        /// own process](Self::holder).
        ///
        /// This is meant for display. Don't use it to compute deadlines.
        pub fn since(&self) -> std::time::SystemTime {
            self.participant.since
        }
    };
}

pub(super) use participant_methods;
