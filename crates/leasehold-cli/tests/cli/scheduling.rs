//! Output and exit statuses of `once`, `--min-hold` and `--quiet`.

use std::assert_matches;
use std::time::{Duration, Instant};

use leasehold::config::HolderInfo;

use crate::fixture::{output, spawn_cli, status, text, wait_for_exit_code};
use crate::incidents::lock_busy_message;
use crate::job::start_redis;

fn job<'a>(options: &'a str, script: &'a str) -> Vec<&'a str> {
    options.split(' ').chain(["--", "sh", "-c", script]).collect()
}

/// Runs a job that prints `ran`. Checks the exit status and all output, which cron would mail.
async fn check(url: &str, options: &str, code: i32, mail: &str) {
    let ended = output(url, &job(options, "printf ran")).await;
    let printed = text(&[ended.stdout, ended.stderr].concat());
    assert_eq!((ended.status.code(), &*printed), (Some(code), mail), "{options}");
}

#[tokio::test(flavor = "multi_thread")]
async fn once_takes_over_after_a_failure_and_skips_after_a_success() {
    let (_server, url) = &start_redis().await;
    let mut failing = spawn_cli(url, &job("once a", "echo in; read line; exit 7"));
    failing.expect("in").await;
    let host = HolderInfo::this_process().host;
    let pid = failing.pid().unwrap();
    let message = lock_busy_message(url, &job("once a --no-wait", "echo ran")).await;
    assert_eq!(message, format!("leasehold: \"a\" is taken; held by {host} pid {pid} (sh)"));
    check(url, "once a --quiet --wait 1s", 75, "").await;
    let mut waiter = spawn_cli(url, &job("once a", "echo in"));
    waiter.expect("leasehold: \"a\" is running").await;
    failing.send("").await;
    assert_eq!(wait_for_exit_code(&mut failing).await, Some(7));
    waiter.expect("in").await;
    check(url, "once a --quiet", 0, "").await;
    spawn_cli(url, &job("once a", "true")).expect("leasehold: \"a\" was completed at ").await;
    assert_eq!(status(url, &job("once long --wait 0s", "sleep 0.5")).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn once_forgets_a_completion_after_the_retention_period() {
    let (_server, url) = &start_redis().await;
    for _ in 0..2 {
        check(url, "once a --retention 0s --occurrence 1", 0, "ran").await;
        check(url, "once a --retention 0s", 0, "ran").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn once_sends_sigterm_and_records_nothing_when_the_lock_is_lost() {
    let (_server, url) = &start_redis().await;
    let script = "trap 'echo tidied; exit 0' TERM; echo in; read line";
    let mut runner = spawn_cli(url, &job("once a --occurrence 1", script));
    runner.expect("in").await;
    assert_eq!(status(url, &["force-release", "a/1", "--yes", "--grace", "0s"]).await, Some(0));
    runner.expect("tidied").await;
    assert_eq!(wait_for_exit_code(&mut runner).await, Some(74));
    check(url, "once a --occurrence 1", 0, "ran").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn once_does_not_record_an_interrupted_command_that_exits_with_0() {
    let (_server, url) = &start_redis().await;
    for by_signal in [true, false] {
        let mut runner = spawn_cli(url, &job("once a", "trap 'exit 0' TERM; echo in; read line"));
        runner.expect("in").await;
        match by_signal {
            true => runner.terminate(),
            false => assert_eq!(status(url, &["ask", "a/"]).await, Some(0)),
        }
        assert_eq!(wait_for_exit_code(&mut runner).await, Some(74));
    }
    check(url, "once a", 0, "ran").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_runs_again_if_an_outage_prevents_recording_its_completion() {
    let (server, url) = &start_redis().await;
    let mut runner = spawn_cli(url, &job("once a --quiet --ttl 2s --on-lost warn", "echo in; read line"));
    runner.expect("in").await;
    server.kill().await;
    runner.request("", "leasehold: the command succeeded, but may run again").await;
    assert_matches!(wait_for_exit_code(&mut runner).await, Some(69 | 74));
    server.restart().await;
    check(url, "once a --quiet", 0, "ran").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn min_hold_keeps_the_lock_unless_signalled_or_asked_to_release() {
    let (_server, url) = &start_redis().await;
    let begun = Instant::now();
    assert_eq!(status(url, &job("run a --shared --min-hold 1s", "exit 7")).await, Some(7));
    assert!(begun.elapsed() >= Duration::from_secs(1));

    let mut asked = spawn_cli(url, &job("run a --min-hold 1h", "trap '' TERM; echo in"));
    asked.expect("in").await;
    check(url, "run a --quiet --wait 1s", 75, "").await;
    assert_eq!(status(url, &["ask", "a"]).await, Some(0));
    assert_eq!(wait_for_exit_code(&mut asked).await, Some(0));

    for script in ["trap '' TERM; echo in", "trap 'exit 0' TERM; echo in; read line"] {
        let mut holder = spawn_cli(url, &job("run a --min-hold 1h", script));
        holder.expect("in").await;
        check(url, "run a --quiet --no-wait", 75, "").await;
        holder.terminate();
        assert_eq!(wait_for_exit_code(&mut holder).await, Some(0));
        check(url, "run a --quiet --no-wait", 0, "ran").await;
    }
}
