//! The operations of a history.

use leasehold_core::FencingToken;
use leasehold_core::backend::Mode;
use serde::{Deserialize, Serialize};

use super::as_text;
use super::event::OpId;

/// The error of a fenced resource that has seen a higher token.
pub const STALE: &str = "Stale";

/// The error of an operation that the caller cancelled, by a drop or by its own timeout.
pub const CANCELLED: &str = "Cancelled";

/// The request of an operation.
///
/// Locks, resources and registers have unique names, such as full paths. The modes show the kind of
/// lock: a mutex or an election is held exclusively, a semaphore in permits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub enum Call {
    /// Acquires a lock, a leadership or permits.
    Acquire {
        /// The lock's name.
        lock: String,
        /// The requested mode.
        #[serde(with = "as_text")]
        mode: Mode,
        /// `true` for a `try_lock`, which does not wait.
        only_if_free: bool,
    },
    /// Releases a hold.
    Release {
        /// The operation that acquired the hold.
        hold: OpId,
    },
    /// Downgrades a writer to a reader.
    Downgrade {
        /// The operation that acquired the hold.
        hold: OpId,
    },
    /// Reads a resource protected by a lock.
    Read {
        /// The resource's name.
        resource: String,
        /// The token of the hold.
        #[serde(with = "as_text")]
        token: FencingToken,
        /// `true` if the hold is shared.
        shared: bool,
    },
    /// Replaces the value of a resource protected by a lock.
    Write {
        /// The resource's name.
        resource: String,
        /// The token of the hold.
        #[serde(with = "as_text")]
        token: FencingToken,
        /// The version last read or written during the hold.
        based_on: u64,
        /// The new value.
        value: u64,
    },
    /// Reads a versioned register.
    RegisterRead {
        /// The register's name.
        register: String,
    },
    /// Writes a versioned register.
    RegisterWrite {
        /// The register's name.
        register: String,
        /// The new value.
        value: String,
        /// The required version; 0 requires an absent register.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        if_version: Option<u64>,
    },
}

impl Call {
    /// Returns the operation's name.
    pub fn name(&self) -> &'static str {
        match self {
            Call::Acquire { only_if_free: false, .. } => "acquire",
            Call::Acquire { only_if_free: true, .. } => "try",
            Call::Release { .. } => "release",
            Call::Downgrade { .. } => "downgrade",
            Call::Read { .. } => "read",
            Call::Write { .. } => "write",
            Call::RegisterRead { .. } => "register_read",
            Call::RegisterWrite { .. } => "register_write",
        }
    }
}

/// The result of a completed operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// The lock was granted.
    Granted {
        /// The fencing token. A semaphore's token cannot fence, but is checked too.
        #[serde(with = "as_text")]
        token: FencingToken,
        /// The holder's session, if known. Its deadlines apply to the hold.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        session: Option<String>,
    },
    /// A non-blocking attempt found the lock held.
    Busy,
    /// A release or a downgrade succeeded.
    Done,
    /// A resource accepted a read.
    Value {
        /// The number of writes accepted so far.
        version: u64,
        /// The value.
        value: u64,
    },
    /// A resource accepted a write, or a register was written.
    Written {
        /// The new version.
        version: u64,
    },
    /// A register was read.
    Register {
        /// The version; 0 if the register is absent.
        version: u64,
        /// The value; `None` if the register is absent.
        #[serde(skip_serializing_if = "Option::is_none", default)]
        value: Option<String>,
    },
    /// A register was not written because its version differs.
    VersionDiffers,
}
