//! A small private disk for a server, which a test can fill.
//!
//! # Implementation
//!
//! 1. The disk is a tmpfs mounted at the server's `data` directory.
//! 2. The marker file `small` next to `data` makes the watchdog unmount the disk at the end.
//! 3. The mount's name contains the process id. Before mounting, a process unmounts the disks of
//!    processes that died together with their watchdogs.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use super::error::run;

const NAME: &str = "leasehold-small-";

/// The file that fills the disk.
const FILLER: &str = "filler";

/// Mounts a tmpfs at `data` in a server's directory.
pub(super) fn mount(dir: &Path, megabytes: u32) -> io::Result<()> {
    unmount_stale();
    let data = dir.join("data");
    fs::create_dir(&data)?;
    let options = format!("size={megabytes}m,mode=700");
    let name = format!("{NAME}{}", std::process::id());
    run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, &name]).arg(&data))?;
    File::create(dir.join("small")).map(drop)
}

/// Unmounts the server's small disk, if any.
pub(super) fn unmount(dir: &Path) {
    if dir.join("small").exists() {
        let _ = Command::new("umount").arg("-l").arg(dir.join("data")).status();
    }
}

fn unmount_stale() {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for mount in mounts.lines() {
        let mut fields = mount.split(' ');
        let pid = fields.next().and_then(|name| name.strip_prefix(NAME));
        let (Some(pid), Some(data)) = (pid, fields.next()) else { continue };
        if !Path::new("/proc").join(pid).exists()
            && let Some(dir) = Path::new(data).parent()
        {
            unmount(dir);
            let _ = fs::remove_dir_all(dir);
        }
    }
}

/// Fills the [small disk](super::Storage::Small) in `server_dir` until [`free_disk`] is called.
///
/// # Panics
/// If the server has no small disk.
pub fn fill_disk(server_dir: &Path) {
    assert!(server_dir.join("small").exists(), "{} has no small disk", server_dir.display());
    let mut filler = File::create(server_dir.join("data").join(FILLER)).expect("the disk is writable");
    // Finish with single pages, so that less than a page stays free.
    for piece in [1 << 20, 4096].map(|size| vec![0; size]) {
        let error = loop {
            if let Err(error) = filler.write_all(&piece) {
                break error;
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "cannot fill {}", server_dir.display());
    }
}

/// Frees the space taken by [`fill_disk`].
///
/// # Panics
/// If the disk was not filled.
pub fn free_disk(server_dir: &Path) {
    fs::remove_file(server_dir.join("data").join(FILLER)).expect("the disk was filled");
}
