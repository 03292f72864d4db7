//! Reading many queues and registers at once, and checking a register without reading it.

use bytes::Bytes;

use crate::contract::contenders::AttemptId;
use crate::contract::key_path::KeyPath;
use crate::contract::queue::Entry;
use crate::contract::session::VersionedValue;

/// The maximum number of reads in one call to
/// [`Session::read_batch`](crate::backend::Session::read_batch).
pub const MAX_BATCH_READS: usize = 128;

/// One read in a [batch](crate::backend::Session::read_batch).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchRead {
    /// All entries of a queue, as returned by [`Queue::entries`](crate::backend::Queue::entries).
    Entries(KeyPath),
    /// One entry of a queue, as returned by [`Queue::entry`](crate::backend::Queue::entry).
    Entry(KeyPath, AttemptId),
    /// A register, as returned by [`Session::read`](crate::backend::Session::read).
    Register(KeyPath),
}

/// The answer to a [`BatchRead`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchAnswer {
    /// The requested entries that exist, in queue order.
    Entries(Vec<Entry>),
    /// The register's content, or `None` if the register doesn't exist.
    Register(Option<VersionedValue>),
}

impl BatchAnswer {
    pub(crate) fn into_entries(self) -> Vec<Entry> {
        match self {
            Self::Entries(entries) => entries,
            Self::Register(_) => Vec::new(),
        }
    }

    pub(crate) fn into_register(self) -> Option<VersionedValue> {
        match self {
            Self::Entries(_) => None,
            Self::Register(content) => content,
        }
    }

    /// Returns the total size of the values.
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Self::Entries(entries) => entries.iter().map(|entry| entry.value.len()).sum(),
            Self::Register(content) => content.as_ref().map_or(0, |content| content.value.len()),
        }
    }
}

/// How recent the answers to a batch must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recency {
    /// The answers reflect every change that any session observed before the call.
    Current,
    /// The answers are at least as recent as every reply that this session has received.
    Unconfirmed,
}

/// Identifies a write to a register in a few bytes.
///
/// The version alone is not enough, because a service can reuse it after a restore. The recipes
/// start each value with a random id, so the first bytes tell such writes apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// The version, or 0 if the register doesn't exist.
    pub version: u64,
    /// The start of the value. It is either empty or shorter than the value.
    pub prefix: Bytes,
}

impl Fingerprint {
    const MAX_PREFIX_BYTES: usize = 128;

    /// Returns the fingerprint of a register's content.
    pub fn of(content: &VersionedValue) -> Self {
        let len = content.value.len().saturating_sub(1).min(Self::MAX_PREFIX_BYTES);
        Self { version: content.version, prefix: content.value.slice(..len) }
    }

    /// Returns a fingerprint that matches any value with this version.
    pub fn of_version(version: u64) -> Self {
        Self { version, prefix: Bytes::new() }
    }

    /// Returns `true` if `content` has this fingerprint. The value may be cut off after the prefix.
    pub fn matches(&self, content: Option<&VersionedValue>) -> bool {
        match content {
            Some(content) => content.version == self.version && content.value.starts_with(&self.prefix),
            None => self.version == 0,
        }
    }
}
