//! An adjustable wall clock that affects only selected servers.
//!
//! # Implementation
//!
//! `wall_clock.c` is compiled on demand with `cc` and preloaded into the server. The library adds
//! an offset from a memory-mapped file to the time.
//!
//! libfaketime does not work here: Redis's allocator reads the time before libfaketime is
//! initialised, and Redis then fails to start.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::error::StartError;

/// An adjustable wall clock, which starts at the real time. Cheap to clone.
///
/// Dropping the last handle deletes the clock's files. Server options that use the clock keep a
/// handle.
///
/// Redis and ZooKeeper support this clock. etcd, like other Go programs, reads the time directly
/// from the kernel, so neither this clock nor libfaketime affects etcd.
#[derive(Debug, Clone)]
pub struct WallClock {
    dir: Arc<Dir>,
}

/// The offset of a clock from the real time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockOffset {
    /// Ahead of the real time.
    Forward(Duration),
    /// Behind the real time.
    Back(Duration),
    /// Equal to the real time.
    Zero,
}

impl WallClock {
    /// Creates a clock.
    ///
    /// # Panics
    /// If there is no C compiler, or the clock's files cannot be written.
    pub fn start() -> Self {
        Self::try_start().unwrap_or_else(|error| error.panic())
    }

    /// Like [`start`](Self::start), but returns an error instead of panicking.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn try_start() -> Result<Self, StartError> {
        let clock = Self { dir: Arc::new(Dir::create()?) };
        let cannot = || StartError::io("cannot write a wall clock's files");
        fs::write(clock.offset(), 0_i64.to_ne_bytes()).map_err(cannot())?;
        let source = clock.dir.0.join("wall_clock.c");
        fs::write(&source, include_str!("wall_clock.c")).map_err(cannot())?;
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
            .arg(clock.library())
            .arg(&source);
        let output = compiler
            .output()
            .map_err(StartError::io("cannot run `cc` (Debian packages `gcc` and `libc6-dev`)"))?;
        if output.status.success() {
            return Ok(clock);
        }
        let output_text = String::from_utf8_lossy(&output.stderr).into_owned();
        Err(StartError::io("`cc` does not compile wall_clock.c")(io::Error::other(output_text)))
    }

    /// Sets the offset from the real time.
    ///
    /// # Panics
    /// If the clock's offset file was deleted.
    pub fn set(&self, to: ClockOffset) {
        let micros = |by: Duration| i64::try_from(by.as_micros()).unwrap_or(i64::MAX);
        let offset = match to {
            ClockOffset::Forward(by) => micros(by),
            ClockOffset::Back(by) => -micros(by),
            ClockOffset::Zero => 0,
        };
        // Write in place, because the servers have mapped the file.
        let file = OpenOptions::new().write(true).open(self.offset());
        if let Err(error) = file.and_then(|mut file| file.write_all(&offset.to_ne_bytes())) {
            panic!("cannot set a wall clock: {error}");
        }
    }

    pub(super) fn env(&self) -> [(OsString, OsString); 2] {
        [("LD_PRELOAD".into(), self.library().into()), ("WALL_CLOCK_OFFSET".into(), self.offset().into())]
    }

    fn library(&self) -> PathBuf {
        self.dir.0.join("wall_clock.so")
    }

    fn offset(&self) -> PathBuf {
        self.dir.0.join("offset")
    }
}

#[derive(Debug)]
struct Dir(PathBuf);

impl Dir {
    fn create() -> Result<Self, StartError> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let dir = std::env::temp_dir().join(format!("leasehold-clock-{}-{number}", std::process::id()));
            match fs::create_dir(&dir) {
                Ok(()) => return Ok(Self(dir)),
                // A leftover of a process that had this id and was killed.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                Err(error) => return Err(StartError::io(format!("cannot create {}", dir.display()))(error)),
            }
        }
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(Path::new(&self.0));
    }
}
