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
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;

use super::error::run;

/// An adjustable wall clock, which starts at the real time. Cheap to clone.
///
/// Dropping the last handle deletes the clock's files. Server options that use the clock keep a
/// handle.
///
/// Redis and ZooKeeper support this clock. etcd, like other Go programs, reads the time directly
/// from the kernel, so neither this clock nor libfaketime affects etcd.
#[derive(Debug, Clone)]
pub struct WallClock {
    dir: Arc<TempDir>,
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
        let dir = TempDir::with_prefix("leasehold-clock-").expect("a temporary directory can be created");
        let source = dir.path().join("wall_clock.c");
        let clock = Self { dir: Arc::new(dir) };
        fs::write(clock.offset(), 0_i64.to_ne_bytes()).expect("the directory is writable");
        fs::write(&source, include_str!("wall_clock.c")).expect("the directory is writable");
        let flags = ["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"];
        run(Command::new("cc").args(flags).arg(clock.library()).arg(source))
            .expect("`cc` compiles wall_clock.c (Debian packages `gcc` and `libc6-dev`)");
        clock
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

    /// Returns the environment variables that make a process and its children use this clock.
    pub fn env(&self) -> [(OsString, OsString); 2] {
        [("LD_PRELOAD".into(), self.library().into()), ("WALL_CLOCK_OFFSET".into(), self.offset().into())]
    }

    fn library(&self) -> PathBuf {
        self.dir.path().join("wall_clock.so")
    }

    fn offset(&self) -> PathBuf {
        self.dir.path().join("offset")
    }
}
