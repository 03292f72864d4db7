//! A stored value in a form that doesn't depend on where it was stored.
//!
//! The values are part of the export file, which is a stored format:
//!
//! | Kind | Value |
//! |---|---|
//! | register, barrier, schedule | what follows the register's header |
//! | latch | its [counts] |
//! | double barrier, record | the whole register, which has no header |

use std::time::SystemTime;

use bytes::Bytes;

use crate::admin::Stored;
use crate::client::register::record::{MAX_FIRST_HEADER_BYTES, RegisterRecord};
use crate::contract::key_path::{KeyPath, Namespace, split_names};
use crate::contract::session::VersionedValue;
use crate::error::{Error, ErrorKind};
use crate::recipes::latch::counts;
use crate::recipes::once::record::Record;
use crate::recipes::{barrier, double_barrier, schedule};

/// A valid name and value of one kind of stored data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    kind: Stored,
    name: String,
    value: Bytes,
}

impl Item {
    /// Creates an item from the parts of an exported one.
    ///
    /// # Errors
    /// Returns [`ErrorKind::InvalidName`] or [`ErrorKind::Corrupt`] if the recipe couldn't have
    /// stored the name or the value.
    pub fn new(kind: Stored, name: String, value: Bytes) -> Result<Self, Error> {
        let invalid_name = |detail: String| Error::new(ErrorKind::InvalidName, "import", detail);
        KeyPath::new(&Namespace::default(), kind.kind(), &name)
            .map_err(|error| invalid_name(error.to_string()))?;
        if kind == Stored::Record && split_names(&name).is_none_or(|(job, _)| job.is_empty()) {
            return Err(invalid_name("a record's name must have the form JOB/OCCURRENCE".to_owned()));
        }

        if !is_valid(kind, &value) {
            let error =
                Error::new(ErrorKind::Corrupt, "import", format!("the value is not that of a {kind}"));
            return Err(error.with_name(name));
        }
        Ok(Self { kind, name, value })
    }

    /// Converts a register that isn't a placeholder. Returns `None` if it is damaged.
    pub(super) fn from_stored(kind: Stored, name: &str, stored: &VersionedValue) -> Option<Self> {
        let mut value = stored.value.clone();
        if has_header(kind) {
            value = RegisterRecord::decode(Some(stored))?.value?;
        }
        if kind == Stored::Latch {
            value = counts::from_stored(&value)?.into();
        }

        is_valid(kind, &value).then(|| Self { kind, name: name.to_owned(), value })
    }

    /// Returns the kind of data.
    pub fn kind(&self) -> Stored {
        self.kind
    }

    /// Returns the name, as [`Admin::stored`](crate::admin::Admin::stored) lists it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the value.
    pub fn value(&self) -> &Bytes {
        &self.value
    }

    /// Returns the value to write over the register's `version`, without a header.
    pub(super) fn value_replacing(&self, version: u64) -> Bytes {
        match self.kind {
            Stored::Latch => counts::to_stored(&self.value, version).unwrap_or_default().into(),
            _ => self.value.clone(),
        }
    }

    /// Returns an upper bound on the size of the register.
    pub(super) fn stored_bytes(&self) -> usize {
        let header = if has_header(self.kind) { MAX_FIRST_HEADER_BYTES } else { 0 };
        header + self.value_replacing(u64::MAX - 1).len()
    }

    /// Returns `true` for a record whose retention period has ended.
    pub(super) fn is_expired(&self, now: SystemTime) -> bool {
        self.kind == Stored::Record
            && Record::decode(&self.value).is_some_and(|record| record.is_expired(now))
    }
}

/// Returns `true` if this kind of register starts with a [header](crate::client::register::record).
pub(super) fn has_header(kind: Stored) -> bool {
    !matches!(kind, Stored::DoubleBarrier | Stored::Record)
}

fn is_valid(kind: Stored, value: &Bytes) -> bool {
    match kind {
        Stored::Register => true,
        Stored::Barrier => barrier::is_state(value),
        Stored::Latch => counts::to_stored(value, 0).is_some(),
        Stored::DoubleBarrier => double_barrier::is_round(value),
        Stored::Record => Record::decode(value).is_some(),
        Stored::Schedule => schedule::is_state(value),
    }
}
