//! Listing the data that outlives sessions.

use std::fmt;

use super::Admin;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::error::{Error, ErrorKind};

/// The kinds of data that remain in the service until they are deleted.
///
/// Pass this to [`Admin::stored`] to choose what to list. You can use the same name for different
/// kinds of data without causing a conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Stored {
    /// Registers and counters.
    Register,
    /// Barriers.
    Barrier,
    /// Count-down latches.
    Latch,
    /// The rounds of double barriers.
    DoubleBarrier,
    /// The completion records of [`Once`](crate::Once) jobs.
    ///
    /// A record has the same name as the job's lock: `<job>/<occurrence>`. In the job name, `%` is
    /// escaped as `%25` and `/` as `%2F`. Expired records are listed until they are removed.
    Record,
    /// The stored state of each schedule.
    Schedule,
}

impl Stored {
    /// All kinds of stored data.
    pub const ALL: &[Stored] = &[
        Stored::Register,
        Stored::Barrier,
        Stored::Latch,
        Stored::DoubleBarrier,
        Stored::Record,
        Stored::Schedule,
    ];

    pub(crate) fn kind(self) -> KeyKind {
        match self {
            Stored::Register => KeyKind::Register,
            Stored::Barrier => KeyKind::Barrier,
            Stored::Latch => KeyKind::Latch,
            Stored::DoubleBarrier => KeyKind::DoubleBarrierRound,
            Stored::Record => KeyKind::Once,
            Stored::Schedule => KeyKind::ScheduleState,
        }
    }
}

impl fmt::Display for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Stored::Register => "register",
            Stored::Barrier => "barrier",
            Stored::Latch => "latch",
            Stored::DoubleBarrier => "double barrier",
            Stored::Record => "record",
            Stored::Schedule => "schedule",
        })
    }
}

impl Admin {
    /// Lists the stored data of the given kind, sorted by name. Only names that start with `prefix`
    /// are included.
    ///
    /// The prefix is matched as plain text. The list is not a consistent snapshot, so a name that
    /// is created or deleted during the call may or may not appear. The call sends one request per
    /// 1,000 matching names. For [`Stored::Record`], it sends one request per 1,000 records across
    /// all jobs, whether or not they match.
    ///
    /// If the first write to a name was interrupted, the name may be listed even though it has no
    /// value. You can remove it with the recipe's `delete` method, such as
    /// [`Register::delete`](crate::Register::delete). Even after you delete everything, a few
    /// internal keys remain, such as the namespace's format version.
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn stored(&self, stored: Stored, prefix: impl AsRef<str>) -> Result<Vec<String>, Error> {
        let kind = stored.kind();
        let prefix = prefix.as_ref();
        // The key's name is only used in errors.
        let key = KeyHandle::new(self.coordinator.clone(), kind, prefix);
        if let Some(layout) = self.layout {
            let detail = format!("the {layout} layout has no stored data");
            return Err(key.error(ErrorKind::Unsupported, "list", &detail));
        }

        let paths = key.list_registers("list", kind, prefix).await?;
        let mut names: Vec<_> = paths.iter().map(KeyPath::name).collect();
        if stored == Stored::Record {
            // A name without a slash is not a record; see `KeyKind::Once`.
            names.retain(|name| name.contains('/'));
        }
        names.sort_unstable();
        Ok(names)
    }
}
