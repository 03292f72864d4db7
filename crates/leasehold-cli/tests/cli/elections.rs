//! `leasehold elect` and `leasehold leader`, over etcd and ZooKeeper.

use std::os::unix::process::ExitStatusExt;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use rustix::process::Signal;
use serde_json::Value;

use crate::fixture::{check, json_output, spawn_cli, status, wait_for_exit_code};

/// Leaders without a command print their events: the first as text, the second as JSON.
async fn check_elections(url: &str) {
    let mut watcher = spawn_cli(url, &["leader", "boss", "--watch"]);
    watcher.expect("-").await;
    let mut first = spawn_cli(url, &["elect", "boss", "--value", "a:1"]);
    let token = first.expect("leading \"boss\" with token ").await;
    watcher.expect("a:1").await;
    let mut second = spawn_cli(url, &["elect", "boss", "--value", "b:2", "--json"]);
    let leader = json_output(url, &["leader", "boss", "--json"]).await;
    assert_eq!((&leader["leader"]["value"], &leader["leader"]["token"]), (&"a:1".into(), &token.into()));
    let listed = json_output(url, &["who", "boss", "--recipe", "election", "--json"]).await;
    assert_eq!(listed["queue"][0]["value"], "a:1");

    // A signal makes the leader release.
    first.terminate();
    first.expect("released \"boss\"").await;
    assert_eq!(wait_for_exit_code(&mut first).await, Some(0));
    let leading: Value = serde_json::from_str(&second.line().await.unwrap()).unwrap();
    assert_eq!((&leading["event"], &leading["name"]), (&"leading".into(), &"boss".into()));
    watcher.expect("b:2").await;

    // A forced release is reported as a loss.
    let taken = ["force-release", "boss", "--recipe", "election", "--yes", "--grace", "0s"];
    assert_eq!(status(url, &taken).await, Some(0));
    let lost: Value = serde_json::from_str(&second.line().await.unwrap()).unwrap();
    assert_eq!((&lost["event"], &lost["token"]), (&"lost".into(), &leading["token"]), "{lost}");
    assert!(lost["reason"].as_str().is_some_and(|reason| !reason.is_empty()), "{lost}");
    second.expect("leasehold: the leadership of \"boss\" was lost").await;
    assert_eq!(wait_for_exit_code(&mut second).await, Some(74));
    watcher.expect("-").await;

    // A release request makes the leader release.
    let mut third = spawn_cli(url, &["elect", "boss", "--value", "d"]);
    watcher.expect("d").await;
    assert_eq!(status(url, &["ask", "boss"]).await, Some(0));
    third.expect("released \"boss\"").await;
    assert_eq!(wait_for_exit_code(&mut third).await, Some(0));
    watcher.expect("-").await;

    // The leader steps down when the command exits, and the exit status is passed on.
    let command = ["--", "sh", "-c", "echo in $LEASEHOLD_NAME; read line; exit 4"];
    let mut led = spawn_cli(url, &[&["elect", "boss", "--value", "c"][..], &command].concat());
    assert_eq!(led.expect("in ").await, "boss");
    watcher.expect("c").await;
    led.send("end").await;
    assert_eq!(wait_for_exit_code(&mut led).await, Some(4));
    watcher.expect("-").await;
    watcher.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_changes_are_reported_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_elections(&format!("etcd://{}/elections", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_changes_are_reported_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    check_elections(&format!("zookeeper://{}/elections", server.endpoint())).await;
}

async fn expect_still_trying(candidate: &mut Worker) {
    let warning = candidate.expect("leasehold: warning: ").await;
    assert!(warning.ends_with("still trying"), "{warning}");
}

async fn check_campaign_during_an_outage(scheme: &str, endpoint: &str) {
    let link = Proxy::start(endpoint).await;
    let url = &format!("{scheme}://{}/elections", link.endpoint());
    link.cut();

    let mut candidate = spawn_cli(url, &["elect", "boss", "--value", "a"]);
    let mut terminated = spawn_cli(url, &["elect", "boss", "--value", "b"]);
    expect_still_trying(&mut candidate).await;
    expect_still_trying(&mut terminated).await;

    // These commands start later, so the candidates have exceeded the connect timeout too.
    tokio::join!(check(url, "run a -- true", 69), check(url, "once a -- true", 69));
    terminated.terminate();
    assert_eq!(soon(terminated.wait()).await.signal(), Some(Signal::TERM.as_raw()));

    link.heal();
    candidate.expect("leading \"boss\"").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn elect_keeps_trying_while_etcd_is_down() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_campaign_during_an_outage("etcd", &server.endpoint()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn elect_keeps_trying_while_zookeeper_is_down() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    check_campaign_during_an_outage("zookeeper", &server.endpoint()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn elect_does_not_retry_a_malformed_url_or_a_rejected_login() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    server.require_users("prod/", "pw").await;
    let endpoint = server.endpoint();

    check(&format!("etcd://{endpoint}/prod?ttl=soon"), "elect boss --value a", 64).await;
    check(&format!("etcd://app:wrong@{endpoint}/prod"), "elect boss --value a", 77).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn elect_warns_about_a_shortened_ttl() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}/elections", server.endpoint());

    let mut leader = spawn_cli(&url, &["elect", "boss", "--value", "a", "--ttl", "24h"]);

    leader.expect("leasehold: warning: the service grants a TTL of only").await;
}
