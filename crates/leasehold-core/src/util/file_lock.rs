//! File locks of the kernel as the proof of a process's death, on Unix.
//!
//! 1. A process keeps an exclusive `flock` on its own file. The kernel releases the lock when the
//!    last process with this descriptor has exited. A stopped process keeps the lock.
//! 2. So a free lock proves the death, but only on the same file under the same kernel. A copy has
//!    a free lock too, so the caller compares the [`FileId`], and refuses a
//!    [remote file system](remote_file_system).
//! 3. A missing file proves nothing, because a cleaner may have deleted the file.

use std::fs::{File, Metadata, TryLockError};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fmt, io};

use rustix::fs::{Mode, OFlags};
use rustix::io::{FdFlags, fcntl_setfd};

/// The identity of a file on its device. Inode numbers are reused, so the time of creation counts
/// too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId(u64, u128);

impl FileId {
    /// Returns the identity of the file with `metadata`.
    pub fn of(metadata: &Metadata) -> Self {
        let created = metadata.created().unwrap_or(UNIX_EPOCH);
        let since_epoch = created.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(metadata.ino(), since_epoch.as_nanos())
    }

    /// Returns the identity of the file at `path`, or `None` after an error.
    pub fn at(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        Some(Self::of(&metadata))
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(inode, created) = self;
        write!(f, "{inode}-{created}")
    }
}

/// Opens a file without following a link or waiting for a pipe. A new file has the mode 600.
/// `flags` are the `O_` flags of open(2).
///
/// # Errors
/// The error of the system.
pub fn open_at(directory: impl AsFd, path: &Path, flags: u32) -> io::Result<File> {
    let flags = OFlags::from_bits_retain(flags) | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let descriptor = rustix::fs::openat(directory, path, flags, Mode::RUSR | Mode::WUSR)?;
    Ok(descriptor.into())
}

/// Returns whether a process has the exclusive lock of `file`, or `None` if this is unknown.
/// The probe may leave a shared lock, until the file is closed.
pub fn probe(file: &File) -> Option<bool> {
    match file.try_lock_shared() {
        Ok(()) => Some(false),
        Err(TryLockError::WouldBlock) => Some(true),
        Err(TryLockError::Error(_)) => None,
    }
}

/// Lets later child processes inherit the descriptor, so they keep its lock until their exit.
///
/// # Errors
/// The error of the system.
pub fn pass_to_children(file: &File) -> io::Result<()> {
    Ok(fcntl_setfd(file, FdFlags::empty())?)
}

/// Returns the name of the file system at `path`, if a second machine may share it.
///
/// # Errors
/// The error of the system.
pub fn remote_file_system(path: &Path) -> io::Result<Option<&'static str>> {
    // The numbers are from statfs(2), and from the sources of the file systems that it omits.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    {
        let name = match rustix::fs::statfs(path)?.f_type as u32 {
            0x6969 => "NFS",
            0x517b | 0xfe53_4d42 | 0xff53_4d42 => "SMB",
            0x6573_5546 => "FUSE",
            0x0102_1997 => "9P",
            0x00c3_6400 => "Ceph",
            0x5346_414f | 0x6b41_4653 => "AFS",
            0x786f_4256 => "VirtualBox",
            0x0116_1970 | 0x7461_636f | 0x0bd0_0bd0 | 0x4750_4653 | 0x1983_0326 => "a cluster file system",
            _ => return Ok(None),
        };
        return Ok(Some(name));
    }

    #[cfg(any(target_vendor = "apple", target_os = "freebsd"))]
    {
        // From sys/mount.h.
        const MNT_LOCAL: u64 = 0x1000;
        let is_local = rustix::fs::statfs(path)?.f_flags as u64 & MNT_LOCAL != 0;
        return if is_local { Ok(None) } else { Ok(Some("not local")) };
    }

    #[allow(unreachable_code, reason = "reached on other systems")]
    path.metadata().map(|_| Some("unknown"))
}
