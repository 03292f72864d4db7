//! The recovery directory, with a [lock file](crate::backend::file_lock) per coordinator.
//!
//! # Implementation
//!
//! 1. A coordinator creates `<id>.lock`, locks it, and then writes a single line containing the id,
//!    boot id, device, inode, kind of proof and TTL. Any file with a valid line must therefore have
//!    been locked, and a copy or a file from another machine won't match its line.
//! 2. The descriptor is only closed when the coordinator has no entries and won't create any. Work
//!    can outlive a coordinator, so merely dropping it leaves the descriptor open until the process
//!    exits.
//! 3. A matching file that is unlocked thus proves that no entry with its id has an owner. For a
//!    supervisor's file, the [`JobRecord`] is also required.
//! 4. We use the directory's descriptor to check that only this user can write to it, so other
//!    users can't forge a file or swap out the directory.
//! 5. The first scan that finds a file unlocked renames it to `<id>.dead` and updates its
//!    timestamp. Other processes may still need the file, so it is only deleted once its session
//!    must have expired. Deleting it too early only means waiting for the TTL.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, renameat, unlinkat};
use rustix::process::geteuid;

use crate::contract::backend::{SessionOptions, random_id};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::util::escape::quoted;
use crate::util::file_lock::{self, FileId};
use crate::util::sync::Mutex;

const FORMAT: &str = "leasehold-recovery-1";

/// The kinds of proof of death: either the process exiting is enough, or a [`JobRecord`] is needed
/// too.
const PROCESS: &str = "process";
const JOB: &str = "job";

/// The second line of a supervisor's file.
const JOB_ENDED: &str = "ended\n";

/// Extra time to keep a file beyond two TTLs. This is also how long the creator of a new file has
/// to write its line.
const SLACK: Duration = Duration::from_secs(60);

/// The number of hexadecimal digits in an id.
const ID_DIGITS: usize = 32;

/// The number of bytes that a scan reads from a file.
const MAX_FILE_BYTES: u64 = 512;

/// The permission bits that let the group or any user write.
const WRITABLE_BY_OTHERS: u32 = 0o022;

/// A handle that the watchdog uses to record that all of a supervised job's processes have exited.
///
/// The CLI needs this because a job can keep running after the CLI itself has died.
#[doc(hidden)]
#[derive(Debug)]
pub struct JobRecord(File);

impl JobRecord {
    /// Opens the supervisor's [lock file](crate::Held::recovery_file).
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    pub fn open(path: &Path) -> io::Result<Self> {
        file_lock::open_at(CWD, path, (OFlags::WRONLY | OFlags::APPEND).bits()).map(Self)
    }

    /// Records the end of the job.
    ///
    /// # Errors
    /// Returns the underlying I/O error.
    pub fn record_end(mut self) -> io::Result<()> {
        self.0.write_all(JOB_ENDED.as_bytes())
    }
}

/// The content of a lock file with a valid line.
struct LockFileContent {
    /// `true` if finding the file unlocked proves that its coordinator is dead.
    proves_exit: bool,
    ttl: Duration,
}

impl LockFileContent {
    /// Returns `None` unless `text` has a complete line that starts with `identity`.
    fn parse(text: &str, identity: &str) -> Option<Self> {
        let rest = text.strip_prefix(identity)?.strip_prefix(' ')?;
        let (line, record) = rest.split_once('\n')?;
        let (proof, ttl) = line.split_once(' ')?;
        let ttl_seconds: u32 = ttl.parse().ok()?;

        let proves_exit = proof == PROCESS || (proof == JOB && record == JOB_ENDED);
        Some(Self { proves_exit, ttl: Duration::from_secs(ttl_seconds.into()) })
    }
}

pub(super) struct Directory {
    path: PathBuf,
    descriptor: File,
    boot: String,
    own_id: Option<Arc<str>>,
    own_lock: Mutex<Option<ManuallyDrop<File>>>,
}

impl Directory {
    /// Checks the directory, and creates the coordinator's file unless the disk is full.
    pub(super) fn open(
        path: &Path,
        needs_record: bool,
        options: &SessionOptions,
    ) -> Result<Self, BackendError> {
        let refused = |cause: String, remedy: &str| {
            let kind = BackendErrorKind::InvalidConfig;
            BackendError::new(kind, format!("recovery_dir {}: {cause}", quoted(&path.to_string_lossy())))
                .with_remedy(kind, remedy)
        };
        let failed =
            |error: io::Error| refused(error.to_string(), "use a directory that this user can write to");

        let path = std::path::absolute(path).map_err(failed)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(failed)?;
        let descriptor = rustix::fs::open(&path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        let descriptor = File::from(descriptor.map_err(|error| failed(error.into()))?);

        let metadata = descriptor.metadata().map_err(failed)?;
        let can_others_write = metadata.mode() & WRITABLE_BY_OTHERS != 0;
        if metadata.uid() != geteuid().as_raw() && !can_others_write {
            let cause = format!("the directory belongs to another user (uid {})", metadata.uid());
            return Err(refused(cause, "give each user their own directory"));
        }
        if can_others_write {
            let cause = "other users can write to the directory, so they could free a held lock".to_owned();
            return Err(refused(cause, "specify a new subdirectory, which will be private to this user"));
        }
        if let Some(name) = file_lock::remote_file_system(&path).map_err(failed)? {
            let cause = format!("the file system ({name}) may be shared with another machine");
            return Err(refused(cause, "use a local disk"));
        }

        let boot = boot_id().ok_or_else(|| refused("the system has no boot id".to_owned(), "mount /proc"))?;
        let mut directory = Self { path, descriptor, boot, own_id: None, own_lock: Mutex::default() };

        let id = random_id()?;
        let proof = if needs_record { JOB } else { PROCESS };
        match directory.create_file(&id, proof, options) {
            Ok(file) => {
                directory.own_id = Some(id.into());
                directory.own_lock = Mutex::new(Some(ManuallyDrop::new(file)));
            }
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {}
            Err(error) => return Err(failed(error)),
        }
        Ok(directory)
    }

    fn create_file(&self, id: &str, proof: &str, options: &SessionOptions) -> io::Result<File> {
        let mut file =
            self.open_file(&format!("{id}.lock"), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        file.try_lock()?;

        let line = format!("{} {proof} {}\n", self.identity(id, &file)?, options.ttl.as_secs());
        file.write_all(line.as_bytes())?;

        if options.include_children {
            file_lock::pass_to_children(&file)?;
        }
        Ok(file)
    }

    pub(super) fn own_id(&self) -> Option<Arc<str>> {
        self.own_id.clone()
    }

    pub(super) fn own_file(&self) -> Option<PathBuf> {
        self.own_id.as_ref().map(|id| self.path.join(format!("{id}.lock")))
    }

    pub(super) fn remove_own_file(&self) -> io::Result<()> {
        let Some(lock) = self.own_lock.lock().take() else { return Ok(()) };
        let Some(id) = &self.own_id else { return Ok(()) };

        let removed = unlinkat(&self.descriptor, format!("{id}.lock"), AtFlags::empty());
        drop(ManuallyDrop::into_inner(lock));
        Ok(removed?)
    }

    /// Returns the ids of processes that are proven dead, deleting old files along the way. An
    /// error never counts as proof.
    pub(super) fn scan(&self) -> BTreeSet<Arc<str>> {
        let files = Dir::read_from(&self.descriptor).into_iter().flatten().map_while(Result::ok);
        let names: Vec<_> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();

        let mut dead = BTreeSet::new();
        for name in &names {
            if let Some(id) = self.examine(name) {
                dead.insert(id.into());
            }
        }
        dead
    }

    /// Returns the id for the file called `name` if that file proves that its owner is dead.
    fn examine<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (id, state @ ("lock" | "dead")) = name.split_once('.')? else { return None };
        if id.len() != ID_DIGITS || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }

        let file = self.open_file(name, OFlags::RDONLY).ok()?;
        let metadata = file.metadata().ok()?;
        if !metadata.is_file() || metadata.uid() != geteuid().as_raw() {
            return None;
        }
        let age = metadata.modified().ok()?.elapsed().unwrap_or_else(|future| future.duration());

        let mut text = String::new();
        let _ = (&file).take(MAX_FILE_BYTES).read_to_string(&mut text);
        let identity = self.identity(id, &file).ok()?;
        let content = LockFileContent::parse(&text, &identity);

        // Probing a new file could prevent its creator from locking it.
        if content.is_none() && age < SLACK {
            return None;
        }
        let is_locked = file_lock::probe(&file)?;
        if is_locked {
            return None;
        }

        let is_obsolete = match &content {
            Some(content) => state == "dead" && age > SLACK + 2 * content.ttl,
            None => age > SLACK,
        };
        if is_obsolete {
            let _ = unlinkat(&self.descriptor, name, AtFlags::empty());
            return None;
        }

        if state == "lock" {
            let _ = self.mark_dead(&file, name, id);
        }
        if content?.proves_exit { Some(id) } else { None }
    }

    /// Updates the file's timestamp and then renames it.
    fn mark_dead(&self, file: &File, name: &str, id: &str) -> io::Result<()> {
        file.set_modified(SystemTime::now())?;
        renameat(&self.descriptor, name, &self.descriptor, format!("{id}.dead"))?;
        Ok(())
    }

    /// Returns the prefix that the line in `file` must start with.
    fn identity(&self, id: &str, file: &File) -> io::Result<String> {
        let metadata = file.metadata()?;
        Ok(format!("{FORMAT} {id} {} {} {}", self.boot, metadata.dev(), FileId::of(file)?))
    }

    fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        file_lock::open_at(&self.descriptor, Path::new(name), flags.bits())
    }
}

/// Returns a string that is unique to this boot of this machine.
fn boot_id() -> Option<String> {
    let text = if cfg!(any(target_os = "linux", target_os = "android")) {
        std::fs::read("/proc/sys/kernel/random/boot_id").ok()?
    } else {
        let (program, name) = if cfg!(target_vendor = "apple") {
            ("/usr/sbin/sysctl", "kern.bootsessionuuid")
        } else {
            ("/sbin/sysctl", "kern.boottime")
        };
        std::process::Command::new(program).args(["-n", name]).output().ok()?.stdout
    };

    let word: String = text.into_iter().filter(u8::is_ascii_alphanumeric).map(char::from).collect();
    if word.is_empty() { None } else { Some(word) }
}

#[cfg(test)]
#[path = "directory_tests.rs"]
mod tests;
