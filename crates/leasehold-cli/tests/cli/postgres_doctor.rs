//! The findings of `leasehold doctor` on PostgreSQL, and the refusals of a server.

use std::process::Stdio;

use leasehold_fixtures::servers::{PgBouncerServer, PoolMode, PostgresServer, ServerOptions};
use leasehold_fixtures::until;
use tokio::process::Command;

use crate::doctor::{count, run_doctor};
use crate::doctor_smoke_test::query;
use crate::fixture::{output, status, text};

const LOCK: [&str; 4] = ["run", "x", "--", "true"];

const LAGGING: &str = "commits don't wait for every standby";

/// Returns the number of the servers' findings with `severity` and `words`.
async fn found(url: &str, severity: &str, words: &str) -> usize {
    count(&run_doctor(url, &[]).await.0, "server", severity, words)
}

async fn assert_refused(url: &str, words: [&str; 2]) {
    let ended = output(url, &LOCK).await;
    let has_words = words.iter().all(|words| text(&ended.stderr).contains(words));
    assert!(!ended.status.success() && has_words, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn healthy_server_produces_no_warnings() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    assert_eq!(status(&server.url("doctor"), &LOCK).await, Some(0));
    let (findings, status) = run_doctor(&server.url("doctor"), &[]).await;
    let about_server = findings.iter().filter(|finding| finding["check"] == "server").count();
    assert_eq!((status, about_server), (Some(0), 1), "{findings:?}");
    assert_eq!(count(&findings, "server", "ok", ", primary"), 1, "{findings:?}");
    assert_eq!(count(&findings, "clock", "ok", "agrees"), 1, "{findings:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_lose_commits_cause_one_warning() {
    let options = ServerOptions::default().arg("--fsync=off").arg("--full_page_writes=off");
    let server = PostgresServer::start(options).await;
    let url = server.url("doctor");
    let words = "with fsync and full_page_writes off";
    for arguments in [&LOCK[..], &["doctor"]] {
        let ended = output(&url, arguments).await;
        let printed = text(&ended.stdout) + &text(&ended.stderr);
        assert!(ended.status.success() && printed.matches(words).count() == 1, "{ended:?}");
    }
    assert_eq!(
        found(&(url + "&synchronous_replicas=true"), "problem", "has no synchronous standby").await,
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_is_skipped_and_reported() {
    let start = || PostgresServer::start(ServerOptions::default());
    let (primary, standby) = tokio::join!(start(), start());
    standby.follow(&primary.endpoint()).await;
    until(async || query(&primary, "SELECT state FROM pg_stat_replication").await == ["streaming"]).await;
    let both = format!("postgres://leasehold@{},{}/postgres", standby.endpoint(), primary.endpoint());
    assert_eq!(status(&both, &LOCK).await, Some(0));
    let (findings, _) = run_doctor(&both, &[]).await;
    assert_eq!(count(&findings, "server", "ok", ", standby"), 1, "{findings:?}");
    assert_eq!(count(&findings, "server", "warning", LAGGING), 1, "{findings:?}");

    primary.kill().await;
    assert_refused(&both, ["is a standby", "promote"]).await;
    query(&standby, "SELECT pg_promote()").await;
    assert_eq!(status(&both, &LOCK).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_reported_unless_every_commit_waits_for_it() {
    let start = || PostgresServer::start(ServerOptions::default());
    let (primary, first, second) = tokio::join!(start(), start(), start());
    let url = primary.url("doctor");
    assert_eq!(status(&url, &LOCK).await, Some(0));
    first.follow(&primary.endpoint()).await;
    second.follow(&primary.endpoint()).await;

    for (names, states, warnings) in [
        ("", ["async", "async"], 1),
        ("*", ["potential", "sync"], 1),
        ("FIRST 2 (*)", ["sync", "sync"], 0),
        ("ANY 1 (*)", ["quorum", "quorum"], 1),
        ("2(*)", ["sync", "sync"], 0),
        ("any 2 (*)", ["quorum", "quorum"], 0),
    ] {
        query(&primary, &format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'")).await;
        query(&primary, "SELECT pg_reload_conf()").await;
        let streaming = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming' ORDER BY 1";
        until(async || query(&primary, streaming).await == states).await;

        assert_eq!(found(&url, "warning", LAGGING).await, warnings, "{names}");
        let accepting = format!("{url}&accept_data_loss=true");
        assert_eq!(found(&accepting, "warning", "two holders").await, warnings, "{names}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_low_or_exhausted_connection_slots() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    query(&server, "CREATE ROLE app LOGIN CONNECTION LIMIT 0").await;
    query(&server, "CREATE DATABASE app OWNER app").await;
    let url = format!("postgres://app@{}", server.endpoint());
    assert_refused(&url, ["too many connections", "CONNECTION LIMIT"]).await;
    query(&server, "ALTER ROLE app CONNECTION LIMIT 8").await;
    assert_eq!(status(&url, &LOCK).await, Some(0));
    assert_eq!(found(&url, "warning", "free connections").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_about_a_long_running_transaction() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let mut sleeper = Command::new("psql");
    sleeper.arg(format!("postgres://leasehold@{}/postgres", server.endpoint()));
    let _sleeper =
        sleeper.args(["-Xc", "SELECT pg_sleep(600)"]).stderr(Stdio::null()).kill_on_drop(true).spawn();
    let sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until(async || !query(&server, sleeping).await.is_empty()).await;
    query(&server, "DO $$ BEGIN FOR i IN 1..10000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END $$")
        .await;
    let process = format!("old transaction in process {}", query(&server, sleeping).await[0]);
    assert_eq!(found(&server.url("doctor"), "warning", &process).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_sequence_that_lags_behind_stored_versions() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let url = server.url("doctor");
    assert_eq!(status(&url, &LOCK).await, Some(0));
    query(&server, "UPDATE leasehold.registers SET version = version + 1000").await;
    assert_eq!(found(&url, "problem", "is behind").await, 1);
    query(&server, "SELECT leasehold.advance_revision()").await;
    assert_eq!(run_doctor(&url, &[]).await.1, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_pooler_is_detected_and_passes_the_checks() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let pooler = PgBouncerServer::in_front_of(&server.endpoint(), PoolMode::Transaction, 5).await;
    let url = server.url("doctor").replace(&server.endpoint(), &pooler.endpoint());
    assert_eq!(status(&url, &LOCK).await, Some(0));
    let (findings, status) = run_doctor(&url, &[]).await;
    assert_eq!((status, count(&findings, "server", "note", "pooler")), (Some(0), 1), "{findings:?}");
}
