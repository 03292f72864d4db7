//! Uses Unix file locks to prove that a process has died.
//!
//! 1. A process holds an exclusive `flock` on its own file. The kernel releases the lock when the
//!    last process that shares the file descriptor exits. A process that is merely suspended keeps
//!    the lock.
//! 2. Finding the file unlocked therefore proves that the process is dead, but only if you are
//!    checking the same file under the same kernel. A copy of the file would be unlocked even while
//!    the process is alive. To be sure, you must compare the [`FileId`] and reject [remote file
//!    systems](remote_file_system).
//! 3. A missing file proves nothing, because a cleanup job may have deleted it.

use std::fs::{File, Metadata, TryLockError};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fmt, io};

use rustix::fs::{Mode, OFlags};
use rustix::io::{FdFlags, fcntl_setfd};

/// Identifies a file on its device by inode number and creation time. The creation time is needed
/// because inode numbers are reused, and counts as zero if the file system doesn't record it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId(u64, u128);

impl FileId {
    /// Returns the identity of an open file.
    ///
    /// # Errors
    /// Returns any error reported by the operating system.
    pub fn of(file: &File) -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if let Some(found) = Self::from_statx(file, Path::new(""), rustix::fs::AtFlags::EMPTY_PATH) {
            return found;
        }

        Ok(Self::from_metadata(&file.metadata()?))
    }

    /// Returns the identity of the file at `path`, or `None` on error.
    ///
    /// This doesn't open the file, because closing it again would release any POSIX locks that the
    /// process holds on it, such as SQLite's.
    pub fn at(path: &Path) -> Option<Self> {
        #[cfg(target_os = "linux")]
        if let Some(found) = Self::from_statx(rustix::fs::CWD, path, rustix::fs::AtFlags::empty()) {
            return found.ok();
        }

        let metadata = path.metadata().ok()?;
        Some(Self::from_metadata(&metadata))
    }

    /// Asks the kernel directly, because [`Metadata::created`] always fails on musl. Returns `None`
    /// if `statx` is unavailable.
    #[cfg(target_os = "linux")]
    fn from_statx(directory: impl AsFd, path: &Path, flags: rustix::fs::AtFlags) -> Option<io::Result<Self>> {
        use rustix::fs::{StatxFlags, statx};

        let found = match statx(directory, path, flags, StatxFlags::INO | StatxFlags::BTIME) {
            Ok(found) => found,
            Err(rustix::io::Errno::NOSYS) => return None,
            Err(error) => return Some(Err(error.into())),
        };

        let is_recorded = found.stx_mask & StatxFlags::BTIME.bits() != 0;
        let created = match u64::try_from(found.stx_btime.tv_sec) {
            Ok(seconds) if is_recorded => std::time::Duration::new(seconds, found.stx_btime.tv_nsec),
            _ => std::time::Duration::ZERO,
        };
        Some(Ok(Self(found.stx_ino, created.as_nanos())))
    }

    fn from_metadata(metadata: &Metadata) -> Self {
        let created = metadata.created().unwrap_or(UNIX_EPOCH);
        let since_epoch = created.duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(metadata.ino(), since_epoch.as_nanos())
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(inode, created) = self;
        write!(f, "{inode}-{created}")
    }
}

/// Opens a file without following a symlink or blocking on a pipe.
///
/// `flags` takes the `O_` flags from open(2). New files are created with mode 600.
///
/// # Errors
/// Returns any error reported by the operating system.
pub fn open_at(directory: impl AsFd, path: &Path, flags: u32) -> io::Result<File> {
    let flags = OFlags::from_bits_retain(flags) | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let descriptor = rustix::fs::openat(directory, path, flags, Mode::RUSR | Mode::WUSR)?;
    Ok(descriptor.into())
}

/// Returns whether any process holds an exclusive lock on `file`, or `None` if that can't be
/// determined.
///
/// This function may take a shared lock on the file. That lock is held until you close `file`.
pub fn probe(file: &File) -> Option<bool> {
    match file.try_lock_shared() {
        Ok(()) => Some(false),
        Err(TryLockError::WouldBlock) => Some(true),
        Err(TryLockError::Error(_)) => None,
    }
}

/// Makes the descriptor inheritable. Any child process started afterwards holds the file lock until
/// that child exits.
///
/// # Errors
/// Returns any error reported by the operating system.
pub fn pass_to_children(file: &File) -> io::Result<()> {
    Ok(fcntl_setfd(file, FdFlags::empty())?)
}

/// Returns the name of the file system at `path` if it might be shared with another machine.
///
/// # Errors
/// Returns any error reported by the operating system.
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use super::*;

    /// `ci/steps/platforms.sh` also runs this test on musl.
    #[test]
    fn identity_is_the_inode_and_creation_time_that_stat_reports() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        let link = folder.path().join("link");
        let file = File::create(&path).unwrap();
        symlink(&path, &link).unwrap();

        let stat = Command::new("stat").env("LC_ALL", "C").arg("--printf=%i %.9W").arg(&path).output();
        let printed = String::from_utf8(stat.unwrap().stdout).unwrap();
        let (inode, created) = printed.split_once(' ').unwrap();
        let expected = FileId(inode.parse().unwrap(), created.replace('.', "").parse().unwrap());

        assert_eq!(FileId::of(&file).unwrap(), expected);
        assert_eq!(FileId(12, 34).to_string(), "12-34", "recovery files store this text");
        assert_eq!(FileId::at(&path), Some(expected));
        assert_eq!(FileId::at(&link), Some(expected));
        assert_eq!(FileId::at(&folder.path().join("missing")), None);

        // The fallback must report the same identity.
        if cfg!(target_env = "gnu") {
            assert_eq!(FileId::from_metadata(&file.metadata().unwrap()), expected);
        }
    }
}
