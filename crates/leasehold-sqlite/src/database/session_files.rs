//! The directory beside the database, with a lock file and a named pipe per session.
//!
//! # Implementation
//!
//! 1. A session keeps the [`file_lock`] of its lock file, and its row has the file's identity.
//! 2. A byte in the pipe only wakes the session sooner. So errors of a wake-up are ignored.
//! 3. The files are created inside the transaction that adds the session's row, and removed after
//!    the row. So at the start of a write transaction, a file without a row belongs to no session.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use leasehold_core::backend::BackendErrorKind::PermissionDenied;
use leasehold_core::backend::file_lock::{self, FileId};
use rustix::fs::{Access, AtFlags, CWD, OFlags, accessat};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::error::{Failure, Result};

/// The file that names the last log and its database.
const LOG_RECORD: &str = "log";

/// The open files of a session.
pub(crate) struct OwnFiles {
    pub(crate) lock: File,
    pub(crate) pipe: File,
}

pub(super) struct SessionFiles {
    pub(super) directory: PathBuf,
    /// The database, which gives each file its owner and mode.
    pub(super) database: Metadata,
}

impl SessionFiles {
    pub(super) fn open(directory: PathBuf, database: Metadata) -> Result<Self> {
        match DirBuilder::new().mode(0o700).create(&directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error.into()),
            _ => {}
        }
        // The files can end sessions and condemn the log, so only users of the database own them.
        let found = directory.symlink_metadata()?;
        let files = Self { directory, database };
        if files.is_trusted(&found) && found.is_dir() {
            // The database may have got another owner or mode. Not every user can follow.
            let _ = open(&files.directory, OFlags::DIRECTORY).and_then(|directory| files.share(&directory));
            match accessat(CWD, &files.directory, Access::WRITE_OK, AtFlags::EACCESS) {
                Err(Errno::ACCESS) => {}
                result => return Ok(result.map(|()| files).map_err(io::Error::from)?),
            }
        }
        let cause = "its directory with the suffix -sessions belongs to another user".into();
        Err(Failure::Refused(
            PermissionDenied,
            cause,
            "stop all processes of the file, and delete this directory",
        ))
    }

    /// Returns `true` if the owner of a file may also write the database.
    pub(super) fn is_trusted(&self, file: &Metadata) -> bool {
        let database = &self.database;
        let mode = self.database.mode();
        [0, database.uid()].contains(&file.uid())
            || (mode & 0o020 != 0 && (file.gid() == database.gid() || file.uid() == geteuid().as_raw()))
            || mode & 0o002 != 0
    }

    /// Excludes all further openings of the database, until the result is dropped.
    pub(super) fn lock_directory(&self) -> Result<File> {
        let directory = open(&self.directory, OFlags::DIRECTORY)?;
        directory.try_lock()?;
        Ok(directory)
    }

    pub(super) fn record_log(&self, log: FileId, database: FileId) -> Result<()> {
        let path = self.directory.join(LOG_RECORD);
        let record = format!("{log} {database}");
        if self.recorded_log() != record {
            let _ = fs::remove_file(&path);
            self.create(&path)?.write_all(record.as_bytes())?;
        }
        Ok(())
    }

    pub(super) fn is_log_of_another_file(&self, log: FileId, database: FileId) -> bool {
        self.recorded_log().strip_prefix(&format!("{log} ")).is_some_and(|id| id != database.to_string())
    }

    fn recorded_log(&self) -> String {
        let mut record = String::new();
        let file = open(&self.directory.join(LOG_RECORD), OFlags::RDONLY);
        let _ = file.and_then(|file| file.take(200).read_to_string(&mut record));
        record
    }

    pub(super) fn create_for(&self, session: &str) -> io::Result<OwnFiles> {
        let lock = self.create(&self.path(session, "lock"))?;
        lock.try_lock()?;
        nix::unistd::mkfifo(&self.path(session, "pipe"), nix::sys::stat::Mode::S_IRWXU)?;
        let pipe = self.open_pipe(session)?;
        self.share(&pipe)?;
        Ok(OwnFiles { lock, pipe })
    }

    /// Returns whether a process has the session's file lock, or `None` if this is unknown.
    pub(super) fn probe(&self, session: &str, lock_file: &str) -> Option<bool> {
        let file = open(&self.path(session, "lock"), OFlags::RDONLY).ok()?;
        file_lock::probe(&file).filter(|is_locked| {
            *is_locked || file.metadata().is_ok_and(|found| FileId::of(&found).to_string() == lock_file)
        })
    }

    pub(super) fn wake(&self, session: &str) {
        let _ = self.open_pipe(session).and_then(|mut pipe| pipe.write(&[0]));
    }

    pub(super) fn remove(&self, session: &str) {
        if session.len() == 32 && session.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            let _ = ["lock", "pipe"].map(|extension| fs::remove_file(self.path(session, extension)));
        }
    }

    pub(super) fn remove_except(&self, kept: &[String]) {
        for file in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            if let Some((session, _)) = file.file_name().to_string_lossy().split_once('.')
                && !kept.iter().any(|id| id == session)
            {
                self.remove(session);
            }
        }
    }

    fn path(&self, session: &str, extension: &str) -> PathBuf {
        self.directory.join(format!("{session}.{extension}"))
    }

    /// Opens both ends, so a reader never sees the end and a writer never gets SIGPIPE.
    fn open_pipe(&self, session: &str) -> io::Result<File> {
        let pipe = open(&self.path(session, "pipe"), OFlags::RDWR)?;
        if pipe.metadata()?.file_type().is_fifo() { Ok(pipe) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        let file = open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        self.share(&file)?;
        Ok(file)
    }

    /// Gives a file to the users of the database. Only root can change the owner.
    fn share(&self, file: &File) -> io::Result<()> {
        let owner = Some(self.database.uid());
        let group = Some(self.database.gid());
        let _ = fchown(file, owner, group).or_else(|_| fchown(file, None, group));
        let mode = self.database.mode() & 0o666;
        let search = if file.metadata()?.is_dir() { (mode & 0o444) >> 2 } else { 0 };
        file.set_permissions(Permissions::from_mode(mode | search))
    }
}

/// Opens a file without following a link that another user may have placed.
fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    file_lock::open_at(CWD, path, flags.bits())
}
