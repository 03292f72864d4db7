//! What `leasehold cron` logs, and the notes that `leasehold schedule ls` prints.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cron::{NEVER_DUE, database, spawn_replica, start_replica, stop, wait_for_job};
use crate::fixture::{check, output, spawn_cli, text};

#[tokio::test(flavor = "multi_thread")]
async fn startup_logs_the_next_due_time_and_warns_of_a_missing_program() {
    let (_directory, url) = &database();
    let line = format!("cron job {NEVER_DUE} --attempts 1 -- /bin/reprot");
    let mut replica = spawn_cli(url, &line.split(' ').collect::<Vec<_>>());
    replica.expect("leasehold: \"job\": the next due time is 2069-").await;
    replica.expect("leasehold: warning: \"job\": the program \"/bin/reprot\" was not found").await;

    wait_for_job(url, |job| job["replicas"] == 1).await;
    assert!(check(url, "history job", 1).await.contains("leasehold schedule ls"));

    check(url, "schedule run-now job", 0).await;
    replica.expect("leasehold: error: \"job\": gave up on the run").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn six_field_expressions_get_a_notice_or_are_rejected_if_ambiguous() {
    for (expression, status, message) in [
        ("0/5 * * * *", 0, ""),
        ("30 2 * * * *", 0, "first is interpreted as seconds"),
        ("0 0 9 ? * 2-6", 64, "MON-FRI"),
        ("0 0 8 1-7 * SAT", 64, "SAT#1"),
    ] {
        let ended = output("", &["cron", "--schedule", expression, "--zone", "UTC", "--next", "1"]).await;
        assert_eq!(ended.status.code(), Some(status), "{expression}");

        let printed = text(&ended.stderr);
        assert!(
            printed.contains(message) && printed.is_empty() == message.is_empty(),
            "{expression}: {printed}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timetable_mismatch_with_the_leader_is_logged_and_listed() {
    let (_directory, url) = &database();
    let _leader = start_replica(url, 1, "--quiet", "true").await;
    let mut standby = spawn_replica(url, "--every 1s", "true");

    let warning = standby.expect("leasehold: warning: the timetable \"every 1s\"").await;
    assert!(warning.contains("the leader has \"every 36500d\""), "{warning}");

    assert!(check(url, "schedule ls", 0).await.contains("the timetable \"every 1s\" of the replica"));
    wait_for_job(url, |job| job["other_timetables"][0]["timetable"] == "every 1s").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_with_skip_reports_the_dropped_run() {
    let (_directory, url) = &database();
    check(url, "schedule resume --skip job", 1).await;
    stop(start_replica(url, 1, "--quiet", "true").await).await;
    assert!(check(url, "schedule resume --skip job", 0).await.contains("no run was waiting"));

    check(url, "schedule pause job", 0).await;
    check(url, "schedule run-now job", 0).await;
    let result: Value = check(url, "schedule resume --skip job --json", 0).await.parse().unwrap();

    let job = wait_for_job(url, |job| job["state"] == "waiting").await;
    assert_eq!(result, json!({ "name": "job", "result": "resumed", "skipped": job["last_skip"] }));
    let listing = check(url, "schedule ls", 0).await;
    assert!(listing.contains("skipped the due time 2") && !listing.contains(" to "), "{listing}");
}

#[tokio::test(flavor = "multi_thread")]
async fn several_skipped_due_times_are_logged_as_a_range() {
    let (_directory, url) = &database();
    let mut replica = spawn_replica(url, "--every 100ms --quiet", "sleep 1");

    let range = replica.expect("leasehold: \"job\": skipped the due times from ").await;

    let (first, last) = range.split_once(" to ").unwrap();
    assert_ne!(first, last);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute"]
async fn a_hung_job_is_logged_and_listed() {
    let (_directory, url) = &database();
    let mut replica = spawn_replica(url, "--every 1s", "echo in; read line");
    replica.expect("in").await;

    sleep(Duration::from_secs(60)).await;
    assert!(replica.expect("leasehold: warning: \"job\": the run for").await.ends_with("is late"));
    wait_for_job(url, |job| job["overdue"] == true && job["running"]["attempt"] == 1).await;
    assert!(check(url, "schedule ls", 2).await.contains("appears to be hanging"));
}
