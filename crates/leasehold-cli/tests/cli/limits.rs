//! Terminating the command when the lock is lost or `--max-hold` expires, and locks with several
//! holders.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions};
use serde_json::Value;
use tokio::time::Instant;

use crate::fixture::{
    BINARY, copy_program, is_running, json_output, output, spawn_cli, spawn_holder, status, text,
    wait_for_exit_code, wait_until_exited, wait_until_queued,
};

/// A script that prints `asked` on SIGTERM and continues.
const IGNORE_SIGTERM_SCRIPT: &str = "trap 'echo asked' TERM; echo pid $$; while :; do sleep 0.05; done";

/// Runs the script under a lock. Also returns the script's process id.
async fn spawn_ignoring_sigterm(url: &str, name: &str, more: &[&str]) -> (Worker, u32) {
    let mut worker =
        spawn_cli(url, &[&["run", name], more, &["--", "sh", "-c", IGNORE_SIGTERM_SCRIPT]].concat());
    let pid = worker.expect("pid ").await.parse().unwrap();
    (worker, pid)
}

async fn remaining_lines(worker: &mut Worker) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(line) = worker.line().await {
        lines.push(line);
    }
    lines
}

fn count_sigterms(lines: &[String]) -> usize {
    lines.iter().filter(|line| *line == "asked").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn on_lost_option_terminates_kills_or_warns() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/limits", server.endpoint());
    let grace = Duration::from_millis(500);

    // SIGTERM first, then SIGKILL after the grace period.
    let (mut run, child) = spawn_ignoring_sigterm(url, "term", &["--grace", "500ms"]).await;
    let lost = Instant::now();
    assert_eq!(status(url, &["force-release", "term", "--yes", "--grace", "0s"]).await, Some(0));
    let said = remaining_lines(&mut run).await;
    assert_eq!((wait_for_exit_code(&mut run).await, count_sigterms(&said)), (Some(74), 1), "{said:?}");
    assert!(lost.elapsed() >= grace, "{:?}", lost.elapsed());
    assert!(said.iter().any(|line| line.contains("\"term\" was lost")), "{said:?}");
    wait_until_exited(child).await;

    // SIGKILL at once, despite the grace period.
    let (mut run, child) = spawn_ignoring_sigterm(url, "kill", &["--on-lost", "kill", "--grace", "1h"]).await;
    assert_eq!(status(url, &["force-release", "kill", "--yes", "--grace", "0s"]).await, Some(0));
    let said = remaining_lines(&mut run).await;
    assert_eq!((wait_for_exit_code(&mut run).await, count_sigterms(&said)), (Some(74), 0), "{said:?}");
    wait_until_exited(child).await;

    // Only a warning: the command continues without the lock, and its status is passed on.
    let command = ["--", "sh", "-c", "echo pid $$; read line; exit 7"];
    let mut run = spawn_cli(url, &[&["run", "warn", "--on-lost", "warn"][..], &command].concat());
    let child = run.expect("pid ").await.parse().unwrap();
    assert_eq!(status(url, &["force-release", "warn", "--yes", "--grace", "0s"]).await, Some(0));
    run.expect("leasehold: \"warn\" was lost").await;
    assert_eq!(status(url, &["run", "warn", "--no-wait", "--", "true"]).await, Some(0));
    assert!(is_running(child));
    run.send("end").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(7));
}

#[tokio::test(flavor = "multi_thread")]
async fn on_asked_option_sends_sigterm_or_ignores_the_request() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/limits", server.endpoint());
    assert_eq!(status(url, &["ask", "term"]).await, Some(1), "there is no holder");

    // The command may finish its work.
    let command = "trap 'echo asked; read line; exit 7' TERM; echo pid $$; while :; do sleep 0.05; done";
    let mut run = spawn_cli(url, &["run", "term", "--", "sh", "-c", command]);
    run.expect("pid ").await;
    assert_eq!(json_output(url, &["ask", "term", "--json"]).await["asked"], 1);
    run.expect("asked").await;
    assert_eq!(status(url, &["run", "term", "--no-wait", "--", "true"]).await, Some(75), "still held");
    run.send("end").await;
    assert_eq!(wait_for_exit_code(&mut run).await, Some(7));

    let (mut run, child) =
        spawn_ignoring_sigterm(url, "ignore", &["--on-asked", "ignore", "--on-lost", "kill"]).await;
    assert_eq!(status(url, &["ask", "ignore"]).await, Some(0));
    run.expect("leasehold: \"ignore\": release requested by leasehold ask").await;
    assert_eq!(status(url, &["force-release", "ignore", "--yes", "--grace", "300ms"]).await, Some(0));
    let said = remaining_lines(&mut run).await;
    assert_eq!((wait_for_exit_code(&mut run).await, count_sigterms(&said)), (Some(74), 0), "{said:?}");
    wait_until_exited(child).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn max_hold_terminates_the_command_and_releases_the_lock() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = &format!("etcd://{}/limits", server.endpoint());
    let limits = ["--max-hold", "300ms", "--grace", "200ms"];
    let begun = Instant::now();
    let (mut run, child) = spawn_ignoring_sigterm(url, "long", &limits).await;
    let said = remaining_lines(&mut run).await;
    assert_eq!((wait_for_exit_code(&mut run).await, count_sigterms(&said)), (Some(74), 1), "{said:?}");
    assert!(begun.elapsed() >= Duration::from_millis(500), "{:?}", begun.elapsed());
    assert!(said.iter().any(|line| line.contains("held for 300ms")), "{said:?}");
    wait_until_exited(child).await;
    assert_eq!(status(url, &["run", "long", "--no-wait", "--", "true"]).await, Some(0), "released");
    // A command that exits in time is not terminated.
    assert_eq!(status(url, &["run", "long", "--max-hold", "1h", "--", "sh", "-c", "exit 3"]).await, Some(3));
    // These durations overflow the clock.
    let far = ["--max-hold", "500000000000y", "--grace", "500000000000y", "--wait", "500000000000y"];
    assert_eq!(status(url, &[&["run", "long"], &far[..], &["--", "true"]].concat()).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_share_the_lock_and_writers_are_exclusive() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/limits", server.endpoint());
    let now = |how: &'static str| async move {
        status(url, &["run", "table", how, "--no-wait", "--", "true"]).await
    };
    let (mut one, _) = spawn_holder(url, "table", &["--shared"]).await;
    let (mut two, _) = spawn_holder(url, "table", &["--shared"]).await;
    assert_eq!((now("--exclusive").await, now("--shared").await), (Some(75), Some(0)));
    let who = json_output(url, &["who", "table", "--recipe", "rw-lock", "--json"]).await;
    let modes: Vec<&Value> = who["queue"].as_array().unwrap().iter().map(|entry| &entry["mode"]).collect();
    assert_eq!(modes, ["shared", "shared"], "{who}");
    one.kill().await;
    two.terminate();
    wait_for_exit_code(&mut two).await;

    let (mut writer, _) = spawn_holder(url, "other", &["--exclusive"]).await;
    assert_eq!(status(url, &["run", "other", "--shared", "--no-wait", "--", "true"]).await, Some(75));
    writer.terminate();
    wait_for_exit_code(&mut writer).await;
    assert_eq!(status(url, &["run", "other", "--shared", "--no-wait", "--", "true"]).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn smallest_permit_limit_applies_when_limits_differ() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/limits", server.endpoint());
    let now = |permits: &'static str| async move {
        output(url, &["run", "export", "--permits", permits, "--no-wait", "--", "true"]).await
    };
    let (mut two, _) = spawn_holder(url, "export", &["--permits", "2/3", "--purpose", "the big one"]).await;
    let who = json_output(url, &["who", "export", "--json"]).await;
    assert_eq!((&who["recipe"], &who["queue"][0]["mode"]), (&"semaphore".into(), &"2/3".into()));
    assert_eq!(who["queue"][0]["purpose"], "the big one");
    assert_eq!(now("1/3").await.status.code(), Some(0));
    assert_eq!(now("2/3").await.status.code(), Some(75));
    assert_eq!(now("1/4").await.status.code(), Some(0));
    assert_eq!(now("2/4").await.status.code(), Some(75));
    assert_eq!(now("1/0").await.status.code(), Some(64));
    two.terminate();
    wait_for_exit_code(&mut two).await;
    assert_eq!(now("3/3").await.status.code(), Some(0));
}

/// As with sudo, the command runs as root and leasehold does not.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn waits_for_a_command_that_runs_as_another_user() {
    const NOBODY: u32 = 65534;
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/limits", server.endpoint());

    let directory = tempfile::tempdir().unwrap();
    let copy = |program: &str, mode| {
        let copy = directory.path().join(std::path::Path::new(program).file_name().unwrap());
        copy_program(program, &copy);
        fs::set_permissions(&copy, fs::Permissions::from_mode(mode)).unwrap();
        copy
    };
    fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let leasehold = copy(BINARY, 0o755);
    // The copy of setpriv is setuid root.
    let as_root = copy("/usr/bin/setpriv", 0o4755);

    let mut run = tokio::process::Command::new(leasehold);
    run.args(["run", "a", "--max-hold", "1s", "--grace", "100ms", "--"]).arg(as_root);
    run.args(["--reuid=0", "--clear-groups", "sh", "-c", "setsid sh -c 'sleep 4; echo done' & sleep 2"]);
    run.uid(NOBODY).gid(NOBODY).env("LEASEHOLD_URL", url).current_dir("/");
    let ended = run.output().await.unwrap();

    let message = text(&ended.stderr);
    assert_eq!((ended.status.code(), text(&ended.stdout).trim()), (Some(74), "done"), "{message}");
    assert!(message.contains("another user") && !message.contains("was terminated"), "{message}");
    assert_eq!(status(url, &["run", "a", "--no-wait", "--", "true"]).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_the_binary_does_not_break_a_waiting_run() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/limits", server.endpoint());
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("leasehold");
    copy_program(BINARY, &program);

    let (mut first, _) = spawn_holder(url, "a", &[]).await;
    let mut waits = tokio::process::Command::new(&program);
    let waits = waits.args(["run", "a", "--", "echo", "in"]).env("LEASEHOLD_URL", url).output();
    let replaced = async {
        wait_until_queued(url, "a", 2).await;
        fs::remove_file(&program).unwrap();
        fs::write(&program, "the next version").unwrap();
        first.terminate();
        wait_for_exit_code(&mut first).await;
    };

    let (ended, ()) = tokio::join!(waits, replaced);
    let ended = ended.unwrap();
    assert_eq!((ended.status.code(), text(&ended.stdout).trim()), (Some(0), "in"), "{}", text(&ended.stderr));
}
