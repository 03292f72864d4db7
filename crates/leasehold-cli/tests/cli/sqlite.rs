//! The CLI on a machine with no server.

use std::fs;

use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::fixture::{
    TEST_TIMEOUT, check, command, is_running, json_output, output, spawn_cli, spawn_holder, status, text,
    wait_for_exit_code, wait_until_exited, wait_until_queued,
};
use crate::job::send;

/// The TTL is longer than any test, so only a proof of death can free a lock.
fn new_file() -> (TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/locks.db?ttl=1h", directory.path().display());
    (directory, url)
}

fn parent_of(pid: u32) -> u32 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("PPid:")).unwrap().trim().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_history_and_once_subcommands_work_without_a_server() {
    let (_directory, url) = new_file();
    let doctor = output(&url, &["doctor"]).await;
    let report = text(&doctor.stdout);
    assert!(
        doctor.status.success() && report.contains("only coordinates processes on this machine"),
        "{doctor:?}"
    );
    let once = ["once", "backup", "--", "echo", "ran"];
    assert_eq!(text(&output(&url, &once).await.stdout), "ran\n");
    let again = output(&url, &once).await;
    assert!(again.status.success() && again.stdout.is_empty(), "{again:?}");
    assert_eq!(json_output(&url, &["history", "backup", "--json"]).await["state"], "completed");
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_stays_held_after_sigkill_until_the_job_exits() {
    let (_directory, url) = new_file();
    // The job closes all inherited descriptors, so only the watchdog can keep the lock.
    let job =
        "import os, time; os.closerange(3, 1000); print('pid', os.getpid(), flush=True); time.sleep(60)";
    for _ in 0..20 {
        let mut holder =
            spawn_cli(&url, &["run", "a", "--", "setsid", "--fork", "--wait", "python3", "-c", job]);
        let worker: u32 = holder.expect("pid ").await.parse().unwrap();
        let test = format!("test ! -e /proc/{worker}");
        let mut next = spawn_cli(&url, &["run", "a", "--", "sh", "-c", &test]);
        wait_until_queued(&url, "a", 2).await;
        holder.kill().await;
        assert_eq!(wait_for_exit_code(&mut next).await, Some(0), "the old job was still running");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_survives_leasehold_and_the_watchdog_keeps_the_lock() {
    let (_directory, url) = new_file();
    let mut holder = spawn_cli(&url, &["run", "a", "--", "sh", "-c", "sleep 60 & echo pids $$ $!; wait"]);
    let pids: Vec<u32> = holder.expect("pids ").await.split(' ').map(|pid| pid.parse().unwrap()).collect();
    let watchdog = parent_of(pids[0]);
    let survivor = pids[1];
    holder.pause();
    send(watchdog, Signal::KILL);
    holder.kill().await;
    wait_until_exited(pids[0]).await;
    assert!(is_running(survivor));
    assert_eq!(status(&url, &["run", "a", "--no-wait", "--", "true"]).await, Some(75));
    send(survivor, Signal::KILL);
    assert_eq!(status(&url, &["run", "a", "--", "true"]).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn daemon_left_by_a_finished_job_does_not_keep_the_lock() {
    let (_directory, url) = new_file();
    let started = output(&url, &["run", "a", "--", "sh", "-c", "sleep 60 >/dev/null 2>&1 & echo $!"]).await;
    assert_eq!(status(&url, &["run", "a", "--no-wait", "--", "true"]).await, Some(0));
    send(text(&started.stdout).trim().parse().unwrap(), Signal::KILL);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_the_database_file_terminates_the_job() {
    let (directory, url) = new_file();
    let (mut holder, job) = spawn_holder(&url, "a", &[]).await;
    fs::remove_file(directory.path().join("locks.db")).unwrap();
    assert_eq!(wait_for_exit_code(&mut holder).await, Some(74));
    wait_until_exited(job).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "starts a thousand processes"]
async fn two_hundred_simultaneous_jobs_all_run() {
    let (_directory, url) = new_file();
    let jobs = join_all((0..200).map(|_| command(&url, &["run", "job", "--", "echo", "ran"]).output()));
    for job in timeout(TEST_TIMEOUT * 10, jobs).await.unwrap() {
        let job = job.unwrap();
        assert!(job.status.success() && job.stdout == b"ran\n", "{job:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_detects_which_recipe_uses_a_name() {
    let (_directory, url) = new_file();
    let mut leader =
        spawn_cli(&url, &["elect", "boss", "--value", "me", "--", "sh", "-c", "echo leads; sleep 60"]);
    leader.expect("leads").await;

    let mut watcher = spawn_cli(&url, &["watch", "boss"]);
    assert!(watcher.line().await.unwrap().starts_with("election \"boss\" at "));
    leader.terminate();
    watcher.expect("no holder or waiter").await;

    let _holder = spawn_holder(&url, "boss", &["--shared"]).await;
    watcher.expect("rw-lock \"boss\" at ").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn get_prints_a_register_and_ls_reports_an_empty_namespace() {
    let (_directory, url) = new_file();
    let coordinator = leasehold::builder(&url).unwrap().connect_within(TEST_TIMEOUT).await.unwrap();
    let version = coordinator.register("checkpoint").write("row 17").await.unwrap();
    coordinator.register("binary").write(vec![0xff_u8, 0]).await.unwrap();
    coordinator.counter("visits").add(3).await.unwrap();

    assert_eq!(check(&url, "get checkpoint", 0).await, "row 17");
    assert_eq!(check(&url, "get visits", 0).await, "3");
    assert_eq!(output(&url, &["get", "binary"]).await.stdout, [0xff, 0]);
    assert_eq!(json_output(&url, &["get", "binary", "--json"]).await["hex"], "ff00");
    let expected = json!({"name": "checkpoint", "version": version, "value": "row 17", "hex": null});
    assert_eq!(json_output(&url, &["get", "checkpoint", "--json"]).await, expected);

    let mistyped = format!("{url}&namespace=prdo");
    assert!(check(&mistyped, "get checkpoint", 1).await.contains("\"prdo\" has no register"));
    let listed = output(&mistyped, &["ls"]).await;
    assert!(listed.status.success() && listed.stdout.is_empty(), "{listed:?}");
    assert!(text(&listed.stderr).contains("namespace \"prdo\""), "{listed:?}");
}
