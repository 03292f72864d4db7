//! Full, read-only and remote file systems, and the flushes of the disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold::ErrorKind::{InvalidConfig, PermissionDenied, Unavailable};
use leasehold_fixtures::until;
use leasehold_testkit::{is_busy, soon};
use tokio::time::timeout;

use crate::support::{LONG_TTL, Place, assert_refused, run, start_worker};

/// A file system that is unmounted when this value is dropped.
struct Mount(PathBuf);

impl Mount {
    fn new(program: &str, arguments: &[&str], at: &Path) -> Self {
        run(program, &[arguments, &[at.to_str().unwrap()]].concat());
        Self(at.to_owned())
    }

    fn small_disk(place: &Place) -> Self {
        Self::new("mount", &["-t", "tmpfs", "-o", "size=8m", "small"], place.0.path())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn fill(place: &Place) {
    assert!(fs::write(place.path("filler"), vec![1; 9 << 20]).is_err());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_disk_refuses_new_sessions_and_leaves_the_file_as_it_was() {
    for exists in [false, true] {
        let place = Place::new();
        let _disk = Mount::small_disk(&place);
        if exists {
            place.create().await;
        }
        let before = fs::read(place.file()).unwrap_or_default();
        fill(&place);
        assert_refused(&place.file(), Unavailable, "free space").await;
        assert!(fs::read(place.file()).unwrap_or_default() == before);
        fs::remove_file(place.path("filler")).unwrap();
        assert_eq!(place.connect().await.register("kept").read().await.unwrap().is_some(), exists);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_holder_keeps_its_lock_on_a_full_disk() {
    let place = Place::new();
    let _disk = Mount::small_disk(&place);
    let coordinator = leasehold::connect(&(place.url("3s") + "&request_timeout=1s")).await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();
    fill(&place);
    let error = coordinator.register("large").write(vec![1; 500_000]).await.unwrap_err();
    assert!(error.kind() == Unavailable && error.to_string().contains("free space"), "{error}");
    assert!(timeout(Duration::from_secs(7), guard.lost()).await.is_err());
    guard.release().await.unwrap();
    fs::remove_file(place.path("filler")).unwrap();
    soon(coordinator.register("large").write(vec![1; 500_000])).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_mount_is_refused() {
    let place = Place::new();
    let view = Place::new();
    place.create().await;
    let _mount =
        Mount::new("mount", &["--bind", "-o", "ro", place.0.path().to_str().unwrap()], view.0.path());
    assert_refused(&view.file(), PermissionDenied, "Read-only").await;
}

/// This is the effect of `docker run --volume locks.db:/locks.db`.
#[tokio::test]
#[ignore = "needs root"]
async fn a_file_that_is_mounted_without_its_directory_is_refused() {
    let place = Place::new();
    let view = Place::new();
    place.create().await;
    fs::write(view.file(), "").unwrap();
    let _mount = Mount::new("mount", &["--bind", place.file().to_str().unwrap()], &view.file());
    assert_refused(&view.file(), InvalidConfig, "mount its directory").await;
}

/// FUSE is the only remote file system that needs no server.
#[tokio::test]
#[ignore = "needs root"]
async fn a_remote_file_system_is_refused() {
    let place = Place::new();
    let view = Place::new();
    let _mount = Mount::new("bindfs", &[place.0.path().to_str().unwrap()], view.0.path());
    assert_refused(&view.file(), InvalidConfig, "another machine").await;
    assert!(place.contents().is_empty());
    place.create().await;
    let before = place.contents();
    assert_refused(&view.file(), InvalidConfig, "another machine").await;
    assert!(place.contents() == before);
}

/// A power failure keeps what was flushed.
#[tokio::test]
#[ignore = "needs strace, and the right to trace"]
async fn tokens_and_registers_are_flushed_before_the_caller_sees_them() {
    let place = Place::new();
    let log = Place::new();
    let trace = log.path("trace");
    let strace =
        ["strace", "-fy", "-e", "trace=pwrite64,fsync,fdatasync,write", "-o", trace.to_str().unwrap()];

    let mut worker = start_worker(&place.url(LONG_TTL), &strace);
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
async fn a_failed_removal_keeps_the_proof_of_death() {
    let place = Place::new();
    let _disk = Mount::small_disk(&place);
    let mutex = place.connect().await.mutex("a");
    place.holder(LONG_TTL).await.0.kill().await;
    // The log is then empty, so no commit finds space.
    place.admin().query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(())).unwrap();
    fill(&place);
    assert_refused(&place.file(), Unavailable, "free space").await;
    fs::remove_file(place.path("filler")).unwrap();
    assert!(!is_busy(mutex.try_lock().await));
}

#[tokio::test]
async fn the_log_shrinks_after_a_long_read() {
    let place = Place::new();
    let register = place.connect().await.register("r");
    let admin = place.admin();
    admin.execute_batch("BEGIN").unwrap();
    admin.query_row("SELECT * FROM sequence", [], |_| Ok(())).unwrap();
    for round in 0..50 {
        register.write(vec![round; 500_000]).await.unwrap();
        if round == 40 {
            admin.execute_batch("COMMIT").unwrap();
        }
    }
    let size = place.path("locks.db-wal").metadata().unwrap().len();
    assert!(size < 10 << 20, "{size}");
}

#[tokio::test]
#[ignore = "needs strace, and the right to trace"]
async fn steady_writers_on_a_slow_disk_keep_the_log_small() {
    let place = Place::new();
    let inject = "--inject=fsync,fdatasync:delay_exit=5000";
    let slow = ["strace", "-f", "--seccomp-bpf", "--output=/dev/null", "--trace=fsync,fdatasync", inject];
    let url = place.url("1h&connect_timeout=60s&request_timeout=60s");
    let mut workers = [(); 8].map(|()| start_worker(&url, &slow));
    let cycles = join_all(workers.iter_mut().map(|worker| worker.request("cycle", "cycled")));
    let is_large = async || place.path("locks.db-wal").metadata().is_ok_and(|log| log.len() > 8 << 20);
    tokio::select! {
        _ = cycles => {}
        () = until(is_large) => panic!("the log has twice its limit"),
    }
}
