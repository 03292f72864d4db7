//! etcd behind a reverse proxy that sends its own error responses.

use std::time::Duration;

use etcd_client::{Client, ConnectOptions, GetOptions};
use futures::future::join_all;
use leasehold_core::backend::BackendErrorKind;
use leasehold_core::{Coordinator, ErrorKind};
use leasehold_etcd::EtcdBackend;
use leasehold_fixtures::contract::{register, retry_transient, write};
use leasehold_fixtures::proxy_outage::{Outage, check_loops, check_requests};
use leasehold_fixtures::servers::{
    Answer, EtcdCluster, EtcdServer, HaProxyServer, NginxServer, ServerOptions,
};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_testkit::{TEST_TIMEOUT, soon};
use tokio::time::{Instant, sleep};

use crate::fixture::{TTL, admin, backend, coordinator, open};

const ANSWERS: [Answer; 10] = [
    Answer::Grpc(12),
    Answer::Grpc(5),
    Answer::Grpc(14),
    Answer::Grpc(16),
    Answer::Empty(404),
    Answer::Empty(403),
    Answer::Page(502),
    Answer::Page(200),
    Answer::Json(404),
    Answer::Redirect,
];

/// What proxies respond with when they have no route to etcd.
const NO_ROUTE: [Answer; 3] = [Answer::Grpc(12), Answer::Grpc(5), Answer::Empty(404)];

async fn etcd_behind_nginx() -> (EtcdServer, NginxServer) {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let nginx = NginxServer::in_front_of_etcd(&etcd).await;
    (etcd, nginx)
}

/// Keeps etcd down until nginx has answered a renewal with an error page.
async fn restart_during_a_renewal(etcd: &EtcdServer, nginx: &NginxServer) {
    etcd.kill().await;
    nginx.wait_for_error_page("/LeaseKeepAlive").await;
    etcd.restart().await;
}

/// Needs nothing from the coordinator after the restart, so it also holds with a stuck driver.
#[tokio::test]
#[ignore = "needs nginx"]
async fn a_restart_never_causes_silent_lock_loss() {
    let (etcd, nginx) = etcd_behind_nginx().await;
    let coordinator = coordinator(&nginx.endpoint()).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    // `is_held` would check the deadline by itself.
    let cancellation = guard.cancellation_token();

    restart_during_a_renewal(&etcd, &nginx).await;

    let mut admin = admin(&etcd).await;
    let started = Instant::now();
    while started.elapsed() < TTL * 2 {
        let entries = admin.get("leasehold/locks/a/", Some(GetOptions::new().with_prefix())).await.unwrap();
        assert!(
            entries.count() > 0 || cancellation.is_cancelled(),
            "the lock was lost, but its holder was not notified"
        );
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn no_coordinator_hangs_after_a_restart() {
    let (etcd, nginx) = etcd_behind_nginx().await;
    let proxied = coordinator(&nginx.endpoint()).await;
    let direct = coordinator(&etcd.endpoint()).await;

    restart_during_a_renewal(&etcd, &nginx).await;

    for coordinator in [proxied, direct] {
        soon(coordinator.mutex("a").lock()).await.unwrap().release().await.unwrap();
        soon(coordinator.shutdown(TEST_TIMEOUT)).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn proxy_errors_are_treated_as_lost_replies() {
    let (_etcd, nginx) = etcd_behind_nginx().await;
    check_requests(&nginx, &backend(&nginx.endpoint()), &ANSWERS).await;
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn from_client_treats_proxy_errors_as_lost_replies() {
    let (_etcd, nginx) = etcd_behind_nginx().await;
    let options = ConnectOptions::new().with_require_leader(true);
    let client = Client::connect([nginx.endpoint()], Some(options)).await.unwrap();

    check_requests(&nginx, &EtcdBackend::from_client(client), &ANSWERS).await;
}

async fn check_loops_with_each_answer(outage: Outage) {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let check = async |(index, answer)| {
        let nginx = NginxServer::in_front_of_etcd(&etcd).await;
        let builder = || Coordinator::builder(backend(&nginx.endpoint()).root(format!("{index}/")));
        check_loops(&nginx, builder, answer, outage).await;
    };
    join_all(ANSWERS.into_iter().enumerate().map(check)).await;
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn long_running_calls_survive_a_short_outage() {
    check_loops_with_each_answer(Outage::Short).await;
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn long_running_calls_survive_an_outage_longer_than_the_ttl() {
    check_loops_with_each_answer(Outage::BeyondTtl).await;
}

/// etcd forgets its auth tokens when it restarts, so the session also has to authenticate again.
#[tokio::test]
#[ignore = "needs nginx"]
async fn a_401_from_the_proxy_is_transient_once_connected() {
    let (etcd, nginx) = etcd_behind_nginx().await;
    etcd.require_users("/prod/", "pw").await;
    let url = format!("etcd://app:pw@{}/prod?root=/", nginx.endpoint());
    let builder = leasehold::builder(url).unwrap().ttl(Duration::from_secs(5));
    let coordinator = builder.connect_timeout(TEST_TIMEOUT).connect().await.unwrap();

    nginx.answer(Answer::Empty(401)).await;
    etcd.restart().await;
    until(async || coordinator.status().borrow().last_loss.is_some()).await;
    let error = coordinator.mutex("a").try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(error.to_string().contains("HTTP status 401"), "{error}");

    nginx.forward().await;
    soon(coordinator.mutex("a").lock()).await.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn a_session_fails_over_from_a_proxy_that_returns_errors() {
    let (etcd, first) = etcd_behind_nginx().await;
    let second = NginxServer::in_front_of_etcd(&etcd).await;
    let url = format!("etcd://{},{}", first.endpoint(), second.endpoint());
    second.answer(Answer::Empty(403)).await;
    let coordinator = leasehold::builder(url).unwrap().connect_timeout(TEST_TIMEOUT).connect().await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();

    second.forward().await;
    first.answer(Answer::Grpc(12)).await;

    until(async || coordinator.register("r").read().await.is_ok()).await;
    guard.release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn a_lazy_coordinator_connects_once_the_proxy_has_a_route() {
    let (_etcd, nginx) = etcd_behind_nginx().await;
    for answer in NO_ROUTE {
        nginx.answer(answer).await;
        let coordinator = Coordinator::builder(backend(&nginx.endpoint())).connect_lazy().unwrap();
        let mutex = coordinator.mutex("a");
        let add_route = async {
            let error = mutex.try_lock().await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            nginx.forward().await;
        };

        let (locked, ()) = tokio::join!(soon(mutex.lock()), add_route);

        locked.unwrap().release().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn connect_times_out_with_the_proxy_status_if_there_is_no_route() {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
    let (_etcd, nginx) = etcd_behind_nginx().await;
    for answer in NO_ROUTE {
        nginx.answer(answer).await;

        for is_read_only in [false, true] {
            let builder = Coordinator::builder(backend(&nginx.endpoint())).read_only(is_read_only);
            let start = Instant::now();
            let error = builder.connect_timeout(CONNECT_TIMEOUT).connect().await.unwrap_err();

            assert!(start.elapsed() > CONNECT_TIMEOUT / 2, "{error}");
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
            assert!(error.to_string().contains(&answer.status()), "{error}");
        }
    }
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn connect_returns_an_auth_error_if_the_proxy_rejects_the_credentials() {
    let (_etcd, nginx) = etcd_behind_nginx().await;
    for (answer, kind) in
        [(Answer::Grpc(16), ErrorKind::Unauthenticated), (Answer::Empty(403), ErrorKind::PermissionDenied)]
    {
        nginx.answer(answer).await;

        let error = long_timeout_builder(backend(&nginx.endpoint())).connect().await.unwrap_err();

        assert_eq!(error.kind(), kind, "{error}");
    }
}

/// Every third request fails, and opening a session takes more than two.
#[tokio::test]
#[ignore = "needs HAProxy"]
async fn sessions_open_through_a_round_robin_proxy_while_a_member_is_dead() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let proxy = HaProxyServer::round_robin(&cluster.endpoints()).await;
    let leader = cluster.leader().await;
    let lock_in_new_sessions = async |login: &str| {
        for _ in 0..3 {
            let builder = leasehold::builder(format!("etcd://{login}{}/prod", proxy.endpoint())).unwrap();
            let coordinator = builder.connect_timeout(Duration::from_secs(30)).connect().await.unwrap();
            drop(soon(coordinator.mutex("a").lock()).await.unwrap());
            coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
        }
    };

    cluster.node((leader + 1) % 3).kill().await;
    lock_in_new_sessions("").await;

    cluster.node(leader).require_users("prod/", "pw").await;
    lock_in_new_sessions("app:pw@").await;
}

#[tokio::test]
#[ignore = "needs HAProxy"]
async fn reads_routed_to_a_dead_member_are_retried_but_writes_are_not() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let proxy = HaProxyServer::round_robin(&cluster.endpoints()).await;
    // The long TTL keeps renewals from changing whose turn it is.
    let session = open(&proxy.endpoint(), Duration::from_secs(600)).await;
    let path = register("r");
    let follower = (cluster.leader().await + 1) % 3;

    cluster.node(follower).kill().await;

    until(async || match session.write(&path, write("a")).await {
        Ok(_) => false,
        Err(error) => error.kind() == BackendErrorKind::Indeterminate,
    })
    .await;
    // The session may still be reopening its watch, which also takes turns.
    let read_three_times = async || {
        session.read(&path).await?;
        session.read(&path).await?;
        session.read(&path).await
    };
    soon(retry_transient(read_three_times)).await;
}
