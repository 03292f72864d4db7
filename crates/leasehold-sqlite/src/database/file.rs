//! The database file: its creation, its checks, and its identity.
//!
//! # Implementation
//!
//! 1. Closing any descriptor of the file cancels this process's SQLite locks. So only SQLite opens
//!    the file, except for the creation, which excludes all openings in this process.
//! 2. Nothing is written, not even beside the file, before its header has shown our application id.
//! 3. SQLite finds the log and its index by name, and a connection keeps the files that it has
//!    opened. So a session is valid only while all three names lead to its files.
//! 4. A deleted or replaced database leaves its log, which would damage the next database. So an
//!    opening removes such a log. Openings exclude each other by a lock on the sessions' directory.
//! 5. The index has the lock for writers, and the connections of a process share the index. So
//!    after its deletion, an opening waits until the older connections have closed. Across
//!    processes, their shared `flock` on the log shows that.
//! 6. SQLite's own checkpoint never catches up with steady writers, so the log would grow for ever.
//!    Above its limit, every writer first helps to empty the log. A long read of another program
//!    prevents that, so a writer soon gives up until the log has grown further.

use std::fs::{self, File, Metadata, Permissions};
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
use super::session_files::SessionFiles;
use crate::error::{DAMAGED, Failure, Result};

/// The version of `schema.sql`.
pub(crate) const FORMAT: u32 = 1;

/// The mark of our files in SQLite's header.
const APPLICATION_ID: i64 = u32::from_be_bytes(*b"Lhld") as i64;

/// A commit writes whole pages, and our rows are small.
const PAGE_BYTES: u32 = 1024;

/// The time for which the creator of a database may still be setting the modes of its files.
const CREATION_TIME: Duration = Duration::from_secs(3);

/// The size above which the log is emptied.
const MAX_LOG_BYTES: u64 = 4 << 20;

/// The longest time that a writer waits for an empty log.
const CHECKPOINT_TIME: Duration = Duration::from_millis(250);

/// The database, its log and the log's index.
type Identity = [Option<FileId>; 3];

/// The files of this process's connections.
static OPEN: Mutex<Vec<Weak<Identity>>> = Mutex::new(Vec::new());

/// An open and checked database.
pub(super) struct DatabaseFile {
    pub(super) connection: Connection,
    /// Has a shared `flock`, and is dropped after the connection.
    log: File,
    /// The size of the log when it could last not be emptied, or 0.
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
        let is_new = |file: Metadata| {
            let age = file.modified().ok().and_then(|time| time.elapsed().ok());
            file.len() == 0 && age.is_some_and(|age| age < CREATION_TIME)
        };
        let was_new = path.metadata().map_or(true, is_new);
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
        let found = real.metadata()?;
        if found.len() > 0 {
            check_ours(&real)?;
        }
        let beside = |suffix: &str| with_suffix(&real, suffix);
        let paths = [path.to_owned(), beside("-wal"), beside("-shm")];
        let sessions = SessionFiles::open(beside("-sessions"), found.clone())?;
        let opening = sessions.lock_directory()?;
        // SQLite would apply a log or a journal that a stranger has placed.
        let is_planted =
            |suffix: &&str| beside(suffix).symlink_metadata().is_ok_and(|file| !sessions.is_trusted(&file));
        if real.parent().is_some_and(location::is_public)
            && let Some(suffix) = ["-journal", "-wal", "-shm"].into_iter().find(is_planted)
        {
            let cause = format!("its file with the suffix {suffix} belongs to another user");
            return Err(Failure::Refused(
                PermissionDenied,
                cause,
                "use a directory that only trusted users can write",
            ));
        }
        remove_stale_log(&paths, &sessions)?;
        let before = paths.each_ref().map(|path| FileId::at(path));
        if OPEN.lock().iter().filter_map(Weak::upgrade).any(|open| open[0] == before[0] && *open != before) {
            return Err(Failure::Busy);
        }
        if let [_, Some(_), None] = before {
            open_log(&paths[1])?.try_lock()?;
        }
        let connection = connect(&real, before[1].is_some())?;
        let log_lock = open_log(&paths[1])?;
        log_lock.try_lock_shared()?;
        // SQLite copies only the mode of the database.
        paths[1..].iter().for_each(|path| drop(lchown(path, None, Some(found.gid()))));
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
            [Some(main), Some(log), Some(_)] if main == FileId::of(&found) => {
                file.sessions.record_log(log, main)?;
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
        let give_up_at = Instant::now() + CHECKPOINT_TIME;
        loop {
            let bytes = self.log.metadata()?.len();
            if bytes < self.stuck_log_bytes {
                self.stuck_log_bytes = 0;
            }
            if bytes <= MAX_LOG_BYTES.max(self.stuck_log_bytes + MAX_LOG_BYTES / 4) {
                return Ok(());
            }
            if Instant::now() >= give_up_at {
                self.stuck_log_bytes = bytes;
            } else if self.connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))
                != Ok(0)
            {
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }

    /// Checks that the file has not been deleted, replaced or overwritten with foreign data.
    pub(super) fn check_in_place(&mut self) -> Result<()> {
        let main = self.paths[0].metadata().map_err(|_| Failure::SessionEnded)?;
        let present = [Some(FileId::of(&main)), FileId::at(&self.paths[1]), FileId::at(&self.paths[2])];
        let modified = main.modified().ok();
        if present != *self.identity || (modified != self.checked_at && !is_ours(&self.paths[0])?) {
            return Err(Failure::SessionEnded);
        }
        self.checked_at = modified;
        Ok(())
    }
}

impl Drop for DatabaseFile {
    /// The last connection would copy its log into the database, and delete the log by name.
    fn drop(&mut self) {
        if self.check_in_place().is_err() {
            let _ = self.connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true);
        }
    }
}

/// Records that this process has the files open, until the result is dropped.
pub(super) fn register_open(paths: &[PathBuf; 3]) -> Arc<Identity> {
    let identity = Arc::new(paths.each_ref().map(|path| FileId::at(path)));
    let mut open = OPEN.lock();
    open.retain(|identity| identity.strong_count() > 0);
    open.push(Arc::downgrade(&identity));
    identity
}

pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    [path.as_os_str(), suffix.as_ref()].join("".as_ref()).into()
}

/// Connects for reading. `option` is a parameter of SQLite's URIs.
pub(super) fn connect_read_only(path: &Path, option: &str) -> Result<Connection> {
    let uri = format!("file:{}?{option}", percent_encode(path.as_os_str().as_bytes(), NON_ALPHANUMERIC));
    Ok(Connection::open_with_flags(uri, OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI)?)
}

pub(super) fn check_ours(path: &Path) -> Result<()> {
    if is_ours(path)? {
        return Ok(());
    }
    let cause = "the file is not a leasehold database".into();
    Err(Failure::Refused(InvalidConfig, cause, "use a separate file, such as locks.db"))
}

/// Returns `false` if the file has no tables yet. Fails for another format.
pub(super) fn has_tables(connection: &Connection) -> Result<bool> {
    match connection.query_row("PRAGMA user_version", [], |row| row.get::<_, i64>(0))? {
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
    File::open(path)
        .map_err(|error| if error.kind() == io::ErrorKind::NotFound { Failure::Busy } else { error.into() })
}

fn create_if_missing(path: &Path) -> Result<()> {
    let _open = OPEN.lock();
    let Some(directory) = path.parent().filter(|_| !path.is_symlink() && !path.exists()) else {
        return Ok(());
    };
    location::check_directory(directory, Access::WRITE_OK)?;
    const FOR_GROUP: u32 = 0o2020;
    let directory = directory.metadata()?;
    let mode = if directory.mode() & FOR_GROUP == FOR_GROUP { 0o660 } else { 0o600 };
    match File::options().write(true).create_new(true).mode(mode).open(path) {
        Ok(file) => {
            // Only root succeeds. A command of an administrator must not lock the owner out.
            let _ = fchown(&file, Some(directory.uid()), None);
            // The umask usually removes the group's permission to write.
            Ok(file.set_permissions(Permissions::from_mode(mode))?)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Reads the header. With `immutable`, SQLite takes no lock, recovers nothing and creates no file.
fn is_ours(path: &Path) -> Result<bool> {
    let connection = connect_read_only(path, "immutable=1")?;
    // Tolerates a header that a checkpoint has written before the last page.
    connection.execute_batch("PRAGMA writable_schema = ON")?;
    match connection.query_row("PRAGMA application_id", [], |row| row.get::<_, i64>(0)) {
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::NotADatabase) => Ok(false),
        id => Ok(id? == APPLICATION_ID),
    }
}

/// A log that was copied together with its database is a different file, and stays.
fn remove_stale_log([main, log, index]: &[PathBuf; 3], sessions: &SessionFiles) -> Result<()> {
    let main: Metadata = main.metadata()?;
    // A reader may have left an empty log.
    let is_of_a_reader =
        !index.exists() && log.metadata().is_ok_and(|log| log.len() == 0 && !sessions.is_trusted(&log));
    let is_stale =
        |log| main.len() == 0 || is_of_a_reader || sessions.is_log_of_another_file(log, FileId::of(&main));
    if FileId::at(log).is_none_or(is_stale) {
        for path in [index, log] {
            fs::remove_file(path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
        }
    }
    Ok(())
}

/// Connects, and creates the tables in an empty file.
fn connect(path: &Path, has_log: bool) -> Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    // Until the file has passed all checks, closing must not copy the log into the file.
    connection.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, has_log)?;
    // The caller repeats a busy request, with shorter delays than SQLite's.
    connection.busy_timeout(Duration::ZERO)?;
    connection.set_prepared_statement_cache_capacity(64);
    // Without `fullfsync`, macOS leaves a commit in the disk's cache.
    connection.execute_batch("PRAGMA fullfsync = ON; PRAGMA synchronous = FULL")?;
    // A long read of another program inflates the log.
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
