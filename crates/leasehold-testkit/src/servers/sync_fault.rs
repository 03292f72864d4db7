//! Slow or failing disk syncs in a running server.
//!
//! # Implementation
//!
//! 1. strace attaches to all threads of the server and injects the fault into `fsync` and
//!    `fdatasync`. strace intercepts all other system calls too, so the whole server slows down.
//! 2. strace logs each injection, so a test can confirm the fault. This works even if the fault
//!    ended the server before strace had attached to all threads.
//! 3. strace detaches when the fault is dropped, and exits when the server exits. The watchdog
//!    guarantees that the server exits.
//! 4. If both happen at once, strace 6.1 may hang. It waits for the process, which cannot finish
//!    until strace has reaped the remaining threads. There is nothing left to detach from, so
//!    `drop` kills strace.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::NamedTempFile;

use super::server::Package;
use crate::signals;

const STRACE: Package = Package { what: "strace", package: "strace", variable: "LEASEHOLD_STRACE_BIN" };

const SYNCS: &str = "fsync,fdatasync";

/// The time allowed for attaching to all threads of a busy server.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// A fault in a server's disk syncs. Lasts until dropped, or until the server exits.
#[derive(Debug)]
#[must_use = "the fault ends when this is dropped"]
pub struct SyncFault {
    target: u32,
    strace: Child,
    log: NamedTempFile,
}

impl SyncFault {
    /// Delays each further disk sync of the process by `by`. Waits until the fault is in effect.
    ///
    /// # Panics
    /// If strace is not installed or may not attach, or if the process is not running.
    pub async fn slow(pid: u32, by: Duration) -> Self {
        Self::attach(pid, SYNCS, &format!("delay_enter={}", by.as_micros())).await
    }

    /// Delays each rename of a file instead of each sync. A defragmentation of etcd ends with a
    /// rename, so it then takes as long as with a large database.
    ///
    /// # Panics
    /// See [`slow`](Self::slow).
    pub async fn slow_renames(pid: u32, by: Duration) -> Self {
        Self::attach(pid, "/^rename", &format!("delay_enter={}", by.as_micros())).await
    }

    /// Makes each further disk sync of the process fail with EIO, without syncing. Waits until the
    /// fault is in effect or has ended the process.
    ///
    /// # Panics
    /// See [`slow`](Self::slow).
    pub async fn failing(pid: u32) -> Self {
        Self::attach(pid, SYNCS, "error=EIO").await
    }

    async fn attach(pid: u32, calls: &str, how: &str) -> Self {
        let log = NamedTempFile::with_prefix("leasehold-syncs-").expect("a temporary file can be created");
        let strace = Command::new(STRACE.program(None, "strace").unwrap_or_else(|error| error.panic()))
            .args(["-f", "-q", "-e", &format!("trace={calls}"), "-e", "signal=none", "-e"])
            .arg(format!("inject={calls}:{how}"))
            .arg("-o")
            .arg(log.path())
            .arg("-p")
            .arg(pid.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("strace starts");
        let mut fault = Self { target: pid, strace, log };
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        while !is_traced(pid, fault.strace.id()) {
            if fault.strace.try_wait().expect("strace is a child").is_some() {
                let errors = fault.strace.stderr.take().map(io::read_to_string);
                assert!(fault.hits() > 0, "cannot attach strace to process {pid}: {errors:?}");
                break;
            }
            assert!(Instant::now() <= deadline, "strace does not attach to process {pid}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        fault
    }

    /// Returns the number of syncs delayed or failed so far.
    pub fn hits(&self) -> usize {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        log.lines().filter(|line| line.contains("(DELAYED)") || line.contains("(INJECTED)")).count()
    }
}

/// Returns `true` if the process `by` traces all threads of `pid`.
fn is_traced(pid: u32, by: u32) -> bool {
    let line = format!("TracerPid:\t{by}");
    let tasks = fs::read_dir(Path::new("/proc").join(pid.to_string()).join("task"));
    let mut tasks = tasks.into_iter().flatten().flatten().peekable();
    tasks.peek().is_some()
        && tasks.all(|task| {
            let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
            status.is_empty() || status.lines().any(|found| found == line)
        })
}

impl Drop for SyncFault {
    fn drop(&mut self) {
        // Once strace is reaped, its process id may be reused.
        if let Ok(None) = self.strace.try_wait() {
            let _ = signals::send(self.strace.id(), Signal::TERM);
        }
        while let Ok(None) = self.strace.try_wait() {
            if !signals::is_running(self.target) {
                let _ = self.strace.kill();
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
