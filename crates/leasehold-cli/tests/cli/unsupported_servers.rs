//! Unsupported servers, which cannot uphold the guarantees. The nightly `unfit-servers` step
//! installs them.

use std::process::Stdio;

use leasehold_fixtures::servers::{PostgresServer, ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::Port;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::doctor::{count, run_doctor};
use crate::fixture::{check, status};

/// Asserts that no job runs, and that both `run` and `doctor` report the problem and how to fix it.
async fn assert_refused(url: &str, found: &str, remedy: &str) {
    let message = check(url, "run job --wait 20s -- echo granted", 70).await;
    assert!(message.contains(found) && message.contains(remedy), "{message}");
    assert!(!message.contains("granted\n"), "{message}");

    let (findings, status) = run_doctor(url, &[]).await;
    assert_eq!((status, findings.len()), (Some(70), 1), "{findings:?}");
    assert_eq!(count(&findings, "server", "problem", found), 1, "{findings:?}");
    assert!(findings[0]["remedy"].as_str().unwrap().contains(remedy), "{findings:?}");
}

/// Starts the program in `variable`, and waits until it listens. The etcd fixture passes options
/// that these programs lack.
async fn start(variable: &str, port: &Port, arguments: &[&str]) -> (Child, TempDir) {
    let program = std::env::var_os(variable).unwrap_or_else(|| panic!("{variable}: see ci/lib/servers.sh"));
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(program);
    command.args(arguments).current_dir(&directory).stderr(Stdio::null()).kill_on_drop(true);

    let child = command.spawn().unwrap();
    until(async || TcpStream::connect(port.endpoint()).await.is_ok()).await;
    (child, directory)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd 3.2"]
async fn an_old_etcd_is_refused() {
    let ports = [Port::reserve().unwrap(), Port::reserve().unwrap()];
    let [client, peer] = ports.each_ref().map(|port| format!("http://{}", port.endpoint()));
    let arguments =
        ["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer];
    let _server = start("LEASEHOLD_ETCD_BIN", &ports[0], &arguments).await;

    let url = format!("etcd://{}", ports[0].endpoint());
    until(async || status(&url, &["ls"]).await == Some(0)).await;
    assert_refused(&url, "before 3.3", "3.4.23").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs kine"]
async fn kine_is_refused() {
    let port = Port::reserve().unwrap();
    let arguments = ["--listen-address", &port.endpoint(), "--metrics-bind-address", "0"];
    let _server = start("LEASEHOLD_KINE_BIN", &port, &arguments).await;
    assert_refused(&format!("etcd://{}", port.endpoint()), "kine", "kubernetes://").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ZooKeeper 3.5"]
async fn an_old_zookeeper_is_refused() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    assert_refused(&format!("zookeeper://{}", server.endpoint()), "too old", "3.6.4").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL 11"]
async fn an_old_postgres_is_refused() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    assert_refused(&server.url("old"), "version 11.", "12 or later").await;
}
