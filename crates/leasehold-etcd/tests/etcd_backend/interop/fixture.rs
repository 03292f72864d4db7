//! A server, and clients that share a lock path.

use std::time::Duration;

use leasehold_core::admin::Admin;
use leasehold_core::interop::{ClientLayout, ForeignPath};
use leasehold_core::{Coordinator, Mutex};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::build_peer;
use leasehold_fixtures::interop::{InteropRecorder, record_interop};
use leasehold_fixtures::process::Worker;
pub(crate) use leasehold_fixtures::request;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};
use tokio::process::Command;

pub(crate) const TTL: Duration = Duration::from_secs(2);

pub(crate) const PATH: &str = "/app/lock";

pub(crate) async fn server() -> EtcdServer {
    EtcdServer::start(ServerOptions::default()).await
}

/// Connects a coordinator and returns its handle for `PATH`.
pub(crate) async fn foreign_path(server: &EtcdServer) -> ForeignPath {
    connect(server).await.at(ClientLayout::EtcdV3, PATH)
}

/// Returns the mutex at the shared path, and an administrator in the same session.
pub(crate) async fn foreign_mutex_with_admin(server: &EtcdServer) -> (Mutex, Admin) {
    let coordinator = connect(server).await;
    let mutex = coordinator.at(ClientLayout::EtcdV3, PATH).mutex().unwrap();
    (mutex, coordinator.admin().layout(ClientLayout::EtcdV3))
}

async fn connect(server: &EtcdServer) -> Coordinator {
    let backend = EtcdBackend::new(EtcdConfig::new([server.endpoint()])).unwrap();
    Coordinator::builder(backend).ttl(TTL).connect().await.unwrap()
}

/// Starts the Go peer and waits until it is connected.
pub(crate) async fn go(server: &EtcdServer) -> Worker {
    go_with_prefix(server, None).await
}

/// Like `go`, but with a prefix for the Go client's `namespace` package.
pub(crate) async fn go_with_prefix(server: &EtcdServer, prefix: Option<&str>) -> Worker {
    let mut command = Command::new(build_peer("go-peer.sh", &[]).await);
    command.args([server.endpoint(), TTL.as_secs().to_string()]).args(prefix);
    let mut worker = Worker::spawn(command);
    worker.expect("ready").await;
    worker
}

/// Records that the test shares `recipe` with the Go client, then starts a server and the Go peer.
pub(crate) async fn start_sharing_with_go(recipe: &str) -> (InteropRecorder, EtcdServer, Worker) {
    let interop = record_go_interop(recipe);
    let server = server().await;
    let peer = go(&server).await;
    (interop, server, peer)
}

/// Records that this test shares `recipe` with the Go client. Call it at the start of the test.
pub(crate) fn record_go_interop(recipe: &str) -> InteropRecorder {
    record_interop("Go concurrency", go_version(), recipe)
}

/// Returns the Go client's version from `tests/peers/go/go.mod`.
fn go_version() -> &'static str {
    let module = include_str!("../../../../../tests/peers/go/go.mod");
    let line = module.lines().find(|line| line.contains("go.etcd.io/etcd/client/v3 "));
    line.and_then(|line| line.rsplit_once(" v")).expect("go.mod lists the client").1
}

/// Returns an `etcdctl` command for the v3 API.
pub(crate) fn etcdctl(server: &EtcdServer, arguments: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").arg("--endpoints").arg(server.endpoint()).args(arguments);
    command
}

pub(crate) async fn etcdctl_version() -> String {
    let mut command = Command::new("etcdctl");
    let output = command.env("ETCDCTL_API", "3").arg("version").output().await;
    let output = output.expect("etcdctl (Debian package etcd-client)");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().next().and_then(|line| line.rsplit(' ').next()).expect("a version").to_owned()
}
