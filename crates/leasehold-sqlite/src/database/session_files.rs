//! The directory next to the database, with a lock file and a named pipe per session.
//!
//! # Implementation
//!
//! 1. Each session holds a [`file_lock`] on its own lock file. The session's database row records
//!    that file's identity.
//! 2. A byte in the pipe only wakes the session sooner, so wake-up errors are ignored.
//! 3. The files are created inside the transaction that adds the session's row, and removed after
//!    the row. This means that at the start of a write transaction, a file without a row belongs to
//!    no session.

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

/// The maximum number of bytes to read from a record.
const MAX_RECORD_BYTES: u64 = 200;

/// The number of hexadecimal digits in the ID of a session.
const SESSION_ID_DIGITS: usize = 32;

const ROOT_UID: u32 = 0;

/// The state of a session's file lock.
pub(super) enum FileLockState {
    /// A process has the lock.
    Locked,
    /// The session's original file is unlocked, which proves that the session has ended.
    Released,
    /// The file is missing, has been replaced, or cannot be probed.
    Unknown,
}

/// The open files of a session.
pub(crate) struct OwnFiles {
    pub(crate) lock: File,
    pub(crate) pipe: File,
}

pub(super) struct SessionFiles {
    pub(super) directory: PathBuf,
    /// The database's metadata, from which each file takes its owner and mode.
    pub(super) database: Metadata,
}

impl SessionFiles {
    pub(super) fn open(directory: PathBuf, database: Metadata) -> Result<Self> {
        match DirBuilder::new().mode(0o700).create(&directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error.into()),
            _ => {}
        }

        // Whoever controls these files can end sessions and cause the log to be deleted, so only
        // users of the database may own them.
        let found = directory.symlink_metadata()?;
        let files = Self { directory, database };
        if files.is_trusted(&found) && found.is_dir() {
            // The database's owner or mode may have changed. Not every user is allowed to update
            // the directory to match.
            if let Ok(directory) = open(&files.directory, OFlags::DIRECTORY) {
                let _ = files.share(&directory);
            }

            match accessat(CWD, &files.directory, Access::WRITE_OK, AtFlags::EACCESS) {
                Ok(()) => return Ok(files),
                Err(Errno::ACCESS) => {}
                Err(error) => return Err(Failure::Io(error.into())),
            }
        }

        let cause = "its -sessions directory belongs to another user".into();
        Err(Failure::Refused(
            PermissionDenied,
            cause,
            "stop all processes that use the file, then delete that directory",
        ))
    }

    /// Returns `true` if the owner of a file may also write the database.
    pub(super) fn is_trusted(&self, file: &Metadata) -> bool {
        let database = &self.database;
        let group_may_write = database.mode() & 0o020 != 0;
        let all_may_write = database.mode() & 0o002 != 0;

        let is_root_or_owner = [ROOT_UID, database.uid()].contains(&file.uid());
        let is_in_group = || file.gid() == database.gid() || file.uid() == geteuid().as_raw();
        is_root_or_owner || (group_may_write && is_in_group()) || all_may_write
    }

    /// Prevents anyone else from opening the database until the result is dropped.
    pub(super) fn lock_directory(&self) -> Result<File> {
        let directory = open(&self.directory, OFlags::DIRECTORY)?;
        directory.try_lock()?;
        Ok(directory)
    }

    /// Replaces the content of the small file `name`, unless it is up to date.
    pub(super) fn write_record(&self, name: &str, record: &str) -> Result<()> {
        let path = self.directory.join(name);
        if self.read_record(name) != record {
            let _ = fs::remove_file(&path);
            self.create(&path)?.write_all(record.as_bytes())?;
        }
        Ok(())
    }

    /// Returns an empty string if the record can't be read.
    pub(super) fn read_record(&self, name: &str) -> String {
        let mut record = String::new();
        let file = open(&self.directory.join(name), OFlags::RDONLY);
        if let Ok(file) = file {
            let _ = file.take(MAX_RECORD_BYTES).read_to_string(&mut record);
        }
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

    /// Probes the session's file lock. `lock_file` is the file's identity in the session's row.
    pub(super) fn probe(&self, session: &str, lock_file: &str) -> FileLockState {
        let Ok(file) = open(&self.path(session, "lock"), OFlags::RDONLY) else {
            return FileLockState::Unknown;
        };
        let Some(is_locked) = file_lock::probe(&file) else { return FileLockState::Unknown };
        if is_locked {
            return FileLockState::Locked;
        }

        let is_same_file = FileId::of(&file).is_ok_and(|found| found.to_string() == lock_file);
        if is_same_file { FileLockState::Released } else { FileLockState::Unknown }
    }

    pub(super) fn wake(&self, session: &str) {
        if let Ok(mut pipe) = self.open_pipe(session) {
            let _ = pipe.write(&[0]);
        }
    }

    pub(super) fn remove(&self, session: &str) {
        let is_session_id =
            session.len() == SESSION_ID_DIGITS && session.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_session_id {
            return;
        }

        for extension in ["lock", "pipe"] {
            let _ = fs::remove_file(self.path(session, extension));
        }
    }

    pub(super) fn remove_except(&self, kept: &[String]) {
        let Ok(files) = fs::read_dir(&self.directory) else { return };

        for file in files.flatten() {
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

    /// Opens both ends of the pipe, so that a reader never sees EOF and a writer never gets
    /// SIGPIPE.
    fn open_pipe(&self, session: &str) -> io::Result<File> {
        let pipe = open(&self.path(session, "pipe"), OFlags::RDWR)?;
        let is_fifo = pipe.metadata()?.file_type().is_fifo();
        if is_fifo { Ok(pipe) } else { Err(io::ErrorKind::InvalidData.into()) }
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        let file = open(path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        self.share(&file)?;
        Ok(file)
    }

    /// Makes a file accessible to the database's users. Only root can change the owner.
    fn share(&self, file: &File) -> io::Result<()> {
        let owner = Some(self.database.uid());
        let group = Some(self.database.gid());
        let changed = fchown(file, owner, group);
        if changed.is_err() {
            let _ = fchown(file, None, group);
        }

        let mode = self.database.mode() & 0o666;
        // Whoever may read a directory must also be able to search it.
        let search = if file.metadata()?.is_dir() { (mode & 0o444) >> 2 } else { 0 };
        file.set_permissions(Permissions::from_mode(mode | search))
    }
}

/// Opens a file without following a link that another user may have placed.
fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    file_lock::open_at(CWD, path, flags.bits())
}
