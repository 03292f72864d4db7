//! One-off reads of the database, for users who may not have write permission.
//!
//! # Implementation
//!
//! If the log and index are missing, SQLite creates them even for a read. If the reader owned those
//! files, the database's owner could no longer write.
//!
//! 1. Without a log, no session is open and the database is complete. It is read as *immutable*,
//!    which creates nothing and takes no lock. The result is valid only if nothing has changed.
//! 2. If there is a log, a user without write permission opens the index read-only. Other users
//!    must not do so, because the index is shared with this process's sessions.
//! 3. The last session can delete the log just before SQLite opens it. The reader then removes the
//!    empty log that it has created, as does the next session.
//! 4. The connection closes after the read, so an idle reader never delays a session.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::Access;
use rustix::process::geteuid;

use leasehold_core::backend::file_lock::FileId;

use super::file::{INDEX, LOG, check_ours, connect_read_only, has_tables, register_open, with_suffix};
use super::location;
use super::log_origin::LogOrigin;
use super::session_files::SessionFiles;
use super::transaction::Transaction;
use crate::error::{Failure, Result};

/// Runs `work` in a read transaction. A missing or empty file gives the default value.
pub(crate) fn read<T: Default>(path: &Path, work: impl Fn(&Transaction<'_>) -> Result<T>) -> Result<T> {
    let real = match path.canonicalize() {
        Ok(real) => real,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let Some(directory) = path.parent() else { return Err(error.into()) };
            location::check_directory(directory, Access::EXEC_OK)?;
            return Ok(T::default());
        }
        Err(error) => return Err(error.into()),
    };

    location::check_file(&real, Access::READ_OK)?;
    location::check_directory(real.parent().unwrap_or(&real), Access::EXEC_OK)?;
    let database = real.metadata()?;
    let database_id = FileId::at(&real).ok_or(Failure::Busy)?;
    if database.len() == 0 {
        return Ok(T::default());
    }

    let sessions = &SessionFiles { directory: with_suffix(&real, "-sessions"), database };
    let paths = ["", "-wal", "-shm"].map(|suffix| with_suffix(&real, suffix));
    let before = register_open(&paths);

    let is_current = |log| LogOrigin::find(sessions, log, database_id, &real) != LogOrigin::AnotherDatabase;
    let is_in_use = || before[INDEX].is_some() || paths[LOG].metadata().is_ok_and(|log| log.len() > 0);
    let has_log = before[LOG].is_some_and(is_current) && is_in_use();
    let may_write = location::check_file(&real, Access::WRITE_OK).is_ok();
    let option = if !has_log {
        "immutable=1"
    } else if may_write {
        "mode=ro"
    } else {
        "readonly_shm=1"
    };

    let result = connect_and_read(&real, option, sessions, &work);

    let after = paths.each_ref().map(|path| FileId::at(path));
    if after != *before {
        for path in [&paths[LOG], &paths[INDEX]] {
            share_or_remove(path, sessions, may_write);
        }
        return Err(Failure::Busy);
    }

    let was_written = real.metadata()?.modified().ok() != sessions.database.modified().ok();
    match result {
        _ if !has_log && was_written => Err(Failure::Busy),
        // The first session is creating the tables, or is rebuilding the index.
        Err(_) if with_suffix(&real, "-journal").exists() => Err(Failure::Busy),
        Err(Failure::Sqlite(error)) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::ReadOnly) => {
            Err(Failure::Busy)
        }
        result => result,
    }
}

fn connect_and_read<T: Default>(
    path: &Path,
    option: &str,
    sessions: &SessionFiles,
    work: &impl Fn(&Transaction<'_>) -> Result<T>,
) -> Result<T> {
    check_ours(path)?;
    let connection = &connect_read_only(path, option)?;
    let clock_shift = location::clock_shift()?;
    connection.busy_timeout(Duration::ZERO)?;

    let tx = Transaction { connection, sessions, clock_shift, session: "", removed: Default::default() };
    tx.execute("BEGIN", [])?;
    if has_tables(connection)? { work(&tx) } else { Ok(T::default()) }
}

/// Ensures that any log or index created by the read doesn't lock writers out.
fn share_or_remove(path: &Path, sessions: &SessionFiles, may_write: bool) {
    let Ok(file) = path.symlink_metadata() else { return };
    if file.uid() != geteuid().as_raw() {
        return;
    }

    if may_write {
        // SQLite copies only the mode of the database.
        let _ = lchown(path, None, Some(sessions.database.gid()));
    } else if file.len() == 0 && !sessions.is_trusted(&file) {
        let _ = fs::remove_file(path);
    }
}
