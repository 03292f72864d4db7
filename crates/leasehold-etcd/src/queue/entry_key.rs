//! An entry's key, and the conditions that distinguish the entry from others that use the same key.
//!
//! 1. Two sessions never use the same key, because a key contains the session's random lease ID.
//! 2. A session reuses a released attempt's key for a later attempt. After a restore, the key can
//!    hold the released attempt again, so every change to an entry is conditional.
//! 3. Because revisions also repeat after a restore, the condition compares the attempt at the
//!    start of the value as well.
//! 4. When the owner withdraws an entry, comparing the create revision is enough, if it is known.
//!    The key is reserved for that attempt, so any other entry there is older.

use etcd_client::{Compare, CompareOp, KeyValue, Txn, TxnOp};
use leasehold_core::backend::AttemptId;

use crate::keys::{self, Layout};
use crate::queue::head_notify::notification::created_at;

/// The location of an entry.
pub(crate) struct EntryKey {
    pub(crate) key: Vec<u8>,
    /// The entry's order, if known.
    pub(crate) created: Option<u64>,
    /// The attempt to compare with the value. A foreign layout stores no attempt in the value.
    pub(crate) attempt: Option<AttemptId>,
}

impl EntryKey {
    pub(crate) fn new(
        layout: &Layout,
        attempt: AttemptId,
        key: impl Into<Vec<u8>>,
        created: Option<u64>,
    ) -> Self {
        let attempt = if layout.is_foreign() { None } else { Some(attempt) };
        Self { key: key.into(), created, attempt }
    }

    /// Returns the location of a listed entry.
    pub(crate) fn of(layout: &Layout, attempt: AttemptId, kv: &KeyValue) -> Self {
        Self::new(layout, attempt, kv.key(), keys::revision(kv.create_revision()))
    }

    /// Returns conditions that check that the entry exists.
    pub(crate) fn exists(&self) -> Vec<Compare> {
        let key_exists = match self.created {
            Some(created) => created_at(self.key.as_slice(), created),
            None => Compare::create_revision(self.key.as_slice(), CompareOp::Greater, 0),
        };

        // The callers add a condition of their own.
        let mut conditions = Vec::with_capacity(4);
        conditions.push(key_exists);
        if let Some(attempt) = self.attempt {
            conditions.extend(keys::has_attempt(&self.key, attempt));
        }
        conditions
    }

    /// Returns an empty nested transaction, which succeeds if the entry exists.
    pub(crate) fn check_op(&self) -> TxnOp {
        TxnOp::txn(Txn::new().when(self.exists()))
    }
}
