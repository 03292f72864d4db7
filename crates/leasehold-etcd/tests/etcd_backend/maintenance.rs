//! Cluster maintenance and member failures while sessions are open.

use std::assert_matches;
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, CompactionOptions, MemberAddOptions};
use futures::future::{join_all, select_all};
use leasehold_core::backend::{AttemptIds, BackendErrorKind, KeyKind, LockBackend};
use leasehold_core::{Coordinator, ErrorKind, LossReason};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::backup::{back_up, restore};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions, SyncFault};
use leasehold_fixtures::{long_timeout_builder, until_queued};
use leasehold_testkit::soon;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fixture::*;

fn backend_for_all_members(endpoints: Vec<String>) -> EtcdBackend {
    EtcdBackend::new(EtcdConfig::new(endpoints)).unwrap()
}

fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// A follower waits 7 s for the leader's reply to a forwarded renewal.
#[tokio::test]
async fn sessions_survive_a_frozen_leader() {
    const TTL: Duration = Duration::from_secs(9);
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let backend = || backend_for_all_members(cluster.endpoints());
    let mut sessions = Vec::new();
    let started = Instant::now();
    for _ in 0..8 {
        sessions.push(backend().open_session(options(TTL)).await.unwrap());
    }
    // Make the next renewals start before a new leader is elected.
    sleep_until(started + TTL / 3 - Duration::from_millis(200)).await;
    let frozen = cluster.node(cluster.leader().await);
    frozen.pause();
    let first = select_all(sessions.iter().map(|session| Box::pin(session.liveness().lost())));
    let lost = timeout(Duration::from_secs(30), first).await.map(|lost| lost.0);
    frozen.resume();
    assert!(lost.is_err(), "a session was lost although two of three members are up: {lost:?}");
}

/// With a slow disk and under write load, an etcd 3.6 leader renews leases only in short windows.
#[tokio::test]
#[ignore = "needs etcd 3.6 and a machine that is not overloaded: ci/nightly.sh member-etcd runs it"]
async fn locks_survive_a_leader_with_a_slow_disk() {
    // With the default of 1 s, the followers often elect another leader.
    let cluster = EtcdCluster::start(ServerOptions::default().arg("--election-timeout=3000")).await;
    let backend = || backend_for_all_members(cluster.endpoints());

    let mut guards = Vec::new();
    let mut writers = Vec::new();
    for number in 0..32 {
        let builder = Coordinator::builder(backend()).connect_timeout(Duration::from_secs(30));
        let coordinator = builder.connect().await.unwrap();
        guards.push(coordinator.mutex(format!("held/{number}")).lock().await.unwrap());
        writers.push(async move {
            loop {
                drop(coordinator.mutex(format!("busy/{number}")).lock().await);
                sleep(Duration::from_millis(100 + number * 10)).await;
            }
        });
    }

    let leader = cluster.node(cluster.leader().await);
    let slow_disk = SyncFault::slow(leader.pid().unwrap(), Duration::from_secs(1)).await;
    let _ = timeout(TTL * 3, join_all(writers)).await;
    assert!(slow_disk.hits() > 0);
    assert_eq!(guards.iter().filter(|guard| !guard.is_held()).count(), 0, "locks were lost");
}

#[tokio::test]
async fn requests_fail_over_when_a_member_is_killed() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let backend = || backend_for_all_members(cluster.endpoints());
    let mut sessions = Vec::new();
    // Each backend picks an endpoint at random.
    for _ in 0..16 {
        sessions.push(backend().open_session(options(TTL)).await.unwrap());
    }
    cluster.node((cluster.leader().await + 1) % 3).kill().await;
    for session in sessions {
        let asked = session.read(&path(KeyKind::Register, "a")).await;
        assert!(asked.is_ok(), "{asked:?}");
    }
}

#[tokio::test]
async fn sessions_open_despite_a_frozen_member() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let backend = || backend_for_all_members(cluster.endpoints());
    let frozen = cluster.node((cluster.leader().await + 1) % 3);
    frozen.pause();
    let mut refused = Vec::new();
    for _ in 0..10 {
        refused.extend(backend().open_session(options(TTL)).await.err());
    }
    frozen.resume();
    assert!(refused.is_empty(), "{} of 10: {refused:#?}", refused.len());
}

/// etcd's guide adds new members as learners. The URL often lists such a member already.
#[tokio::test]
async fn new_sessions_skip_learner_members() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut admin = admin(&server).await;
    let members = admin.member_list().await.unwrap();
    let voter = format!("{}={}", members.members()[0].name(), members.members()[0].peer_urls()[0]);
    let peer = format!("http://127.0.0.1:{}", free_port());
    admin.member_add([peer.as_str()], Some(MemberAddOptions::new().with_is_learner())).await.unwrap();

    let learner = ServerOptions::default()
        .arg("--name=learner")
        .arg(format!("--listen-peer-urls={peer}"))
        .arg(format!("--initial-advertise-peer-urls={peer}"))
        .arg(format!("--initial-cluster={voter},learner={peer}"))
        .arg("--initial-cluster-state=existing");
    let learner = EtcdServer::start(learner).await;

    let backend = backend_for_all_members(vec![server.endpoint(), learner.endpoint()]);
    let mut refused = Vec::new();
    for _ in 0..20 {
        refused.extend(backend.open_session(options(TTL)).await.err());
    }
    assert!(refused.is_empty(), "{} of 20: {:?}", refused.len(), refused[0]);
}

/// The proxy ignores the requested watch IDs and assigns its own.
#[tokio::test]
async fn a_waiter_behind_the_grpc_proxy_gets_the_lock() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let proxy = GrpcProxy::start(&server).await;
    let holder = coordinator(&proxy.endpoint).await;
    let waiter = coordinator(&proxy.endpoint).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let waiting = tokio::spawn(async move { waiter.mutex("a").try_lock_for(Duration::from_secs(60)).await });
    until_queued(&holder, "a", 2).await;
    guard.release().await.unwrap();
    let got = waiting.await.unwrap();
    assert!(got.is_ok(), "{got:?}");
}

async fn add_root_user(server: &EtcdServer) -> Client {
    let mut admin = admin(server).await;
    admin.user_add("root", "r", None).await.unwrap();
    admin.role_add("root").await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin
}

async fn as_root(server: &EtcdServer) -> Coordinator {
    let config = EtcdConfig::new([server.endpoint()]).user("root", "r");
    let backend = EtcdBackend::new(config).unwrap();
    long_timeout_builder(backend).ttl(Duration::from_secs(6)).connect().await.unwrap()
}

/// Operators first give all clients credentials, then enable authentication.
#[tokio::test]
async fn locks_survive_enabling_authentication() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut admin = add_root_user(&server).await;
    let coordinator = as_root(&server).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    admin.auth_enable().await.unwrap();
    let lost = timeout(Duration::from_secs(10), guard.held().lost()).await;
    assert!(lost.is_err(), "{lost:?}");
    let other = coordinator.mutex("b").lock().await;
    assert!(other.is_ok(), "{other:?}");
}

#[tokio::test]
async fn locks_survive_disabling_authentication() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    add_root_user(&server).await.auth_enable().await.unwrap();
    let coordinator = as_root(&server).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let options = etcd_client::ConnectOptions::new().with_user("root", "r");
    Client::connect([server.endpoint()], Some(options)).await.unwrap().auth_disable().await.unwrap();
    let other = coordinator.mutex("b").lock().await;
    assert!(other.is_ok(), "{other:?}");
    let lost = timeout(Duration::from_secs(10), guard.held().lost()).await;
    assert!(lost.is_err(), "{lost:?}");
}

/// The server is restored to an earlier state while the sessions stay open.
#[tokio::test]
async fn locks_acquired_after_a_backup_are_lost_when_it_is_restored() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let holder = coordinator(&server.endpoint()).await;
    let waiter = coordinator(&server.endpoint()).await;
    back_up(&server).await;
    let mut admin = admin(&server).await;
    for _ in 0..50 {
        admin.put("elsewhere", "", None).await.unwrap();
    }
    let guard = holder.mutex("a").lock().await.unwrap();
    let waiting = tokio::spawn(async move { waiter.mutex("a").lock().await });
    until_queued(&holder, "a", 2).await;
    restore(&server).await;
    let reason = timeout(Duration::from_secs(60), guard.held().lost()).await;
    assert_eq!(reason.expect("the holder is notified"), LossReason::EntryRemoved);
    let waited = timeout(Duration::from_secs(60), waiting).await;
    assert!(waited.expect("the waiter is granted").unwrap().is_ok());
}

/// Over its quota, etcd refuses writes that need space, until an administrator frees space and
/// disarms the alarm.
#[tokio::test]
async fn full_server_allows_handoffs_and_delays_new_acquisitions() {
    let server = EtcdServer::start(ServerOptions::default().arg("--quota-backend-bytes=8388608")).await;
    let holder = coordinator(&server.endpoint()).await;
    let guard = holder.mutex("a").lock().await.unwrap();

    // Enough waiters to use head notification, which needs a write.
    let mut waiting = Vec::new();
    for _ in 0..8 {
        let waiter = coordinator(&server.endpoint()).await;
        waiting.push(tokio::spawn(async move { waiter.mutex("a").lock().await.unwrap().release().await }));
    }
    until_queued(&holder, "a", 9).await;

    let mut admin = admin(&server).await;
    while admin.put("elsewhere", vec![b'x'; 1_000_000], None).await.is_ok() {}
    guard.release().await.unwrap();
    for waiting in waiting {
        let passed = timeout(Duration::from_secs(120), waiting).await;
        assert_matches!(passed, Ok(Ok(Ok(()))));
    }

    let mutex = holder.mutex("b");
    let error = mutex.try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains("space exceeded"), "{error}");

    let waiting = tokio::spawn(async move { mutex.lock().await });
    sleep(Duration::from_secs(1)).await;
    assert!(!waiting.is_finished());

    let now = admin.delete("elsewhere", None).await.unwrap().header().unwrap().revision();
    admin.compact(now, Some(CompactionOptions::new().with_physical())).await.unwrap();
    admin.defragment().await.unwrap();
    let member = admin.status().await.unwrap().header().unwrap().member_id();
    let mut of_member = AlarmOptions::new();
    of_member.with_member(member);
    admin.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(of_member)).await.unwrap();

    let locked = timeout(Duration::from_secs(60), waiting).await;
    assert_matches!(locked, Ok(Ok(Ok(_))));
}

/// A member that loses its data and restarts as a new cluster knows no sessions.
#[tokio::test]
async fn sessions_never_use_a_member_of_another_cluster() {
    let (ours, other) = tokio::join!(
        EtcdServer::start(ServerOptions::default()),
        EtcdServer::start(ServerOptions::default())
    );
    let backend = backend_for_all_members(vec![ours.endpoint(), other.endpoint()]);
    let error = backend.open_session(options(TTL)).await.err().expect("two clusters");
    assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{error}");

    other.kill().await;
    let session = backend.open_session(options(TTL)).await.unwrap();
    other.restart().await;

    // Now only the foreign member replies.
    ours.pause();
    until_suspect(&*session).await;
    let lost = timeout(Duration::from_secs(2), session.liveness().lost()).await;
    ours.resume();
    assert!(lost.is_err(), "{lost:?}");

    // A ping that got no reply during the pause may close the connection just now.
    let queue = session.queue(&lock("a"));
    let attempt = AttemptIds::new().unwrap().next();
    soon(retry_transient(async || try_enqueue(&*queue, attempt).await)).await;
}
