//! Checks that the path and the clock can be shared with other processes.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use leasehold_core::backend::BackendErrorKind::InvalidConfig;
use leasehold_core::backend::file_lock::remote_file_system;
use rustix::fs::{Access, AtFlags, CWD, accessat, statfs};

use crate::error::{Failure, Result};

/// The type of tmpfs in statfs(2).
const TMPFS_MAGIC: u64 = 0x0102_1994;

/// The type of overlayfs in statfs(2).
const OVERLAYFS_MAGIC: u64 = 0x794c_7630;

/// Checks an existing file. SQLite finds the log by the file's name, so a second name would split
/// the sessions into two groups.
pub(super) fn check_file(path: &Path, access: Access) -> Result<()> {
    let refuse = |cause: &str, remedy| Err(Failure::Refused(InvalidConfig, cause.into(), remedy));

    let metadata = path.metadata()?;
    if !metadata.is_file() {
        return refuse("this is not a regular file", "specify a file, such as locks.db");
    }
    if metadata.nlink() > 1 {
        return refuse("the file has several hard links", "use symbolic links");
    }
    if is_mount_point(path) {
        return refuse("the file is a mount point", "mount its directory instead");
    }

    // SQLite would open the file for reading, and leave a log without write permission.
    accessat(CWD, path, access, AtFlags::EACCESS).map_err(io::Error::from)?;
    Ok(())
}

/// Checks that the directory permits `access` and cannot be shared with another machine.
pub(super) fn check_directory(path: &Path, access: Access) -> Result<()> {
    if let Some(name) = remote_file_system(path)? {
        let cause = format!("the file system ({name}) may be shared with another machine");
        let remedy = "use a server-based backend, or a local disk if all processes run on this machine";
        return Err(Failure::Refused(InvalidConfig, cause, remedy));
    }

    accessat(CWD, path, access, AtFlags::EACCESS).map_err(io::Error::from)?;
    Ok(())
}

fn is_mount_point(_path: &Path) -> bool {
    #[cfg(target_os = "linux")]
    if let Ok(status) = rustix::fs::statx(CWD, _path, AtFlags::empty(), rustix::fs::StatxFlags::empty()) {
        return status.stx_attributes.contains(rustix::fs::StatxAttributes::MOUNT_ROOT);
    }
    false
}

/// Returns `true` if every user can create files in the directory, as in `/tmp`.
pub(crate) fn is_public(directory: &Path) -> bool {
    directory.metadata().is_ok_and(|metadata| metadata.mode() & 0o002 != 0)
}

/// Returns `true` for Linux's tmpfs.
pub(crate) fn is_in_memory(directory: &Path) -> bool {
    statfs(directory).is_ok_and(|status| status.f_type as u64 == TMPFS_MAGIC)
}

/// Returns `true` for Linux's overlayfs.
pub(super) fn is_overlay(directory: &Path) -> bool {
    statfs(directory).is_ok_and(|status| status.f_type as u64 == OVERLAYFS_MAGIC)
}

/// Returns the milliseconds by which a container shifts this process's clock; see
/// time_namespaces(7). With an unknown shift, this process could expire live sessions.
pub(super) fn clock_shift() -> Result<i64> {
    let offsets = match std::fs::read_to_string("/proc/self/timens_offsets") {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        Err(_) if cfg!(target_os = "linux") && !Path::new("/proc/self/stat").exists() => {
            let cause = "without /proc, the clock cannot be compared with other processes".into();
            return Err(Failure::Refused(InvalidConfig, cause, "mount /proc"));
        }
        offsets => offsets.unwrap_or_default(),
    };

    let line = offsets.lines().find_map(|line| line.strip_prefix("boottime")).unwrap_or_default();
    let mut numbers = line.split_whitespace().filter_map(|number| number.parse::<i64>().ok());
    let seconds = numbers.next().unwrap_or(0);
    let nanoseconds = numbers.next().unwrap_or(0);
    Ok(seconds * 1000 + nanoseconds / 1_000_000)
}
