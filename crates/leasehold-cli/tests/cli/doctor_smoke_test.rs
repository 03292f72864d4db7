//! The smoke test in `leasehold doctor`: lock handoff, failure reports and cleanup.

use std::os::unix::process::ExitStatusExt;

use futures_util::future::join_all;
use leasehold_fixtures::servers::{
    EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperCluster, ZooKeeperServer,
};
use leasehold_fixtures::services::{EtcdFraming, PostgresFraming, RedisFraming, ZooKeeperFraming};
use leasehold_testkit::proxy::{Framing, Proxy};
use leasehold_testkit::soon;
use tokio::process::Command;

use crate::doctor::{count, run_doctor};
use crate::fixture::{is_running, spawn_cli, spawn_holder, text, wait_for_exit_code};

/// Asserts the exit status, along with the check, cause and fix reported for the last problem.
async fn assert_fails(url: &str, status: i32, [check, cause, remedy]: [&str; 3]) {
    let (findings, exit) = run_doctor(url, &[]).await;
    let problem = findings.iter().rfind(|finding| finding["severity"] == "problem");
    let problem = problem.unwrap_or_else(|| panic!("no problem with {cause}: {findings:?}"));
    let has = |field: &str, words| problem[field].as_str().unwrap().contains(words);
    assert!(problem["check"] == check && has("what", cause) && has("remedy", remedy), "{problem}");
    assert_eq!(exit, Some(status), "{problem}");
}

/// `stored` returns the sessions and entries at the service.
async fn check_smoke_test<F: Framing + Default>(
    url: &str,
    endpoint: &str,
    stored: impl AsyncFn() -> Vec<String>,
) {
    let (mut holder, child) = spawn_holder(url, "real", &["--ttl", "10s"]).await;
    let before = stored().await;
    assert!(!before.is_empty());

    for (findings, status) in join_all((0..3).map(|_| run_doctor(url, &[]))).await {
        assert_eq!(
            (status, count(&findings, "handoff", "ok", "hands the lock")),
            (Some(0), 1),
            "{findings:?}"
        );
    }
    assert_eq!(stored().await, before, "after concurrent runs");

    let link = Proxy::start_with_framing::<F>(endpoint).await;
    link.drop_notifications();
    // With this TTL, the holder's session would compare itself with the service during the handoff.
    let silent = url.replace(endpoint, &link.endpoint()) + "&ttl=4s";
    assert_fails(&silent, 70, ["handoff", "no notification", "work"]).await;
    assert_eq!(stored().await, before, "after a failure");

    // While the first session is opened, during the first locks, and while the second is opened.
    for line in ["", "ok       the service grants", "ok       a lock is acquired"] {
        let mut doctor = spawn_cli(url, &["doctor", "--ttl", "10s"]);
        match line {
            "" => soon(async { while stored().await == before {} }).await,
            line => drop(doctor.expect(line).await),
        }
        doctor.terminate();
        assert_eq!(soon(doctor.wait()).await.signal(), Some(15));
        assert_eq!(stored().await, before, "after a signal at {line:?}");
    }

    assert!(is_running(child), "the real lock is still held");
    holder.terminate();
    wait_for_exit_code(&mut holder).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_dropped_notifications_and_cleans_up_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let stored = async || {
        let keys =
            server.gateway("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","keys_only":true}"#).await;
        let leases = server.gateway("/v3/lease/leases", "{}").await;
        let keys = keys["kvs"].as_array().into_iter().flatten().map(|pair| &pair["key"]);
        let leases = leases["leases"].as_array().into_iter().flatten().map(|lease| &lease["ID"]);
        keys.chain(leases).map(|value| value.as_str().unwrap().to_owned()).collect()
    };
    let at = server.endpoint();
    check_smoke_test::<EtcdFraming>(&format!("etcd://{at}/doctor?epoch=0"), &at, stored).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_dropped_notifications_and_cleans_up_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let stored = async || {
        let dump = server.four_letter("dump").await;
        let mut nodes: Vec<_> =
            dump.lines().filter(|line| line.contains("/doctor/")).map(str::to_owned).collect();
        nodes.sort();
        nodes
    };
    let at = server.endpoint();
    check_smoke_test::<ZooKeeperFraming>(&format!("zookeeper://{at}/doctor?tick=500ms"), &at, stored).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_dropped_notifications_and_cleans_up_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let stored = async || {
        let mut all = server.keys("*").await;
        all.extend(server.command(&["ZRANGE", "{doctor}:index", "0", "-1"]).await.texts());
        all.extend(server.command(&["HKEYS", "{doctor}:entries"]).await.texts());
        all.sort();
        all
    };
    let at = server.endpoint();
    check_smoke_test::<RedisFraming>(&format!("redis://{at}/doctor?epoch=0"), &at, stored).await;
}

pub(crate) async fn query(server: &PostgresServer, sql: &str) -> Vec<String> {
    let database = format!("postgres://leasehold@{}/postgres", server.endpoint());
    let ended = Command::new("psql").args(["-XAtq", "-c", sql, &database]).output().await;
    let ended = ended.expect("psql, from the package postgresql");
    assert!(ended.status.success(), "{ended:?}");
    text(&ended.stdout).lines().map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn detects_dropped_notifications_and_cleans_up_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let all = "SELECT id FROM leasehold.sessions UNION SELECT attempt FROM leasehold.entries ORDER BY 1";
    let stored = async || query(&server, all).await;
    check_smoke_test::<PostgresFraming>(&server.url("doctor"), &server.endpoint(), stored).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_which_step_lacks_a_redis_permission() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = &format!("redis://app:pw@{}/doctor?request_timeout=2s", server.endpoint());
    // The first session of a namespace would need the channels too.
    run_doctor(&format!("redis://{}/doctor", server.endpoint()), &[]).await;
    for (rule, problem) in [
        ("-evalsha", ["reach", "evalsha", "+@scripting"]),
        ("-publish", ["lock", "cannot take a lock", "+@pubsub"]),
        ("resetchannels", ["lock", "channel", "&{NAMESPACE}:*"]),
        ("-subscribe", ["wait", "subscribe", "+@pubsub"]),
        ("-hdel", ["release", "cannot release a lock", "+@write"]),
    ] {
        server.command(&["ACL", "SETUSER", "app", "reset", "on", ">pw", "~*", "&*", "+@all", rule]).await;
        assert_fails(url, 77, problem).await;
        assert!(rule == "-hdel" || server.keys("*:session*").await.is_empty(), "{rule}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_which_step_needs_a_disabled_redis_command() {
    for (command, problem) in
        [("SUBSCRIBE", ["wait", "SUBSCRIBE", "enable"]), ("EVALSHA", ["reach", "EVALSHA", "rename-command"])]
    {
        let options = ServerOptions::default().arg("--rename-command").arg(command).arg("");
        let server = RedisServer::start(options).await;
        assert_fails(&format!("redis://{}", server.endpoint()), 70, problem).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_that_etcd_is_out_of_space() {
    let server = EtcdServer::start(ServerOptions::default().arg("--quota-backend-bytes=1")).await;
    assert_fails(
        &format!("etcd://{}", server.endpoint()),
        69,
        ["reach", "space exceeded", "move-leader first"],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_read_only_etcd_user() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    for (path, request) in [
        ("user/add", r#"{"name":"root","password":"pw"}"#),
        ("user/grant", r#"{"user":"root","role":"root"}"#),
        ("user/add", r#"{"name":"app","password":"pw"}"#),
        ("role/add", r#"{"name":"reader"}"#),
        ("role/grant", r#"{"name":"reader","perm":{"permType":"READ","key":"AA==","range_end":"AA=="}}"#),
        ("user/grant", r#"{"user":"app","role":"reader"}"#),
        ("enable", "{}"),
    ] {
        server.gateway(&format!("/v3/auth/{path}"), request).await;
    }
    let url = format!("etcd://app:pw@{}/doctor", server.endpoint());
    assert_fails(&url, 77, ["reach", "permission denied", "write the keys that begin with doctor/"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_read_only_zookeeper_server() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default().arg("-Dreadonlymode.enabled=true")).await;
    cluster.node(1).kill().await;
    cluster.node(2).kill().await;
    soon(async {
        while !cluster.node(0).try_four_letter("srvr").await.is_ok_and(|srvr| srvr.contains("read-only")) {}
    })
    .await;
    let url = format!("zookeeper://{}", cluster.node(0).endpoint());
    assert_fails(&url, 69, ["reach", "read-only", "restore a majority"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_that_postgres_rejects_writes() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    query(&server, &leasehold::postgres::schema::creation_sql()).await;
    let role = "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA leasehold TO app;
        GRANT ALL ON ALL SEQUENCES IN SCHEMA leasehold TO app;
        GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA leasehold TO app";
    query(&server, role).await;
    let url = &(server.url("doctor").replace("//leasehold:", "//app:") + "&request_timeout=2s");
    assert_fails(url, 77, ["release", "permission denied for table entries", "leasehold schema --grant"])
        .await;
    query(&server, "ALTER ROLE app SET default_transaction_read_only = on").await;
    assert_fails(url, 69, ["reach", "is read-only", "point the URL at the primary"]).await;
}
