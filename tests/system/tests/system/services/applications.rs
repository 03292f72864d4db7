//! Errors and lock costs on real services, as an application sees them through the facade.

use std::time::{Duration, Instant};

use leasehold::{Error, ErrorKind, LossReason, OptionalExt};
use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;
use tokio::time::timeout;

async fn fails(url: &str) -> Error {
    leasehold::connect(url).await.expect_err(url)
}

#[tokio::test]
async fn refused_connection_is_reported_immediately() {
    for (url, backend) in [("etcd://127.0.0.1:9", "etcd"), ("zookeeper://127.0.0.1:9", "zookeeper")] {
        let start = Instant::now();
        let error = fails(&format!("{url}?connect_timeout=3s")).await;
        assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
        assert_eq!((error.kind(), error.backend()), (ErrorKind::Unavailable, Some(backend)), "{error}");
        assert!(error.is_retryable() && error.to_string().contains("127.0.0.1:9"), "{error}");
    }
}

/// The host accepts connections but never replies.
#[tokio::test]
async fn connecting_to_an_unresponsive_host_times_out() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = silent.local_addr().unwrap();
    for scheme in ["etcd", "zookeeper"] {
        let start = Instant::now();
        let error = fails(&format!("{scheme}://{endpoint}?connect_timeout=1s")).await;
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        // Well below the default timeout, with a margin for a busy machine.
        assert!(start.elapsed() < Duration::from_secs(4), "{:?}", start.elapsed());
    }
}

#[tokio::test]
async fn etcd_refuses_unauthorized_clients() {
    let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
    let mut admin = etcd_client::Client::connect([server.endpoint()], None).await.unwrap();
    for (name, password) in [("root", "r"), ("app", "right"), ("other", "o")] {
        admin.user_add(name, password, None).await.unwrap();
    }
    admin.role_add("locks").await.unwrap();
    let permission = etcd_client::Permission::read_write("prod/").with_prefix();
    admin.role_grant_permission("locks", permission).await.unwrap();
    admin.user_grant_role("app", "locks").await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();

    let endpoint = server.endpoint();
    let error = fails(&format!("etcd://app:wrong@{endpoint}/prod")).await;
    assert_eq!(error.kind(), ErrorKind::Unauthenticated, "{error}");
    assert!(!format!("{error} {error:?}").contains("wrong") && !error.is_retryable());

    let ours = leasehold::connect(&format!("etcd://app:right@{endpoint}/prod")).await.unwrap();
    let held = ours.mutex("one").lock().await.unwrap();
    // Connecting already fails, since opening a session writes a key.
    for stranger in
        [format!("etcd://other:o@{endpoint}/prod"), format!("etcd://app:right@{endpoint}/elsewhere")]
    {
        let error = fails(&stranger).await;
        assert_eq!((error.kind(), error.backend()), (ErrorKind::PermissionDenied, Some("etcd")), "{error}");
    }
    held.release().await.unwrap();
    assert!(!is_busy(ours.mutex("one").try_lock().await), "refused clients left no entry");
}

#[tokio::test]
async fn zookeeper_refuses_unauthorized_clients() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let url = |user: &str| format!("zookeeper://{user}{endpoint}/prod");
    let ours = leasehold::connect(&url("app:right@")).await.unwrap();
    let held = ours.mutex("one").lock().await.unwrap();
    for user in ["app:wrong@", "other:o@", ""] {
        let error = fails(&url(user)).await;
        assert_eq!(
            (error.kind(), error.backend()),
            (ErrorKind::PermissionDenied, Some("zookeeper")),
            "{error}"
        );
    }
    held.release().await.unwrap();
    assert!(!is_busy(ours.mutex("one").try_lock().await), "refused clients left no entry");
}

#[tokio::test]
async fn the_granted_ttl_is_reported() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let zookeeper =
        ZooKeeperServer::start(ServerOptions::default().config_line("minSessionTimeout=5000")).await;
    // The ZooKeeper client gives up connecting after the requested TTL.
    for (url, least) in [
        (format!("etcd://{}?ttl=1s", etcd.endpoint()), Duration::from_secs(2)),
        (format!("zookeeper://{}?ttl=3s", zookeeper.endpoint()), Duration::from_secs(5)),
    ] {
        let coordinator = leasehold::connect(&url).await.unwrap();
        let status = coordinator.status().borrow().clone();
        assert_eq!(status.ttl, Some(least), "{url}");
        coordinator.mutex("one").lock().await.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
async fn contended_try_lock_writes_nothing_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = format!("etcd://{}", server.endpoint());
    let a = leasehold::connect(&url).await.unwrap();
    let b = leasehold::connect(&url).await.unwrap();
    let held = a.mutex("one").lock().await.unwrap();
    let mut admin = etcd_client::Client::connect([server.endpoint()], None).await.unwrap();
    let mut revision = async || admin.get("leasehold/", None).await.unwrap().header().unwrap().revision();
    let before = revision().await;
    let requests =
        async || server.metrics().await.with("grpc_server_msg_received_total", &[("grpc_method", "Txn")]);
    let asked = requests().await;
    for _ in 0..10 {
        assert!(is_busy(b.mutex("one").try_lock().await));
    }
    assert_eq!(revision().await, before, "no commit");
    assert_eq!(requests().await - asked, 10.0, "one transaction each");
    held.release().await.unwrap();
}

/// A restarted server restarts all TTLs, even after a long outage. A process's dead session must
/// not block its new session.
async fn lock_can_be_reacquired_after_an_outage(
    url: &str,
    kill: impl AsyncFnOnce(),
    restart: impl AsyncFnOnce(),
) {
    let coordinator = leasehold::connect(url).await.unwrap();
    let mutex = coordinator.mutex("a");
    let guard = mutex.lock().await.unwrap();
    kill().await;
    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
    // Let the process try, and fail, to close its session at the service.
    tokio::time::sleep(Duration::from_secs(12)).await;
    restart().await;
    loop {
        match mutex.try_lock().await.optional() {
            Ok(Some(guard)) => return guard.release().await.unwrap(),
            Ok(None) => panic!("{url}: blocked by its own dead session"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error:?}"),
        }
    }
}

#[tokio::test]
async fn lock_can_be_reacquired_after_an_etcd_outage() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = format!("etcd://{}?ttl=5s&request_timeout=10s", server.endpoint());
    lock_can_be_reacquired_after_an_outage(
        &url,
        async || server.kill().await,
        async || server.restart().await,
    )
    .await;
}

#[tokio::test]
async fn lock_can_be_reacquired_after_a_zookeeper_outage() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}?ttl=5s&request_timeout=10s", server.endpoint());
    lock_can_be_reacquired_after_an_outage(
        &url,
        async || server.kill().await,
        async || server.restart().await,
    )
    .await;
}

/// Every reply takes longer than the request timeout, as with a slow disk. Renewals still count.
async fn assert_session_survives_slow_replies(scheme: &str, server: String) {
    let proxy = Proxy::start(&server).await;
    let url = format!("{scheme}://{}?ttl=9s&request_timeout=1s", proxy.endpoint());
    let coordinator = leasehold::connect(&url).await.unwrap();
    let guard = coordinator.mutex("one").lock().await.unwrap();
    // The delay applies in each direction.
    proxy.delay(Duration::from_millis(600));
    let lost = timeout(Duration::from_secs(15), guard.lost()).await;
    assert!(lost.is_err(), "{scheme}: {lost:?}");
}

#[tokio::test]
async fn sessions_survive_slow_replies() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let zookeeper = ZooKeeperServer::start(ServerOptions::default()).await;
    let redis = RedisServer::start(ServerOptions::default()).await;
    tokio::join!(
        assert_session_survives_slow_replies("etcd", etcd.endpoint()),
        assert_session_survives_slow_replies("zookeeper", zookeeper.endpoint()),
        assert_session_survives_slow_replies("redis", redis.endpoint()),
    );
}
