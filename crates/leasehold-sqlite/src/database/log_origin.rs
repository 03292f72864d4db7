//! Decides whether a write-ahead log belongs to the database next to it.
//!
//! Nothing in a log names its database. Applying it to another one corrupts that database, whereas
//! discarding it loses commits.
//!
//! # Implementation
//!
//! 1. Each session records the identities of the log and the database. A log with another identity
//!    was copied along with its database, so it belongs.
//! 2. A database with another identity may still be the same one. For example, overlayfs copies a
//!    file to its upper layer as soon as the file's mode changes. Before it writes, a session
//!    therefore records the [`Checkpoint`] that the log builds on, and the log belongs to any file
//!    at that checkpoint.
//! 3. An older or rebuilt file is a backup. A newer file is either unrelated, or its last user was
//!    killed before recording a checkpoint. In that case, or if there is no record, the log belongs
//!    only if overlayfs has made the copy.

use std::cmp::Ordering;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold_core::backend::file_lock::FileId;

use super::file::connect_immutable;
use super::location;
use super::session_files::SessionFiles;
use crate::error::Result;

/// The record with the identities of the most recent log and its database.
const LOG_RECORD: &str = "log";

/// The record with the database's latest [`Checkpoint`].
const CHECKPOINT_RECORD: &str = "checkpoint";

/// The database that a log was written for, compared with the one next to it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogOrigin {
    ThisFile,
    /// The file that this database was copied from.
    OriginalOfThisFile,
    AnotherDatabase,
}

/// The state of a database file without its log.
struct Checkpoint {
    /// Changes when `.backup` or `VACUUM` rebuilds the file.
    schema_version: i64,
    revision: i64,
}

impl Checkpoint {
    fn of(database: &Path) -> Result<Self> {
        let connection = connect_immutable(database)?;
        let number = |query: &str| connection.query_row(query, [], |row| row.get::<_, i64>(0));

        Ok(Self {
            schema_version: number("PRAGMA schema_version")?,
            revision: number("SELECT revision FROM sequence")?,
        })
    }

    fn recorded(sessions: &SessionFiles) -> Option<Self> {
        let record = sessions.read_record(CHECKPOINT_RECORD);
        let (schema_version, revision) = record.split_once(' ')?;
        Some(Self { schema_version: schema_version.parse().ok()?, revision: revision.parse().ok()? })
    }
}

pub(super) fn record_identities(sessions: &SessionFiles, log: FileId, database: FileId) -> Result<()> {
    sessions.write_record(LOG_RECORD, &format!("{log} {database}"))
}

pub(super) fn record_checkpoint(sessions: &SessionFiles, database: &Path) -> Result<()> {
    let Checkpoint { schema_version, revision } = Checkpoint::of(database)?;
    sessions.write_record(CHECKPOINT_RECORD, &format!("{schema_version} {revision}"))
}

impl LogOrigin {
    /// Finds the origin of `log`, which lies next to the file `database` at `path`. The path must
    /// not be a symbolic link.
    pub(super) fn find(sessions: &SessionFiles, log: FileId, database: FileId, path: &Path) -> Self {
        let record = sessions.read_record(LOG_RECORD);
        let Some(original) = record.strip_prefix(&format!("{log} ")) else { return Self::ThisFile };
        if original == database.to_string() {
            return Self::ThisFile;
        }

        let is_copy = match (Checkpoint::of(path), Checkpoint::recorded(sessions)) {
            (Ok(found), Some(recorded)) if found.schema_version != recorded.schema_version => false,
            (Ok(found), Some(recorded)) => match found.revision.cmp(&recorded.revision) {
                Ordering::Less => false,
                Ordering::Equal => true,
                Ordering::Greater => is_copied_up(path, database, original),
            },
            _ => is_copied_up(path, database, original),
        };
        if is_copy { Self::OriginalOfThisFile } else { Self::AnotherDatabase }
    }
}

/// Returns `true` if the file `database` at `path` is overlayfs's copy of the file with the
/// identity `original`.
///
/// Such a copy keeps the inode number, but a restored backup often reuses that number too. Only the
/// copy appears without changing its directory's modification time.
fn is_copied_up(path: &Path, database: FileId, original: &str) -> bool {
    let Some((original_inode, _)) = parse_identity(original) else { return false };
    let Some((inode, created)) = parse_identity(&database.to_string()) else { return false };
    let Some(directory) = path.parent() else { return false };
    let Ok(listing_changed) = directory.metadata().and_then(|found| found.modified()) else { return false };

    location::is_overlay(directory) && inode == original_inode && listing_changed < created
}

/// Returns the inode number and creation time in a [`FileId`]. The standard library can't read that
/// time on musl.
fn parse_identity(identity: &str) -> Option<(u64, SystemTime)> {
    let (inode, nanoseconds) = identity.split_once('-')?;
    let since_epoch = Duration::from_nanos(nanoseconds.parse().ok()?);
    Some((inode.parse().ok()?, UNIX_EPOCH + since_epoch))
}
