//! `leasehold cron` and `leasehold schedule`, on SQLite.

use std::time::Duration;

use leasehold_fixtures::process::Worker;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::fixture::{
    BINARY, TEST_TIMEOUT, check, is_running, output, spawn_cli, text, wait_for_exit_code, wait_until_exited,
};

/// Never due during a test, so only `run-now` starts a run.
pub(crate) const NEVER_DUE: &str = "--every 36500d";

pub(crate) fn database() -> (TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}/locks.db", directory.path().display());
    (directory, url)
}

/// Waits until the listing of the job meets `condition`.
pub(crate) async fn wait_for_job(url: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let polling = async {
        loop {
            let listed = output(url, &["schedule", "ls", "job", "--json"]).await;
            if let Some(job) = serde_json::from_slice(&listed.stdout).ok().filter(&condition) {
                return job;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, polling).await.expect("the listing shows the change")
}

/// Like [`spawn_cli`], but lets the shell script in the last argument read what the test sends. A
/// job's own input is empty, so the lines reach it through another descriptor.
pub(crate) fn spawn_with_job_input(url: &str, arguments: &[&str]) -> Worker {
    let (script, arguments) = arguments.split_last().unwrap();

    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 2>&1 3<&0"#, BINARY]).args(arguments);
    command.arg(format!("exec <&3; {script}")).env("LEASEHOLD_URL", url);
    Worker::spawn(command)
}

pub(crate) fn spawn_replica(url: &str, options: &str, script: &str) -> Worker {
    let words = ["cron", "job"].into_iter().chain(options.split(' ')).chain(["--", "sh", "-c", script]);
    spawn_with_job_input(url, &words.collect::<Vec<_>>())
}

/// Starts the replica of this position in the queue.
pub(crate) async fn start_replica(url: &str, position: usize, options: &str, script: &str) -> Worker {
    let replica = spawn_replica(url, &format!("{NEVER_DUE} {options}"), script);
    wait_for_job(url, |job| job["replicas"] == position).await;
    replica
}

pub(crate) async fn stop(mut replica: Worker) {
    replica.terminate();
    assert_eq!(wait_for_exit_code(&mut replica).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn next_option_prints_local_times_without_connecting() {
    let arguments = ["cron", "--schedule", "30 2 1 1,7 *", "--zone", "Europe/Berlin", "--next", "2"];
    let printed = text(&output("", &arguments).await.stdout);
    let mut times: Vec<_> = printed.lines().map(|line| &line[5..]).collect();
    times.sort_unstable();
    assert_eq!(times, ["01-01T02:30:00+01:00", "07-01T02:30:00+02:00"]);

    let document = check("", "cron job --every 1d --next 1 --json -- true", 0).await;
    assert!(document.ends_with("T00:00:00Z\"}\n"), "{document}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_timetable_fails_fast_and_names_the_field() {
    for (options, expected) in [
        (&["--schedule", "0 24 * * *", "--zone", "UTC"][..], "the hour \"24\""),
        (&["--schedule", "0 0 31 4 *", "--zone", "UTC"], "never matches any date"),
        (&["--schedule", "0 0 * * *", "--zone", "Berlin"], "the zone \"Berlin\""),
        (&["--schedule", "0 0 * * *"], "--zone"),
        (&["--every", "0s"], "the period"),
        (&["--every", "1h", "--zone", "UTC"], "--zone"),
        (&["--every", "1h", "--attempts", "0"], "--attempts"),
        (&["--every", "1h", "--timeout", "0s"], "--timeout"),
        (&[], "--every"),
    ] {
        let ended =
            output("etcd://127.0.0.1:1", &[&["cron", "job"], options, &["--", "true"]].concat()).await;
        assert_eq!(ended.status.code(), Some(64), "{options:?}");
        assert!(text(&ended.stderr).contains(expected), "{options:?}: {}", text(&ended.stderr));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_run_receives_its_due_time_in_the_environment() {
    let (_directory, url) = &database();
    let script = "echo run $LEASEHOLD_NAME $LEASEHOLD_ATTEMPT ${#LEASEHOLD_TOKEN} $LEASEHOLD_DUE";
    let mut replica = spawn_replica(url, "--every 1s --catch-up 1000", script);

    let first = humantime::parse_rfc3339(&replica.expect("run job 1 32 ").await).unwrap();
    let second = humantime::parse_rfc3339(&replica.expect("run job 1 32 ").await).unwrap();
    assert_eq!(second, first + Duration::from_secs(1));
    stop(replica).await;

    wait_for_job(url, |job| job["overdue"] == true).await;
    assert!(check(url, "schedule ls", 2).await.contains("overdue"));
    check(url, "schedule pause job", 0).await;
    assert!(check(url, "schedule ls", 0).await.contains("paused"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_reads_an_empty_input_while_that_of_the_replica_stays_open() {
    let (_directory, url) = &database();
    let mut replica =
        spawn_cli(url, &["cron", "job", "--every", "1s", "--", "sh", "-c", "echo read $(wc -c)"]);

    replica.send("not for the job").await;

    assert_eq!(replica.expect("read ").await, "0");
    stop(replica).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_command_is_retried_elsewhere_and_listed() {
    let (_directory, url) = &database();
    let options = "--attempts 2 --backoff 0s";
    let script = "echo attempt $LEASEHOLD_ATTEMPT; read status; exit $status";
    let mut first = start_replica(url, 1, options, script).await;
    let mut second = start_replica(url, 2, options, script).await;
    check(url, "schedule ls", 0).await;

    check(url, "schedule run-now job", 0).await;
    first.expect("attempt 1").await;
    first.send("3").await;
    second.expect("attempt 2").await;
    second.send("4").await;

    wait_for_job(url, |job| job["failures"] == 2).await;
    let listing = check(url, "schedule ls job", 2).await;
    assert!(
        listing.contains("waiting,failing") && listing.contains("the command has exited with 4"),
        "{listing}"
    );

    check(url, "schedule run-now job", 0).await;
    first.expect("attempt 1").await;
    first.send("0").await;
    wait_for_job(url, |job| job["last_success"]["attempt"] == 1).await;
    check(url, "schedule ls", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_command_counts_as_neither_success_nor_failure() {
    let (_directory, url) = &database();
    let script = "trap 'exit 0' TERM; echo attempt $LEASEHOLD_ATTEMPT; read line";
    let mut first = start_replica(url, 1, "--quiet", script).await;
    let mut second = start_replica(url, 2, "--quiet", script).await;

    check(url, "schedule run-now job", 0).await;
    first.expect("attempt 1").await;
    check(url, "ask job", 0).await;
    second.expect("attempt 1").await;
    stop(second).await;
    first.expect("attempt 1").await;

    let job = wait_for_job(url, |job| job["state"] == "running").await;
    assert_eq!([&job["last_success"], &job["last_failure"]], [&Value::Null; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_and_timeouts_count_as_failed_attempts() {
    let (_directory, url) = &database();
    let script = "sleep 600 & echo attempt $LEASEHOLD_ATTEMPT $!; wait";
    let mut killed = start_replica(url, 1, "--backoff 0s", script).await;
    let _short_timeout = start_replica(url, 2, "--attempts 2 --backoff 0s --timeout 100ms", script).await;
    check(url, "schedule run-now job", 0).await;

    let worker = killed.expect("attempt 1 ").await.parse().unwrap();
    killed.kill().await;
    wait_until_exited(worker).await;

    let job = wait_for_job(url, |job| job["failures"] == 2).await;
    let error = job["last_failure"]["error"].as_str().unwrap();
    assert!(error.contains("the limit set by --timeout"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn failure_still_counts_after_an_ignored_release_request() {
    let (_directory, url) = &database();
    let mut replica =
        start_replica(url, 1, "--on-asked ignore --backoff 1h", "echo in; read line; exit 7").await;
    check(url, "schedule run-now job", 0).await;
    replica.expect("in").await;

    check(url, "ask job", 0).await;
    replica.expect("leasehold: \"job\": release requested").await;
    replica.send("").await;
    wait_for_job(url, |job| job["failures"] == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn children_of_a_failed_command_are_terminated_before_the_retry() {
    let (_directory, url) = &database();
    let script = "sleep 600 & echo worker $!; exit 3";
    let mut replica = start_replica(url, 1, "--backoff 1h", script).await;
    check(url, "schedule run-now job", 0).await;

    let worker = replica.expect("worker ").await.parse().unwrap();
    wait_for_job(url, |job| job["failures"] == 1).await;
    assert!(!is_running(worker));

    let mut once = spawn_cli(url, &["once", "job", "--", "sh", "-c", script]);
    let worker = once.expect("worker ").await.parse().unwrap();
    assert_eq!(wait_for_exit_code(&mut once).await, Some(3));
    assert!(!is_running(worker));
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_rejects_unknown_jobs_and_jobs_with_live_replicas() {
    let (_directory, url) = &database();
    let replica = start_replica(url, 1, "--quiet", "true").await;
    for action in ["ls", "run-now", "pause", "resume", "delete"] {
        assert!(check(url, &format!("schedule {action} other"), 1).await.contains("no schedule \"other\""));
    }

    assert!(check(url, "schedule delete job", 75).await.contains("live replicas"));
    stop(replica).await;
    assert_eq!(
        check(url, "schedule delete job --json", 0).await,
        "{\"name\":\"job\",\"result\":\"deleted\"}\n"
    );
    assert_eq!(check(url, "schedule ls --json", 0).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn cron_warns_and_keeps_retrying_if_the_service_is_unreachable() {
    let mut replica = spawn_replica("redis://127.0.0.1:1/cron?connect_timeout=200ms", NEVER_DUE, "true");
    assert!(replica.expect("leasehold: warning: ").await.ends_with("still trying"));
    stop(replica).await;
}
