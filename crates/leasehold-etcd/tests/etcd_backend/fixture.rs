//! Helpers for the etcd backend tests.

use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, CompactionOptions, GetOptions, Txn, TxnOp};
use leasehold_core::Coordinator;
use leasehold_core::backend::{AttemptIds, LockBackend, Queue, Session, SessionOptions};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
pub(crate) use leasehold_fixtures::contract::*;
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{EtcdServer, Metrics, ServerOptions};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;

pub(crate) const TTL: Duration = Duration::from_secs(15);

/// A TTL so long that the session is neither renewed nor lost during a test.
pub(crate) const LONG_TTL: Duration = Duration::from_secs(600);

pub(crate) async fn server_behind_proxy() -> (EtcdServer, Proxy) {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    (server, proxy)
}

pub(crate) fn backend(endpoint: &str) -> EtcdBackend {
    EtcdBackend::new(EtcdConfig::new([endpoint])).unwrap()
}

pub(crate) fn options(ttl: Duration) -> SessionOptions {
    session_options(ttl, Duration::from_secs(10))
}

pub(crate) async fn open(endpoint: &str, ttl: Duration) -> Arc<dyn Session> {
    backend(endpoint).open_session(options(ttl)).await.unwrap()
}

/// Opens a session whose TTL and timeouts are long enough for a very busy machine.
pub(crate) async fn open_with_long_timeouts(backend: EtcdBackend) -> Arc<dyn Session> {
    let options = SessionOptions { connect_timeout: TEST_TIMEOUT, ..session_options(LONG_TTL, TEST_TIMEOUT) };
    backend.open_session(options).await.unwrap()
}

pub(crate) async fn coordinator(endpoint: &str) -> Coordinator {
    long_timeout_builder(backend(endpoint)).ttl(TTL).connect().await.unwrap()
}

/// Opens a session, and returns it with the queue of the mutex `a` and new attempt IDs.
pub(crate) async fn open_queue(
    endpoint: &str,
    ttl: Duration,
) -> (Arc<dyn Session>, Arc<dyn Queue>, AttemptIds) {
    let session = open(endpoint, ttl).await;
    let queue = session.queue(&lock("a"));
    (session, queue, AttemptIds::new().unwrap())
}

/// Returns the number of `method` messages that the server has received.
pub(crate) fn received(metrics: &Metrics, method: &str) -> usize {
    metrics.with("grpc_server_msg_received_total", &[("grpc_method", method)]) as usize
}

/// Returns the number of renewals. Each renewal also reads the session's key.
pub(crate) fn renewals(metrics: &Metrics) -> usize {
    received(metrics, "LeaseKeepAlive")
}

/// Returns the number of open watches.
pub(crate) async fn watchers(server: &EtcdServer) -> usize {
    server.metrics().await.sum("etcd_debugging_mvcc_watcher_total") as usize
}

/// Returns the number of `method` requests that the server has handled.
pub(crate) async fn handled_requests(server: &EtcdServer, method: &str) -> u64 {
    server.metrics().await.with("grpc_server_handled_total", &[("grpc_method", method)]) as u64
}

/// Returns a separate client that bypasses the backend.
pub(crate) async fn admin(server: &EtcdServer) -> Client {
    Client::connect([server.endpoint()], None).await.unwrap()
}

/// Returns the number of keys on the server.
pub(crate) async fn keys(server: &EtcdServer) -> i64 {
    let all = GetOptions::new().with_all_keys().with_keys_only();
    let all = admin(server).await.get("", Some(all)).await.unwrap();
    all.kvs().iter().filter(|pair| !pair.key().ends_with(b"!format")).count() as i64
}

/// Stores `value` at each key, bypassing the backend.
pub(crate) async fn put_all(server: &EtcdServer, keys: impl IntoIterator<Item = Vec<u8>>, value: &[u8]) {
    let puts: Vec<_> = keys.into_iter().map(|key| TxnOp::put(key, value, None)).collect();
    let mut admin = admin(server).await;
    for batch in puts.chunks(100) {
        admin.txn(Txn::new().and_then(batch)).await.unwrap();
    }
}

/// Compacts the whole history.
pub(crate) async fn compact(server: &EtcdServer) {
    let mut admin = admin(server).await;
    let now = admin.put("elsewhere", "", None).await.unwrap().header().unwrap().revision();
    admin.compact(now, Some(CompactionOptions::new().with_physical())).await.unwrap();
    admin.delete("elsewhere", None).await.unwrap();
}

/// Terminates a session on the server side.
pub(crate) async fn revoke(server: &EtcdServer, session: &dyn Session) {
    let lease = i64::from_str_radix(&session.id(), 16).unwrap();
    admin(server).await.lease_revoke(lease).await.unwrap();
}

/// etcd's own gRPC proxy in front of a server, until dropped.
pub(crate) struct GrpcProxy {
    process: Child,
    pub(crate) endpoint: String,
}

impl GrpcProxy {
    pub(crate) async fn start(server: &EtcdServer) -> Self {
        let endpoint = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let program = std::env::var_os("LEASEHOLD_ETCD_BIN").unwrap_or_else(|| "etcd".into());
        let process = Command::new(program)
            .args(["grpc-proxy", "start", "--endpoints", &server.endpoint(), "--listen-addr", &endpoint])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let proxy = Self { process, endpoint };
        leasehold_fixtures::until(async || TcpStream::connect(&proxy.endpoint).is_ok()).await;
        proxy
    }
}

impl Drop for GrpcProxy {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}
