//! The output that explains an incident, and the recovery after a crash.

use std::time::Duration;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use rustix::process::Signal;

use crate::fixture::{
    json_output, output, spawn_cli, spawn_holder, status, text, wait_for_exit_code, wait_until_queued,
};
use crate::job::{Job, children, send, start_redis};

/// A TTL longer than any test.
const LONG_TTL: &str = "--ttl 10m";

fn with_recovery(url: &str, job: &Job) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}recovery_dir={}", job.path("recovery").display())
}

/// Checks that the restart of each kind of run follows its killed job, without waiting for the TTL.
pub(crate) async fn check_restart(url: &str) {
    let job = Job::new("(setsid sleep 100 &); echo ready; sleep 100");
    let url = &with_recovery(url, &job);
    for lock in ["run restarted", "once restarted", "elect restarted --value v"] {
        let arguments = format!("{lock} {LONG_TTL}");
        job.start(url, &arguments, 1).await.kill().await;
        let mut next = job.start_next(url, &arguments);
        assert_eq!(next.expect("next").await, "alone", "{lock}");
        assert_eq!(wait_for_exit_code(&mut next).await, Some(0), "{lock}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_not_recovered_without_a_watchdog_exit_record() {
    let (_server, url) = &start_redis().await;
    let assert_taken = async |url: &str, name| {
        let ended = output(url, &["run", name, "--wait", "1s", "--", "echo", "ran"]).await;
        assert_eq!(text(&ended.stdout), "", "{name}");
    };
    // The worker outlives both processes of leasehold.
    let job = Job::new("exec 3<&0; setsid sh -c 'echo ready; read line' <&3 & wait");
    let recovering = &with_recovery(url, &job);
    let mut run = job.start(recovering, &format!("run both {LONG_TTL}"), 1).await;
    let watchdog = children(run.pid().unwrap())[0];
    run.pause();
    send(watchdog, Signal::KILL);
    run.kill().await;
    assert_taken(recovering, "both").await;

    let job = Job::new("echo ready; sleep 100");
    job.start(recovering, &format!("run minimum --min-hold 10m {LONG_TTL}"), 1).await.kill().await;
    job.wait_until_gone().await;
    assert_taken(recovering, "minimum").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_recovery_dir_is_rejected_only_when_acquiring_locks() {
    let (_server, url) = &start_redis().await;
    let url = &format!("{url}?recovery_dir=/tmp");
    let refused = output(url, &["run", "a", "--", "true"]).await;
    assert!(
        refused.status.code() == Some(64) && text(&refused.stderr).contains("subdirectory"),
        "{refused:?}"
    );
    for command in ["who", "why", "ask"] {
        assert_eq!(status(url, &[command, "a"]).await, Some(1), "{command}");
    }
    assert!(!text(&output(url, &["doctor"]).await.stdout).contains("recovery_dir"));
}

/// Returns the message that the CLI prints when it cannot get the lock. Retries if the machine is
/// too busy for it to look up the holder.
pub(crate) async fn lock_busy_message(url: &str, arguments: &[&str]) -> String {
    let mut message = String::new();
    for _ in 0..5 {
        let refused = output(url, arguments).await;
        message = text(&refused.stderr).trim_end().to_owned();
        if refused.status.code() == Some(75) && message.contains("; held by") {
            return message;
        }
    }
    panic!("{arguments:?} names no holder: {message}");
}

/// Starts a job that holds `held`, and waits for `awaited` after a line of input.
async fn start_nested(job: &Job, url: &str, held: &str, awaited: &str) -> Worker {
    let nested = format!("echo ready; read line; $L run \"{awaited}\" -- echo granted");
    job.start_with(url, &format!("exec $L run \"{held}\" {LONG_TTL} -- sh -c '{nested}'"), 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn why_detects_a_deadlock_and_prints_a_command_that_breaks_it() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("");
    for names in [&["self"][..], &["a b", "c"], &["d", "e", "f"]] {
        let mut runs = Vec::new();
        for (held, awaited) in names.iter().zip(names.iter().cycle().skip(1)) {
            runs.push(start_nested(&job, url, held, awaited).await);
        }

        for (run, awaited) in runs.iter_mut().zip(names.iter().cycle().skip(1)) {
            assert_eq!(
                json_output(url, &["why", names[0], "--json"]).await["remedy"],
                serde_json::Value::Null
            );
            run.send("").await;
            wait_until_queued(url, awaited, 2).await;
        }

        let found = json_output(url, &["why", names[0], "--json"]).await;
        let holders = found["deadlock"].as_array().unwrap().iter().map(|link| link["holder"]["pid"].as_u64());
        assert!(holders.eq(runs.iter().map(|run| run.pid().map(u64::from))), "{found}");

        let drawn = text(&output(url, &["why", names[0]]).await.stdout);
        let remedy = drawn.lines().last().unwrap().trim();
        assert!(drawn.contains("possible deadlock") && remedy == found["remedy"], "{drawn}");

        job.shell(url, &format!("{} --yes", remedy.replacen("leasehold", "$L", 1))).wait().await;
        for run in &mut runs[1..] {
            run.expect("granted").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn contention_between_child_processes_is_not_a_deadlock() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("for n in 1 2; do $L run inner -- sh -c 'echo ready; sleep 100' & done; wait");
    let _run = job.start(url, "run outer", 1).await;
    wait_until_queued(url, "inner", 2).await;
    let found = json_output(url, &["why", "outer", "--json"]).await;
    assert_eq!((&found["chain"][1]["name"], &found["deadlock"]), (&"inner".into(), &serde_json::json!([])));
}

#[tokio::test(flavor = "multi_thread")]
async fn why_mentions_that_a_copied_entry_never_expires() {
    let (_server, url) = &start_redis().await;
    let job = Job::new("echo ready; sleep 100");
    let _run = job.start(url, "run held", 1).await;

    let verdict = text(&output(url, &["why", "held"]).await.stdout);

    assert!(verdict.contains("copied") && verdict.contains("force-release"), "{verdict}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_and_timeout_messages_identify_the_holder() {
    let (_server, url) = &start_redis().await;
    let (holder, _) = spawn_holder(url, "a", &["--purpose", "import", "--ttl", "10m"]).await;
    let named = format!(" pid {} (import)", holder.pid().unwrap());
    let mut waiter = spawn_cli(url, &["run", "a", "--", "true"]);
    assert!(lock_busy_message(url, &["run", "a", "--wait", "2s", "--", "true"]).await.ends_with(&named));
    while !waiter.expect("leasehold: still waiting for \"a\" after ").await.ends_with(&named) {}
    assert!(text(&output(url, &["who", "a"]).await.stdout).contains("WAIT+HOLD"));
}

/// Returns the rest of the first message about the loss of `name`.
async fn loss_message(run: &mut Worker, name: &str) -> String {
    run.expect(&format!("leasehold: {name:?} ")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_loss_message_includes_the_cause() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://{}/cli", server.endpoint());
    let (mut paused, _) = spawn_holder(url, "paused", &["--ttl", "5s"]).await;
    paused.pause();
    let (mut forced, _) = spawn_holder(url, "forced", &["--ttl", "10m"]).await;
    assert_eq!(status(url, &["force-release", "forced", "--yes", "--grace", "0s"]).await, Some(0));
    let message = loss_message(&mut forced, "forced").await;
    // A slow holder finds its entry removed.
    assert!(message.contains("by \"leasehold force-release on ") || message.contains("removed"), "{message}");
    tokio::time::sleep(Duration::from_secs(5)).await;
    paused.resume();
    assert!(loss_message(&mut paused, "paused").await.contains("this process did not run for at least"));

    let (mut refused, _) = spawn_holder(url, "refused", &["--ttl", "8s"]).await;
    server.kill().await;
    let message = loss_message(&mut refused, "refused").await;
    let cause = format!("the connection to {} was refused", server.endpoint());
    // A busy machine can pause the process.
    assert!(message.contains(&cause) || message.contains("did not run"), "{message}");
}
