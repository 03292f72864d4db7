//! `leasehold doctor`, over real servers.

use std::time::Duration;

use leasehold_fixtures::servers::{
    EtcdCluster, EtcdServer, RedisServer, ServerOptions, ZooKeeperCluster, ZooKeeperServer,
};
use serde_json::Value;
use tokio::time::timeout;

use crate::fixture::{TEST_TIMEOUT, output, spawn_cli};

/// Returns the findings and the exit status.
pub(crate) async fn run_doctor(url: &str, more: &[&str]) -> (Vec<Value>, Option<i32>) {
    let mut arguments = vec!["doctor", "--json"];
    arguments.extend(more);
    let output = output(url, &arguments).await;
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let findings: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for finding in &findings {
        let severity = finding["severity"].as_str().unwrap();
        let remedy = &finding["remedy"];
        assert_eq!(remedy.is_null(), severity == "ok", "every problem comes with a fix: {finding}");
        assert!(!finding["what"].as_str().unwrap().is_empty());
    }
    (findings, output.status.code())
}

/// Counts the findings of `check` with this severity and these words.
pub(crate) fn count(findings: &[Value], check: &str, severity: &str, words: &str) -> usize {
    let such = |finding: &&Value| {
        finding["check"] == check
            && finding["severity"] == severity
            && finding["what"].as_str().is_some_and(|what| what.contains(words))
    };
    findings.iter().filter(such).count()
}

/// Asserts the findings common to every healthy service.
fn assert_healthy(findings: &[Value], status: Option<i32>, server: &str) {
    assert_eq!(status, Some(0), "{findings:?}");
    assert_eq!(count(findings, "reach", "ok", "opens a session"), 1, "{findings:?}");
    assert_eq!(count(findings, "server", "ok", server), 1, "{findings:?}");
    assert_eq!(count(findings, "ttl", "ok", "15s"), 1, "{findings:?}");
    // A slow machine may cause a latency warning.
    let locks = count(findings, "lock", "ok", "of 20") + count(findings, "lock", "warning", "of 20");
    assert_eq!(locks, 1, "{findings:?}");
}

#[tokio::test]
async fn reports_healthy_etcd_and_unreachable_member() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let (findings, status) = run_doctor(&format!("etcd://{}/doctor", server.endpoint()), &[]).await;
    assert_healthy(&findings, status, &format!("{} is etcd 3.", server.endpoint()));
    assert_eq!(count(&findings, "server", "ok", "leader"), 1);
    assert_eq!(count(&findings, "promises", "note", ""), 0, "{findings:?}");

    // No server listens on port 1.
    let url = format!("etcd://{},127.0.0.1:1/doctor", server.endpoint());
    let (findings, status) = run_doctor(&url, &[]).await;
    assert_eq!(status, Some(70), "{findings:?}");
    assert_eq!(count(&findings, "server", "problem", "127.0.0.1:1: "), 1, "{findings:?}");
    assert_eq!(count(&findings, "server", "ok", &server.endpoint()), 1, "{findings:?}");
}

#[tokio::test]
async fn reports_lost_etcd_quorum_and_unreachable_members() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let url =
        format!("etcd://{}/doctor?connect_timeout=2s&request_timeout=2s", cluster.endpoints().join(","));
    cluster.node(1).kill().await;
    cluster.node(2).pause();

    // The remaining member needs time to notice the lost majority.
    let findings = timeout(TEST_TIMEOUT, async {
        loop {
            let (findings, status) = run_doctor(&url, &[]).await;
            assert_eq!(status, Some(69), "{findings:?}");
            if count(&findings, "server", "problem", "member has no leader") == 1 {
                return findings;
            }
        }
    });
    let findings = findings.await.expect("a finding of the lost majority");

    for silent in [1, 2] {
        let endpoint = format!("{}: ", cluster.node(silent).endpoint());
        assert_eq!(count(&findings, "server", "problem", &endpoint), 1, "{findings:?}");
    }
    cluster.node(2).resume();
}

#[tokio::test]
async fn reports_a_url_that_mixes_two_clusters() {
    let servers = [
        EtcdServer::start(ServerOptions::default()).await,
        EtcdServer::start(ServerOptions::default()).await,
    ];
    let url = format!("etcd://{},{}/doctor", servers[0].endpoint(), servers[1].endpoint());
    let (findings, status) = run_doctor(&url, &[]).await;
    assert_eq!(status, Some(64), "{findings:?}");
    assert_eq!(count(&findings, "server", "problem", "not all servers in the URL"), 2, "{findings:?}");
}

/// Makes etcd grant a TTL of at least 5 s.
fn slow_elections() -> ServerOptions {
    ServerOptions::default().arg("--election-timeout=3000")
}

async fn election_warnings(endpoints: &[String], ttl: &str) -> Vec<Value> {
    let url = format!("etcd://{}/doctor?connect_timeout=20s", endpoints.join(","));
    let (mut findings, _) = run_doctor(&url, &["--ttl", ttl]).await;
    assert_eq!(count(&findings, "reach", "ok", ""), 1, "{findings:?}");

    findings.retain(|finding| finding["check"] == "ttl" && finding["severity"] == "warning");
    findings
}

#[tokio::test]
async fn warns_if_the_ttl_is_too_short_for_an_etcd_election() {
    let cluster = EtcdCluster::start(slow_elections()).await;

    let warnings = election_warnings(&cluster.endpoints(), "15s").await;

    assert_eq!(count(&warnings, "ttl", "warning", "elects a new leader"), 1, "{warnings:?}");
    assert!(warnings[0]["remedy"].as_str().unwrap().contains("20s"), "{warnings:?}");
    assert_eq!(election_warnings(&cluster.endpoints(), "18s").await, Vec::<Value>::new());
}

#[tokio::test]
async fn does_not_warn_about_elections_on_a_single_etcd_member_or_with_the_default_timeout() {
    let server = EtcdServer::start(slow_elections()).await;
    assert_eq!(election_warnings(&[server.endpoint()], "15s").await, Vec::<Value>::new());

    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    assert_eq!(election_warnings(&cluster.endpoints(), "4s").await, Vec::<Value>::new());
}

#[tokio::test]
async fn reports_healthy_zookeeper_and_capped_ttl() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}/doctor", server.endpoint());
    let (findings, status) = run_doctor(&url, &["--ttl", "24h"]).await;
    assert_eq!(status, Some(0), "{findings:?}");
    assert_eq!(count(&findings, "server", "ok", &format!("{} is zookeeper 3.", server.endpoint())), 1);
    assert_eq!(count(&findings, "server", "ok", "standalone"), 1, "{findings:?}");
    assert_eq!(count(&findings, "server", "warning", ""), 0, "{findings:?}");
    assert_eq!(count(&findings, "server", "note", ""), 0, "{findings:?}");
    assert_eq!(count(&findings, "ttl", "warning", "1m instead of the requested 1day"), 1, "{findings:?}");
    for (ttl, severity) in [("5m", "warning"), ("30s", "ok"), ("15s", "ok")] {
        let (findings, _) = run_doctor(&format!("{url}?tick=500ms&ttl={ttl}"), &[]).await;
        assert_eq!(count(&findings, "ttl", severity, ""), 1, "{findings:?}");
    }
}

#[tokio::test]
async fn warns_about_a_long_zookeeper_tick_and_does_not_advise_hiding_it() {
    let limits =
        ServerOptions::default().config_line("minSessionTimeout=-1").config_line("maxSessionTimeout=-1");
    let server = ZooKeeperServer::start(limits.tick_time(Duration::from_secs(20))).await;
    let url = format!("zookeeper://{}/doctor?connect_timeout=60s&request_timeout=60s", server.endpoint());

    let (findings, status) = run_doctor(&url, &[]).await;

    assert_eq!(status, Some(0), "{findings:?}");
    assert_eq!(count(&findings, "setup", "warning", "a tickTime of 20s"), 1, "{findings:?}");
    let note = findings.iter().find(|finding| finding["check"] == "ttl").unwrap();
    let remedy = note["remedy"].as_str().unwrap();
    assert!(!remedy.contains("lower minSessionTimeout") && remedy.contains("tick option"), "{remedy}");
}

#[tokio::test]
async fn warns_if_it_cannot_find_out_the_zookeeper_tick() {
    let server = ZooKeeperServer::start(ServerOptions::default().config_line("maxClientCnxns=1")).await;
    let url = format!("zookeeper://{}/doctor?connect_timeout=60s&ttl=60s", server.endpoint());

    let mut doctor = spawn_cli(&url, &["doctor"]);

    doctor.expect("warning  cannot find out the servers' tickTime").await;
    doctor.terminate();
}

#[tokio::test]
async fn warns_about_a_short_ttl_on_a_zookeeper_ensemble() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    // A single address can lead to an ensemble too.
    let url = format!("zookeeper://{}/doctor?connect_timeout=20s", cluster.endpoints()[0]);

    let (findings, _) = run_doctor(&url, &[]).await;
    assert_eq!((count(&findings, "ttl", "ok", "30s"), count(&findings, "ttl", "warning", "")), (1, 0));

    let (findings, _) = run_doctor(&url, &["--ttl", "29s"]).await;
    assert_eq!(count(&findings, "ttl", "warning", "leader's machine dies"), 1, "{findings:?}");
}

#[tokio::test]
async fn warns_about_an_old_zookeeper_ensemble_and_asks_for_mntr() {
    let options = ServerOptions::default().config_line("4lw.commands.whitelist=srvr");
    let cluster = ZooKeeperCluster::start(options).await;
    let url = format!("zookeeper://{}/doctor?connect_timeout=20s", cluster.endpoints().join(","));
    // Debian has 3.8.0, but the environment can select another version.
    let srvr = cluster.node(0).four_letter("srvr").await;
    let version = srvr.strip_prefix("Zookeeper version: ").unwrap().split(['.', '-']).take(3);
    let is_old = version.map(|number| number.parse::<u32>().unwrap()).lt([3, 9, 4]);

    let (findings, status) = run_doctor(&url, &[]).await;

    assert_eq!(status, Some(0), "{findings:?}");
    let warnings = if is_old { 3 } else { 0 };
    assert_eq!(count(&findings, "server", "warning", "two holders"), warnings, "{findings:?}");
    let names_version = |finding: &&Value| finding["remedy"].to_string().contains("3.9.7 or later");
    assert_eq!(findings.iter().filter(names_version).count(), warnings, "{findings:?}");
    assert_eq!(count(&findings, "server", "note", "mntr"), 3, "{findings:?}");
}

#[tokio::test]
async fn diagnoses_redis_without_an_append_only_file() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = format!("redis://{}/doctor", server.endpoint());
    let (findings, status) = run_doctor(&url, &[]).await;
    assert_healthy(&findings, status, "primary");
    assert_eq!(count(&findings, "promises", "note", ""), 2, "{findings:?}");
    let advises_epoch = |finding: &Value| finding["remedy"].to_string().contains("raise the epoch");
    assert!(findings.iter().any(advises_epoch), "fencing alone doesn't help with lost tokens");
    assert_eq!(count(&findings, "clock", "ok", "agrees"), 1, "{findings:?}");
    assert_eq!(count(&findings, "server", "warning", "append-only"), 0, "{findings:?}");

    server.command(&["CONFIG", "SET", "appendonly", "no"]).await;
    for (options, expected_status, problems) in [("", 64, 1), ("?accept_data_loss=true", 0, 0)] {
        let (findings, status) = run_doctor(&format!("{url}{options}"), &[]).await;
        assert_eq!(status, Some(expected_status), "{findings:?}");
        assert_eq!(count(&findings, "server", "warning", "append-only"), 1, "{findings:?}");
        assert_eq!(count(&findings, "reach", "problem", "append-only"), problems, "{findings:?}");
    }

    // Read-only commands still work, and `who` finds the lock free.
    assert_eq!(output(&url, &["ls"]).await.status.code(), Some(0));
    assert_eq!(output(&url, &["who", "a"]).await.status.code(), Some(1));
}

#[tokio::test]
async fn reports_unusable_redis_and_suggests_a_fix() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = format!("redis://{}/doctor", server.endpoint());
    for (setting, what, remedy) in [
        (&["CONFIG", "SET", "maxmemory", "1"][..], "OOM", "maxmemory"),
        (&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"], "may evict", "noeviction"),
        (&["REPLICAOF", "127.0.0.1", "1"], "is a replica", "redis+sentinel://"),
    ] {
        server.command(setting).await;
        let (findings, _) = run_doctor(&url, &[]).await;
        let problem = findings.last().unwrap();
        assert_eq!((&problem["check"], &problem["severity"]), (&"reach".into(), &"problem".into()));
        assert!(problem["what"].as_str().unwrap().contains(what), "{problem}");
        assert!(problem["remedy"].as_str().unwrap().contains(remedy), "{problem}");
    }
}

#[tokio::test]
async fn reports_unreachable_service_once_and_exits_69() {
    let (findings, status) = run_doctor("etcd://127.0.0.1:1", &[]).await;
    assert_eq!(status, Some(69), "{findings:?}");
    assert_eq!(count(&findings, "server", "problem", "127.0.0.1:1: "), 1, "{findings:?}");
    assert_eq!(findings.len(), 1, "the problem is reported once: {findings:?}");
    let output = output("ectd://127.0.0.1:1", &["doctor"]).await;
    assert_eq!(output.status.code(), Some(64), "the command line is wrong, not the service");
}
