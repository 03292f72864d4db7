//! The checks that a path and a clock can be shared with other processes.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use leasehold_core::backend::BackendErrorKind::InvalidConfig;
use rustix::fs::{Access, AtFlags, CWD, accessat, statfs};

use crate::error::{Failure, Result};

/// Checks an existing file. SQLite finds the log by the file's name, so a second name would split
/// the sessions into two groups.
pub(super) fn check_file(path: &Path, access: Access) -> Result<()> {
    let metadata = path.metadata()?;
    let (cause, remedy) = match () {
        () if !metadata.is_file() => ("this is not a regular file", "name a file, such as locks.db"),
        () if metadata.nlink() > 1 => ("the file has several hard links", "use symbolic links"),
        () if is_mount_point(path) => ("the file is a mount point", "mount its directory instead"),
        // SQLite would open the file for reading, and leave a log without write permission.
        () => return Ok(accessat(CWD, path, access, AtFlags::EACCESS).map_err(io::Error::from)?),
    };
    Err(Failure::Refused(InvalidConfig, cause.into(), remedy))
}

/// Checks that the directory permits `access`, and that no second machine can share it.
pub(super) fn check_directory(path: &Path, access: Access) -> Result<()> {
    if let Some(name) = remote_file_system(&statfs(path).map_err(io::Error::from)?) {
        let cause = format!("the file system ({name}) may be shared with another machine");
        return Err(Failure::Refused(InvalidConfig, cause, "use a local disk, or a service with a server"));
    }
    Ok(accessat(CWD, path, access, AtFlags::EACCESS).map_err(io::Error::from)?)
}

/// The numbers are from statfs(2), and from the sources of the file systems that it omits.
#[cfg(target_os = "linux")]
fn remote_file_system(status: &rustix::fs::StatFs) -> Option<&'static str> {
    Some(match status.f_type as u32 {
        0x6969 => "NFS",
        0x517b | 0xfe53_4d42 | 0xff53_4d42 => "SMB",
        0x6573_5546 => "FUSE",
        0x0102_1997 => "9P",
        0x00c3_6400 => "Ceph",
        0x5346_414f | 0x6b41_4653 => "AFS",
        0x786f_4256 => "VirtualBox",
        0x0116_1970 | 0x7461_636f | 0x0bd0_0bd0 | 0x4750_4653 | 0x1983_0326 => "a cluster file system",
        _ => return None,
    })
}

#[cfg(not(target_os = "linux"))]
fn remote_file_system(status: &rustix::fs::StatFs) -> Option<&'static str> {
    (status.f_flags as u64 & nix::libc::MNT_LOCAL as u64 == 0).then_some("not local")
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
    statfs(directory).is_ok_and(|status| status.f_type as u64 == 0x0102_1994)
}

/// Returns the milliseconds by which a container shifts this process's clock; see
/// time_namespaces(7). With an unknown shift, this process could expire living sessions.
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
    Ok(numbers.next().unwrap_or(0) * 1000 + numbers.next().unwrap_or(0) / 1_000_000)
}
