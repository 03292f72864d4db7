//! How often clients authenticate, and what happens when a member refuses requests for its own
//! reasons.

use std::time::Duration;

use etcd_client::Client;
use futures::future::join_all;
use futures::{StreamExt, stream};
use leasehold_core::backend::LockBackend;
use leasehold_core::{Coordinator, ErrorKind};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions, SyncFault};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{is_busy, soon};
use tokio::time::timeout;

use crate::fixture::*;

const LONG: Duration = Duration::from_secs(60);

async fn enable_auth(server: &EtcdServer) -> Client {
    let mut admin = admin(server).await;
    admin.user_add("root", "secret", None).await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();
    admin
}

fn as_root(config: EtcdConfig) -> EtcdBackend {
    EtcdBackend::new(config.user("root", "secret")).unwrap()
}

fn as_root_with_dns(records: &Records) -> EtcdBackend {
    as_root(EtcdConfig::new([HOST]).resolver(records.resolver()))
}

async fn connect(backend: EtcdBackend) -> Coordinator {
    Coordinator::builder(backend).ttl(LONG).connect_timeout(LONG).connect().await.unwrap()
}

async fn logins(server: &EtcdServer) -> usize {
    received(&server.metrics().await, "Authenticate")
}

/// The replies take longer than an attempt to open a session.
#[tokio::test]
async fn connection_attempts_share_one_slow_login() {
    let (server, slow) = server_behind_proxy().await;
    enable_auth(&server).await;
    slow.delay(Duration::from_millis(400));
    let records = Records::new(&[slow.endpoint()]);
    let backend = as_root_with_dns(&records);
    let mut short_timeout = options(LONG);
    short_timeout.connect_timeout = Duration::from_millis(100);
    while logins(&server).await == 0 {
        backend.open_session(short_timeout.clone()).await.map(drop).unwrap_err();
        short_timeout.connect_timeout += Duration::from_millis(300);
    }
    records.set(&[server.endpoint()]);
    join_all([(); 5].map(|()| connect(backend.clone()))).await;
    assert_eq!(logins(&server).await, 1);
}

#[tokio::test]
async fn failovers_reuse_the_auth_token() {
    let (server, first) = server_behind_proxy().await;
    let second = Proxy::start(&server.endpoint()).await;
    enable_auth(&server).await;
    let coordinator = connect(as_root(EtcdConfig::new([first.endpoint(), second.endpoint()]))).await;
    for (silent, serving) in [(&first, &second), (&second, &first), (&first, &second)] {
        serving.heal();
        silent.black_hole();
        soon(coordinator.mutex("a").lock()).await.unwrap().release().await.unwrap();
    }
    assert_eq!(logins(&server).await, 1);
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn an_unanswered_login_is_retried_on_another_endpoint() {
    let (server, unresponsive) = server_behind_proxy().await;
    enable_auth(&server).await;
    unresponsive.delay(Duration::from_secs(1));
    let records = Records::new(&[unresponsive.endpoint()]);
    let add_endpoint = async {
        until(async || logins(&server).await > 0).await;
        unresponsive.black_hole();
        records.set(&[unresponsive.endpoint(), server.endpoint()]);
    };
    // Left alone, an authentication request takes a minute to fail.
    let builder = Coordinator::builder(as_root_with_dns(&records)).connect_timeout(LONG / 2);
    tokio::join!(builder.connect(), add_endpoint).0.unwrap();
    assert_eq!(logins(&server).await, 2);
}

#[tokio::test]
async fn rejected_logins_are_retried_with_backoff_and_then_reported() {
    let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
    let mut admin = enable_auth(&server).await;
    let coordinator =
        long_timeout_builder(as_root(EtcdConfig::new([server.endpoint()]))).ttl(TTL).connect().await.unwrap();
    admin.update_user(Some(("root".into(), "secret".into()))).await.unwrap();
    admin.user_change_password("root", "another").await.unwrap();
    let started = tokio::time::Instant::now();
    let locks = (0..50).map(async |number| coordinator.mutex(format!("{number}")).lock().await);
    for locked in timeout(LONG, join_all(locks)).await.unwrap() {
        assert_eq!(locked.unwrap_err().kind(), ErrorKind::Unauthenticated);
    }
    assert!(started.elapsed() > TTL / 2, "the session retries");
    let logins = logins(&server).await;
    assert!(logins < 10 + started.elapsed().as_secs() as usize, "{logins} logins");
}

/// A simple token names a Raft index, and a member holds a request until it has applied this index.
/// A restore sets the index back, so the member neither serves nor rejects the token.
#[tokio::test]
async fn sessions_open_after_restoring_a_backup_older_than_the_auth_token() {
    let server = EtcdServer::start(ServerOptions::default().arg("--bcrypt-cost=4")).await;
    let mut admin = enable_auth(&server).await;
    server.back_up().await;
    admin.update_user(Some(("root".into(), "secret".into()))).await.unwrap();
    for _ in 0..200 {
        admin.put("elsewhere", "", None).await.unwrap();
    }
    let backend = as_root(EtcdConfig::new([server.endpoint()]));
    backend.open_session(options(TTL)).await.unwrap();
    server.restore().await;
    server.restart().await;
    until(async || backend.open_session(options(TTL)).await.is_ok()).await;
}

/// A member that is 5,000 entries behind answers each write with "too many requests".
#[tokio::test]
#[ignore = "needs root"]
async fn sessions_fail_over_from_a_defragmenting_member() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let healthy = cluster.node(leader);
    let stalled = cluster.node((leader + 1) % 3);
    let records = Records::new(&[stalled.endpoint()]);
    let backend = || EtcdBackend::new(EtcdConfig::new([HOST]).resolver(records.resolver())).unwrap();
    // With this TTL, no renewal finds the stalled member first.
    let connect = async |_| Coordinator::builder(backend()).ttl(LONG * 10).connect().await.unwrap();
    let coordinators = join_all((0..8).map(connect)).await;
    records.set(&cluster.endpoints());

    let slow = SyncFault::slow_renames(stalled.pid().unwrap(), LONG * 5).await;
    let mut at_stalled = admin(stalled).await;
    let at_healthy = admin(healthy).await;
    let mut defragmenter = at_stalled.clone();
    tokio::spawn(async move { defragmenter.defragment().await });
    let mut is_overloaded = async || {
        let put = timeout(Duration::from_millis(200), at_stalled.put("a", "", None)).await;
        put.is_ok_and(|put| put.is_err_and(|error| error.to_string().contains("too many requests")))
    };
    while !is_overloaded().await {
        let put = async |_| drop(at_healthy.kv_client().put("load", "", None).await);
        stream::iter(0..2_000).for_each_concurrent(200, put).await;
    }
    for (number, coordinator) in coordinators.iter().enumerate() {
        assert!(!is_busy(coordinator.mutex(format!("{number}")).try_lock().await));
    }
    drop(slow);
}
