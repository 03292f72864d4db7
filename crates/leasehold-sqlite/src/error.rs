//! Maps each failure to an error kind and a suggested fix.

use std::fs::TryLockError;
use std::io;
use std::path::Path;

use leasehold_core::backend::{BackendError, BackendErrorKind, Idempotency};
use rusqlite::ErrorCode;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// A request failure, before the operation and file names have been added.
#[derive(Debug)]
pub(crate) enum Failure {
    Sqlite(rusqlite::Error),
    Io(io::Error),
    /// A cause and a suggested fix.
    Refused(BackendErrorKind, String, &'static str),
    /// Another session is writing. Nothing was changed.
    Busy,
    SessionEnded,
}

const BUSY: &str = "look for a stopped process, or an open transaction in the sqlite3 shell";
const DENIED: &str = "this user must be able to write to the file and its directory";
const FULL: &str = "check the disk's free space and the limit on open files";
const MISSING: &str = "specify a file in an existing directory, as in sqlite:///ABSOLUTE/PATH?namespace=NAME";
pub(crate) const DAMAGED: &str = "stop all processes that use the file, delete it along with its -wal \
                                  and -shm files, and restore a backup if you have one; jobs that \
                                  it doesn't record may run again";

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error_code() {
            Some(ErrorCode::DatabaseBusy | ErrorCode::FileLockingProtocolFailed) => Self::Busy,
            _ => Self::Sqlite(error),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<TryLockError> for Failure {
    fn from(error: TryLockError) -> Self {
        match error {
            TryLockError::WouldBlock => Self::Busy,
            TryLockError::Error(error) => Self::Io(error),
        }
    }
}

impl Failure {
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, Self::Refused(BackendErrorKind::PermissionDenied, ..))
            || matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::PermissionDenied)
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, Self::Sqlite(error) if error.sqlite_error_code() == Some(ErrorCode::DiskFull))
    }

    pub(crate) fn describe(self, what: &str, path: &Path, idempotency: Idempotency) -> BackendError {
        use BackendErrorKind::{Corrupt, InvalidConfig, PermissionDenied, Unavailable};

        let (cause, (kind, remedy)) = match self {
            Self::SessionEnded => return BackendError::session_ended(what),
            Self::Refused(kind, cause, remedy) => (cause, (kind, remedy)),
            Self::Busy => ("another connection is keeping the file locked".into(), (Unavailable, BUSY)),
            // These errors come from outside SQLite, and precede the commit.
            Self::Io(error) => {
                use io::ErrorKind as Io;
                let class = match error.kind() {
                    Io::PermissionDenied | Io::ReadOnlyFilesystem => (PermissionDenied, DENIED),
                    Io::NotFound | Io::NotADirectory | Io::InvalidFilename | Io::InvalidInput => {
                        (InvalidConfig, MISSING)
                    }
                    _ => (Unavailable, FULL),
                };
                (error.to_string(), class)
            }
            Self::Sqlite(error) => {
                let class = match error.sqlite_error_code() {
                    Some(ErrorCode::ReadOnly | ErrorCode::PermissionDenied) => (PermissionDenied, DENIED),
                    Some(ErrorCode::DiskFull | ErrorCode::CannotOpen) => (Unavailable, FULL),
                    // The commit may have reached the disk.
                    Some(ErrorCode::SystemIoFailure | ErrorCode::OutOfMemory) => {
                        (idempotency.no_response_kind(), FULL)
                    }
                    // Damaged pages, missing tables, and values of a wrong type.
                    _ => (Corrupt, DAMAGED),
                };
                (error.to_string(), class)
            }
        };

        BackendError::new(kind, format!("{what}: {}: {cause}", path.display())).with_remedy(kind, remedy)
    }
}
