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
//!    killed before recording a checkpoint. In that case, the log belongs only if the file has kept
//!    its inode number and modification time, as it does on overlayfs.

use std::cmp::Ordering;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use leasehold_core::backend::file_lock::FileId;

use super::file::connect_immutable;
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
    /// Finds the origin of `log`, which lies next to the file `database` at `path`.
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
                Ordering::Greater => is_copied_up(&sessions.database, original),
            },
            _ => is_copied_up(&sessions.database, original),
        };
        if is_copy { Self::OriginalOfThisFile } else { Self::AnotherDatabase }
    }
}

/// Returns `true` if `file` looks like overlayfs's copy of the file with the identity `original`.
fn is_copied_up(file: &Metadata, original: &str) -> bool {
    let has_same_inode = original.starts_with(&format!("{}-", file.ino()));

    // A new file can reuse the inode number, but is written after its creation.
    match (file.created(), file.modified()) {
        (Ok(created), Ok(modified)) => has_same_inode && modified < created,
        _ => has_same_inode,
    }
}
