//! Listing of the data that outlives sessions.

use std::fmt;

use super::Admin;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::error::{Error, ErrorKind};

/// A kind of data kept in the service until its deletion, for [`Admin::stored`].
///
/// Equal names of different kinds are independent.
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
    /// The records of [`Once`](crate::Once), named `<job>/<occurrence>` like their locks. In the
    /// job's name, `%` is written as `%25` and `/` as `%2F`. An expired record is listed until
    /// its removal.
    Record,
    /// The states of schedules.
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

    fn kind(self) -> KeyKind {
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
    /// Returns the sorted names of `stored` data that start with `prefix`, which is plain text.
    ///
    /// The list is no snapshot: a name created or deleted during the call may be missing or
    /// listed. The call costs a request per 1,000 matching names, or per 1,000 records of all jobs.
    ///
    /// After an interrupted first write, a name can be listed without a value. The
    /// recipe's `delete` removes the name, for example
    /// [`Register::delete`](crate::Register::delete).
    ///
    /// # Errors
    /// Same as [`Admin::contenders`].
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
            // A name without a slash is the pointer to a job's latest record.
            names.retain(|name| name.contains('/'));
        }
        names.sort_unstable();
        Ok(names)
    }
}
