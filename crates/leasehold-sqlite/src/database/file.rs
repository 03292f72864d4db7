//! Creates and validates the database file, and tracks its identity.
//!
//! # Implementation
//!
//! 1. Closing any descriptor for the file releases this process's SQLite locks, so only SQLite
//!    opens the file. The one exception is when we create it, during which none of our connections
//!    in this process can open it.
//! 2. Nothing is written to the file, or even next to it, until we have found our application id in
//!    its header.
//! 3. SQLite finds the write-ahead log and its index by name, but a connection keeps using the
//!    files it originally opened. A session is therefore only valid while all three names still
//!    refer to those files.
//! 4. A deleted or replaced database leaves its log behind. That log would corrupt the next
//!    database, so it is [recognised](log_origin) and removed on open. A lock on the sessions
//!    directory ensures that connections open one at a time.
//! 5. The write lock lives in the index, which all connections in a process share. If the index is
//!    deleted, a new connection must therefore wait until the older ones have closed. Connections
//!    in other processes are detected through their shared `flock` on the log.
//! 6. SQLite's own checkpointing never catches up with a steady stream of writes, so the log would
//!    grow forever. Once the log exceeds its limit, every writer helps to empty it before writing.
//!    A long read by another program makes that impossible, in which case the writer soon gives up
//!    until the log has grown further.

use std::fs::TryLockError::WouldBlock;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use leasehold_core::backend::BackendErrorKind::{Corrupt, InvalidConfig, PermissionDenied, Unsupported};
use leasehold_core::backend::file_lock::FileId;
use leasehold_core::backend::sync::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;
use rusqlite::{Connection, ErrorCode, OpenFlags};
use rustix::fs::Access;

use super::location;
use super::log_origin::{self, LogOrigin};
use super::session_files::SessionFiles;
use crate::error::{DAMAGED, Failure, Result};

/// The version of `schema.sql`.
pub(crate) const FORMAT: u32 = 1;

/// Identifies our files in the SQLite header.
const APPLICATION_ID: i64 = u32::from_be_bytes(*b"Lhld") as i64;

/// A commit writes whole pages, and our rows are small.
const PAGE_BYTES: u32 = 1024;

/// How long a database's creator may take to set the file permissions.
const CREATION_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The size above which the log is emptied.
const MAX_LOG_BYTES: u64 = 4 << 20;

/// How long a writer waits, at most, for the log to be emptied.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(250);

/// The database, its log and the log's index.
type Identity = [Option<FileId>; 3];

/// The positions of the three files in an [`Identity`], and in an array of their paths.
const MAIN: usize = 0;
pub(super) const LOG: usize = 1;
pub(super) const INDEX: usize = 2;

/// The files that this process's connections have open.
static OPEN_FILES: Mutex<Vec<Weak<Identity>>> = Mutex::new(Vec::new());

/// An open and checked database.
pub(super) struct DatabaseFile {
    pub(super) connection: Connection,
    /// Holds a shared `flock` until after the connection has been dropped.
    log: File,
    /// The size of the log the last time it could not be emptied, or 0.
    stuck_log_bytes: u64,
    pub(super) sessions: SessionFiles,
    pub(super) clock_shift: i64,
    /// The configured path, which may be a symbolic link, and the paths of the log and the index.
    paths: [PathBuf; 3],
    identity: Arc<Identity>,
    /// The file's modification time at the last check of its header.
    checked_at: Option<SystemTime>,
}

impl DatabaseFile {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let was_new = is_missing_or_new(path);
        match Self::try_open(path) {
            Err(failure) if failure.is_denied() && was_new && path.exists() => Err(Failure::Busy),
            opened => opened,
        }
    }

    fn try_open(path: &Path) -> Result<Self> {
        let clock_shift = location::clock_shift()?;
        create_if_missing(path)?;

        let real = path.canonicalize()?;
        location::check_file(&real, Access::WRITE_OK)?;
        location::check_directory(real.parent().unwrap_or(&real), Access::WRITE_OK)?;
        let found_id = FileId::at(&real);
        let found = real.metadata()?;
        if found.len() > 0 {
            check_ours(&real)?;
        }

        let beside = |suffix: &str| with_suffix(&real, suffix);
        let paths = [path.to_owned(), beside("-wal"), beside("-shm")];
        let sessions = SessionFiles::open(beside("-sessions"), found.clone())?;
        let opening = sessions.lock_directory()?;
        if real.parent().is_some_and(location::is_public) {
            check_nothing_planted(&real, &sessions)?;
        }
        remove_stale_log([&real, &paths[LOG], &paths[INDEX]], &sessions)?;

        let before = paths.each_ref().map(|path| FileId::at(path));
        let has_older_connection = OPEN_FILES
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|open| open[MAIN] == before[MAIN] && *open != before);
        if has_older_connection {
            return Err(Failure::Busy);
        }

        let has_log = before[LOG].is_some();
        if has_log && before[INDEX].is_none() {
            open_log(&paths[LOG])?.try_lock()?;
        }

        let connection = connect(&real, has_log)?;
        let log_lock = open_log(&paths[LOG])?;
        log_lock.try_lock_shared()?;
        // SQLite copies only the mode of the database.
        for path in [&paths[LOG], &paths[INDEX]] {
            let _ = lchown(path, None, Some(found.gid()));
        }

        let identity = register_open(&paths);
        let file = Self {
            connection,
            log: log_lock,
            stuck_log_bytes: 0,
            sessions,
            clock_shift,
            paths,
            identity,
            checked_at: None,
        };
        match *file.identity {
            [Some(main), Some(log), Some(_)] if Some(main) == found_id => {
                log_origin::record_identities(&file.sessions, log, main)?;
            }
            _ => return Err(Failure::Busy),
        }
        drop(opening);

        let verdict: String = file.connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0))?;
        if verdict != "ok" {
            return Err(Failure::Refused(Corrupt, format!("the file is damaged: {verdict}"), DAMAGED));
        }

        file.connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
        Ok(file)
    }

    /// Empties a log that is above its limit.
    pub(super) fn limit_log(&mut self) -> Result<()> {
        let give_up_at = Instant::now() + CHECKPOINT_TIMEOUT;
        loop {
            let bytes = self.log.metadata()?.len();
            if bytes < self.stuck_log_bytes {
                self.stuck_log_bytes = 0;
            }

            let limit = MAX_LOG_BYTES.max(self.stuck_log_bytes + MAX_LOG_BYTES / 4);
            if bytes <= limit {
                return Ok(());
            }
            if Instant::now() >= give_up_at {
                self.stuck_log_bytes = bytes;
                continue;
            }

            let busy_flag =
                self.connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0));
            if busy_flag != Ok(0) {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }

    /// Checks that the file has not been deleted, replaced or overwritten with foreign data, and
    /// records any new checkpoint.
    pub(super) fn check_not_replaced(&mut self) -> Result<()> {
        let main = self.paths[MAIN].metadata().map_err(|_| Failure::SessionEnded)?;
        let present = self.paths.each_ref().map(|path| FileId::at(path));
        if present != *self.identity {
            return Err(Failure::SessionEnded);
        }

        let modified = main.modified().ok();
        if modified != self.checked_at {
            let has_our_header = is_ours(&self.paths[MAIN])?;
            if !has_our_header {
                return Err(Failure::SessionEnded);
            }

            // A full disk must not stop renewals.
            let _ = log_origin::record_checkpoint(&self.sessions, &self.paths[MAIN]);
        }

        self.checked_at = modified;
        Ok(())
    }
}

impl Drop for DatabaseFile {
    /// The last connection would copy its log into the database, and delete the log by name.
    fn drop(&mut self) {
        let is_in_place = self.check_not_replaced().is_ok();
        if !is_in_place {
            let _ = self.connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
        }
    }
}

/// Returns `true` if the database's creator may still be setting the file permissions.
fn is_missing_or_new(path: &Path) -> bool {
    let Ok(file) = path.metadata() else { return true };
    let Ok(modified) = file.modified() else { return false };
    let Ok(age) = modified.elapsed() else { return false };

    file.len() == 0 && age < CREATION_GRACE_PERIOD
}

/// SQLite would apply a log or a journal planted by another user.
fn check_nothing_planted(database: &Path, sessions: &SessionFiles) -> Result<()> {
    for suffix in ["-journal", "-wal", "-shm"] {
        let Ok(file) = with_suffix(database, suffix).symlink_metadata() else { continue };
        if !sessions.is_trusted(&file) {
            let cause = format!("its {suffix} file belongs to another user");
            let remedy = "use a directory that only trusted users can write to";
            return Err(Failure::Refused(PermissionDenied, cause, remedy));
        }
    }
    Ok(())
}

/// Records that this process has the files open, until the result is dropped.
pub(super) fn register_open(paths: &[PathBuf; 3]) -> Arc<Identity> {
    let identity = Arc::new(paths.each_ref().map(|path| FileId::at(path)));
    let mut open = OPEN_FILES.lock();
    open.retain(|identity| identity.strong_count() > 0);
    open.push(Arc::downgrade(&identity));
    identity
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    [path.as_os_str(), suffix.as_ref()].join("".as_ref()).into()
}

/// Opens a read-only connection. `option` is an SQLite URI parameter.
pub(super) fn connect_read_only(path: &Path, option: &str) -> Result<Connection> {
    let encoded = percent_encode(path.as_os_str().as_bytes(), NON_ALPHANUMERIC);
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    Ok(Connection::open_with_flags(format!("file:{encoded}?{option}"), flags)?)
}

pub(super) fn check_ours(path: &Path) -> Result<()> {
    if is_ours(path)? {
        return Ok(());
    }

    let cause = "the file is not a leasehold database".into();
    Err(Failure::Refused(InvalidConfig, cause, "use a separate file, such as locks.db"))
}

/// Returns `false` if the file has no tables yet. Fails if it uses a different format.
pub(super) fn has_tables(connection: &Connection) -> Result<bool> {
    let format: i64 = connection.query_row("PRAGMA user_version", [], |row| row.get(0))?;
    match format {
        0 => Ok(false),
        found if found == i64::from(FORMAT) => Ok(true),
        found => {
            let cause = format!("the file has format {found}, but this build supports only format {FORMAT}");
            Err(Failure::Refused(Unsupported, cause, "use the same version in all processes"))
        }
    }
}

/// The last connection deletes the log when it closes, which can happen at any time.
fn open_log(path: &Path) -> Result<File> {
    match File::open(path) {
        Ok(log) => Ok(log),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(Failure::Busy),
        Err(error) => Err(error.into()),
    }
}

fn create_if_missing(path: &Path) -> Result<()> {
    /// The setgid and group write bits.
    const FOR_GROUP: u32 = 0o2020;

    let _open = OPEN_FILES.lock();
    let Some(directory) = path.parent() else { return Ok(()) };
    if path.is_symlink() || path.exists() {
        return Ok(());
    }

    location::check_directory(directory, Access::WRITE_OK)?;
    let directory = directory.metadata()?;
    let is_for_group = directory.mode() & FOR_GROUP == FOR_GROUP;
    let mode = if is_for_group { 0o660 } else { 0o600 };

    match File::options().write(true).create_new(true).mode(mode).open(path) {
        Ok(file) => {
            // This only succeeds for root. A command run by an administrator must not lock the
            // owner out.
            let _ = fchown(&file, Some(directory.uid()), None);
            // The umask usually clears the group write bit.
            Ok(file.set_permissions(Permissions::from_mode(mode))?)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Opens the database without its log. SQLite doesn't take locks, run recovery or create files.
pub(super) fn connect_immutable(path: &Path) -> Result<Connection> {
    let connection = connect_read_only(path, "immutable=1")?;
    // Tolerates a header that a checkpoint has written before the last page.
    connection.execute_batch("PRAGMA writable_schema = ON")?;
    Ok(connection)
}

/// Reads the header.
fn is_ours(path: &Path) -> Result<bool> {
    let connection = connect_immutable(path)?;
    let id = connection.query_row("PRAGMA application_id", [], |row| row.get::<_, i64>(0));
    match id {
        Ok(id) => Ok(id == APPLICATION_ID),
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::NotADatabase) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn remove_stale_log([main, log, index]: [&Path; 3], sessions: &SessionFiles) -> Result<()> {
    let is_empty = main.metadata()?.len() == 0;
    let main_id = FileId::at(main).ok_or(Failure::Busy)?;
    // A reader may have left an empty log.
    let is_of_a_reader =
        !index.exists() && log.metadata().is_ok_and(|log| log.len() == 0 && !sessions.is_trusted(&log));
    if let Some(log_id) = FileId::at(log) {
        let is_foreign = match LogOrigin::find(sessions, log_id, main_id, main) {
            LogOrigin::ThisFile => false,
            // A connection to the original would copy the log's commits into the wrong file.
            LogOrigin::OriginalOfThisFile => matches!(open_log(log)?.try_lock(), Err(WouldBlock)),
            LogOrigin::AnotherDatabase => true,
        };
        if !is_empty && !is_of_a_reader && !is_foreign {
            return Ok(());
        }
    }

    for path in [index, log] {
        match fs::remove_file(path) {
            Err(error) if path.exists() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// Connects to the database, creating the tables if the file is empty.
fn connect(path: &Path, has_log: bool) -> Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;

    // Until the file has passed all checks, closing must not copy the log into the file.
    connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_log)?;
    // The caller retries when the database is busy, with shorter delays than SQLite would use.
    connection.busy_timeout(Duration::ZERO)?;
    connection.set_prepared_statement_cache_capacity(64);
    // Without `fullfsync`, macOS leaves a commit in the disk's cache.
    connection.execute_batch("PRAGMA fullfsync = ON; PRAGMA synchronous = FULL")?;
    // A long read by another program inflates the log.
    connection.query_row(&format!("PRAGMA journal_size_limit = {MAX_LOG_BYTES}"), [], |_| Ok(()))?;

    if !has_tables(&connection)? {
        let schema = include_str!("../schema.sql");
        // The header is written before there is a log, so `is_ours` finds the id.
        connection.execute_batch(&format!(
            "PRAGMA page_size = {PAGE_BYTES}; BEGIN; PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {FORMAT}; {schema} COMMIT"
        ))?;
    }

    connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    // The first read opens the log.
    connection.query_row("PRAGMA user_version", [], |_| Ok(()))?;
    Ok(connection)
}
