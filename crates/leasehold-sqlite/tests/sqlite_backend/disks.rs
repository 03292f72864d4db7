//! Full, read-only and remote file systems, and flushing to disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::ErrorKind::{InvalidConfig, PermissionDenied, Unavailable};
use leasehold_fixtures::until;
use leasehold_testkit::{is_busy, soon};
use tokio::time::timeout;

use crate::fixture::{LONG_TTL, TestDir, assert_refused, run, start_worker};

/// A file system that is unmounted when this value is dropped.
pub(crate) struct Mount(PathBuf);

impl Mount {
    fn new(program: &str, arguments: &[&str], at: &Path) -> Self {
        run(program, &[arguments, &[at.to_str().unwrap()]].concat());
        Self(at.to_owned())
    }

    /// Shows `lower` at `at`, and stores any changes in `upper`.
    pub(crate) fn overlay(lower: &TestDir, upper: &TestDir, at: &TestDir) -> Self {
        let changes = upper.path("changes");
        let work = upper.path("work");
        fs::create_dir(&changes).unwrap();
        fs::create_dir(&work).unwrap();

        let lower = lower.0.path().display();
        let options = format!("lowerdir={lower},upperdir={},workdir={}", changes.display(), work.display());
        Self::new("mount", &["-t", "overlay", "-o", &options, "image"], at.0.path())
    }

    fn small_disk(dir: &TestDir) -> Self {
        Self::new("mount", &["-t", "tmpfs", "-o", "size=8m", "small"], dir.0.path())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn fill(dir: &TestDir) {
    assert!(fs::write(dir.path("filler"), vec![1; 9 << 20]).is_err());
}

#[tokio::test]
#[ignore = "needs root"]
async fn connecting_fails_on_a_full_disk_and_leaves_the_file_untouched() {
    for exists in [false, true] {
        let dir = TestDir::new();
        let _disk = Mount::small_disk(&dir);
        if exists {
            dir.create().await;
        }
        let before = fs::read(dir.file()).unwrap_or_default();
        fill(&dir);
        assert_refused(&dir.file(), Unavailable, "free space").await;
        assert!(fs::read(dir.file()).unwrap_or_default() == before);
        fs::remove_file(dir.path("filler")).unwrap();
        assert_eq!(dir.connect().await.register("kept").read().await.unwrap().is_some(), exists);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_holder_keeps_its_lock_on_a_full_disk() {
    let dir = TestDir::new();
    let _disk = Mount::small_disk(&dir);
    let coordinator = leasehold::connect(&(dir.url("3s") + "&request_timeout=1s")).await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();
    fill(&dir);
    let error = coordinator.register("large").write(vec![1; 500_000]).await.unwrap_err();
    assert!(error.kind() == Unavailable && error.to_string().contains("free space"), "{error}");
    assert!(timeout(Duration::from_secs(7), guard.lost()).await.is_err());
    guard.release().await.unwrap();
    fs::remove_file(dir.path("filler")).unwrap();
    soon(coordinator.register("large").write(vec![1; 500_000])).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_mount_is_refused() {
    let dir = TestDir::new();
    let view = TestDir::new();
    dir.create().await;
    let _mount = Mount::new("mount", &["--bind", "-o", "ro", dir.0.path().to_str().unwrap()], view.0.path());
    assert_refused(&view.file(), PermissionDenied, "Read-only").await;
}

/// This is the effect of `docker run --volume locks.db:/locks.db`.
#[tokio::test]
#[ignore = "needs root"]
async fn a_file_that_is_mounted_without_its_directory_is_refused() {
    let dir = TestDir::new();
    let view = TestDir::new();
    dir.create().await;
    fs::write(view.file(), "").unwrap();
    let _mount = Mount::new("mount", &["--bind", dir.file().to_str().unwrap()], &view.file());
    assert_refused(&view.file(), InvalidConfig, "mount its directory").await;
}

/// FUSE is the only remote file system that needs no server.
#[tokio::test]
#[ignore = "needs root"]
async fn a_remote_file_system_is_refused() {
    let dir = TestDir::new();
    let view = TestDir::new();
    let _mount = Mount::new("bindfs", &[dir.0.path().to_str().unwrap()], view.0.path());
    assert_refused(&view.file(), InvalidConfig, "another machine").await;
    assert!(dir.contents().is_empty());
    dir.create().await;
    let before = dir.contents();
    assert_refused(&view.file(), InvalidConfig, "another machine").await;
    assert!(dir.contents() == before);
}

/// Only flushed data survives a power failure.
#[tokio::test]
#[ignore = "needs strace, and permission to trace"]
async fn tokens_and_registers_are_flushed_before_the_caller_sees_them() {
    let dir = TestDir::new();
    let log = TestDir::new();
    let trace = log.path("trace");
    let strace =
        ["strace", "-fy", "-e", "trace=pwrite64,fsync,fdatasync,write", "-o", trace.to_str().unwrap()];

    let mut worker = start_worker(&dir.url(LONG_TTL), &strace);
    for (command, reply) in [("write", "written"), ("lock", "held"), ("release", "released")] {
        worker.request(command, reply).await;
    }
    worker.close_input();
    worker.wait().await;

    let trace = fs::read_to_string(trace).unwrap();
    let mut rest = trace.split_once("\"connected").unwrap().1;
    for (reply, expected) in [("\"written", 1), ("\"held", 1), ("\"released", 0)] {
        let (before, after) = rest.split_once(reply).unwrap();
        let calls: Vec<_> = before.lines().filter(|line| line.contains("locks.db-wal")).collect();
        let flushes = calls.iter().filter(|call| call.contains("sync(")).count();
        assert_eq!(flushes, expected, "{reply}: {calls:#?}");
        assert!(expected == 0 || calls.last().unwrap().contains("sync("), "{reply}: {calls:#?}");
        rest = after;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_dead_holder_is_still_detected_after_a_failed_cleanup() {
    let dir = TestDir::new();
    let _disk = Mount::small_disk(&dir);
    let mutex = dir.connect().await.mutex("a");
    dir.holder(LONG_TTL).await.0.kill().await;
    // The log is then empty, so no commit finds space.
    dir.admin().query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(())).unwrap();
    fill(&dir);
    assert_refused(&dir.file(), Unavailable, "free space").await;
    fs::remove_file(dir.path("filler")).unwrap();
    assert!(!is_busy(mutex.try_lock().await));
}

#[tokio::test]
async fn the_wal_shrinks_after_a_long_read() {
    let dir = TestDir::new();
    let register = dir.connect().await.register("r");
    let admin = dir.admin();
    admin.execute_batch("BEGIN").unwrap();
    admin.query_row("SELECT * FROM sequence", [], |_| Ok(())).unwrap();
    for round in 0..50 {
        register.write(vec![round; 500_000]).await.unwrap();
        if round == 40 {
            admin.execute_batch("COMMIT").unwrap();
        }
    }
    let size = dir.path("locks.db-wal").metadata().unwrap().len();
    assert!(size < 10 << 20, "{size}");
}

#[tokio::test]
#[ignore = "needs strace, and permission to trace"]
async fn the_wal_stays_bounded_under_constant_writes_to_a_slow_disk() {
    let dir = TestDir::new();
    let inject = "--inject=fsync,fdatasync:delay_exit=5000";
    let slow = ["strace", "-f", "--seccomp-bpf", "--output=/dev/null", "--trace=fsync,fdatasync", inject];
    let url = dir.url("1h&connect_timeout=60s&request_timeout=60s");
    let mut workers = [(); 8].map(|()| start_worker(&url, &slow));
    let cycles = join_all(workers.iter_mut().map(|worker| worker.request("cycle", "cycled")));
    let is_large = async || dir.path("locks.db-wal").metadata().is_ok_and(|log| log.len() > 8 << 20);
    tokio::select! {
        _ = cycles => {}
        () = until(is_large) => panic!("the log grew to twice its limit"),
    }
}
