//! The etcd backend when connections, servers and leases fail.

use std::assert_matches;
use std::time::Duration;

use etcd_client::Permission;
use leasehold_core::LossReason;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueOutcome, EnqueueStatus, KeyKind, Liveness, LockBackend, NewEntry,
    QueueScope, RegisterWrite, SessionOptions, WithdrawOutcome,
};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions};
use leasehold_fixtures::until_within;
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::proxy::Proxy;
use tokio::time::{Instant, timeout};

use crate::fixture::*;

const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn refused_connection_is_reported_immediately() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    drop(listener);
    let backend = backend(&endpoint);
    let options = options(TTL);
    let opened = timeout(options.connect_timeout / 2, backend.open_session(options));
    let opened = opened.await.expect("fails before the timeout");
    let error = assert_fails(opened, BackendErrorKind::Unavailable, &endpoint);
    assert!(error.to_string().contains("refused"), "{error}");
}

#[tokio::test]
async fn a_session_works_when_only_one_endpoint_is_reachable() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let dead = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let config = EtcdConfig::new([dead.clone(), dead, server.endpoint()]);
    let session = EtcdBackend::new(config).unwrap().open_session(options(TTL)).await.unwrap();
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    for _ in 0..50 {
        let attempt = enqueue(&*queue, &ids).await;
        withdraw(&*queue, attempt).await;
    }
}

#[tokio::test]
async fn bad_credentials_and_missing_permissions_are_reported() {
    let _cited = record_behaviours("etcd", &[29]);
    let server = EtcdServer::start(ServerOptions::default()).await;
    let mut admin = admin(&server).await;
    for (name, password) in [("root", "r"), ("app", "right"), ("other", "o"), ("visitor", "v")] {
        admin.user_add(name, password, None).await.unwrap();
    }

    admin.role_add("locks").await.unwrap();
    let permission = Permission::read_write("leasehold/").with_prefix();
    admin.role_grant_permission("locks", permission).await.unwrap();
    admin.user_grant_role("app", "locks").await.unwrap();

    admin.role_add("sessions").await.unwrap();
    let permission = Permission::read_write("leasehold/!").with_prefix();
    admin.role_grant_permission("sessions", permission).await.unwrap();
    admin.user_grant_role("visitor", "sessions").await.unwrap();

    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();

    let open = async |user: Option<(&str, &str)>| {
        let mut config = EtcdConfig::new([server.endpoint()]);
        if let Some((name, password)) = user {
            config = config.user(name, password);
        }
        EtcdBackend::new(config).unwrap().open_session(options(TTL)).await
    };

    let error = open(Some(("app", "wrong"))).await.err().unwrap();
    assert_eq!(error.kind(), BackendErrorKind::Unauthenticated, "{error:?}");
    assert!(!format!("{error:?}").contains("wrong"));

    let session = open(Some(("app", "right"))).await.unwrap();
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    let attempt = enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await, [attempt]);

    // Opening a session writes a key, and so requires write permission.
    assert_eq!(kind(open(None).await), BackendErrorKind::Unauthenticated);
    assert_eq!(kind(open(Some(("other", "o"))).await), BackendErrorKind::PermissionDenied);

    // A user with access to session keys only is refused later.
    let outsider = open(Some(("visitor", "v"))).await.unwrap();
    let queue = outsider.queue(&lock("a"));
    assert_eq!(kind(queue.enqueue(entry(ids.next())).await), BackendErrorKind::PermissionDenied);
    let waited = timeout(SOON, queue.wait(QueueScope::Whole, entry_target(attempt)))
        .await
        .expect("the waiter returns");
    assert_eq!(kind(waited), BackendErrorKind::PermissionDenied);

    outsider.close().await;
    session.close().await;
}

#[tokio::test]
async fn waiting_survives_compaction_and_restarts() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let holder = open(&server.endpoint(), TTL).await;
    let waiter = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let name = lock("a");
    let held = holder.queue(&name);
    let waiting = waiter.queue(&name);

    let ahead = enqueue(&*held, &ids).await;
    let own = enqueue(&*waiting, &ids).await;
    assert_eq!(contenders(&*waiting).await, [ahead, own]);

    let changed = spawn_watch(waiter.queue(&name), ahead);
    let register = path(KeyKind::Register, "r");
    let register_changed = tokio::spawn({
        let waiter = waiter.clone();
        let register = register.clone();
        async move { waiter.register_changed(&register, 0).await }
    });

    compact(&server).await;
    server.kill().await;
    until_suspect(&*waiter).await;
    server.restart().await;
    until_live(&*waiter).await;
    until_live(&*holder).await;
    assert!(!changed.is_finished() && !register_changed.is_finished());
    assert_eq!(contenders(&*waiting).await, [ahead, own]);

    withdraw(&*held, ahead).await;
    timeout(SOON, changed).await.expect("the removal was missed").unwrap().unwrap();
    assert_eq!(contenders(&*waiting).await, [own]);

    let write =
        RegisterWrite { if_version: Some(0), ..guarded_write(&held_entry(&*waiter, &name, own).await) };
    written(holder.write(&register, write).await);
    timeout(SOON, register_changed).await.expect("the write was missed").unwrap().unwrap();
}

#[tokio::test]
async fn changes_made_while_a_watch_is_disconnected_are_not_missed() {
    let _cited = record_behaviours("etcd", &[68]);
    let (server, proxy) = server_behind_proxy().await;
    let holder = open(&server.endpoint(), TTL).await;
    let waiter = open(&proxy.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let name = lock("a");
    let held = holder.queue(&name);
    let waiting = waiter.queue(&name);

    for _ in 0..5 {
        let ahead = enqueue(&*held, &ids).await;
        let own = enqueue(&*waiting, &ids).await;
        assert_eq!(contenders(&*waiting).await, [ahead, own]);

        proxy.cut();
        withdraw(&*held, ahead).await;
        compact(&server).await;
        proxy.heal();

        timeout(SOON, waiting.wait(QueueScope::Whole, entry_target(ahead)))
            .await
            .expect("the removal was missed")
            .unwrap();
        until_live(&*waiter).await;
        assert_eq!(withdraw(&*waiting, own).await, WithdrawOutcome::Removed);
    }
}

/// An enqueue still in flight when its attempt is withdrawn must not create an entry.
#[tokio::test]
async fn an_enqueue_that_arrives_after_withdrawal_creates_no_entry() {
    let (server, proxy) = server_behind_proxy().await;
    let (session, queue, ids) = open_queue(&proxy.endpoint(), Duration::from_secs(3)).await;
    enqueue(&*queue, &ids).await;

    let attempt = ids.next();
    proxy.hold_requests();
    // Larger than all remaining traffic.
    let late = NewEntry { value: vec![b'x'; 4_000].into(), ..entry(attempt) };
    let (enqueued, ()) = tokio::join!(queue.enqueue(late), async {
        proxy.wait_until(|counts| counts.held_bytes > 4_000).await;
        // The client gets no reply, and the server sees no cancellation.
        proxy.close_clients();
    });
    assert_eq!(kind(enqueued), BackendErrorKind::Indeterminate);

    assert_matches!(queue.enqueue(entry(attempt)).await, Ok(EnqueueOutcome::Placed { .. }), "the retry");
    assert_eq!(queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap(), WithdrawOutcome::Removed);

    let before = handled_requests(&server, "Txn").await;
    proxy.release();
    until_within(SOON, async || handled_requests(&server, "Txn").await > before).await;
    assert_eq!(queue.entries().await.unwrap().len(), 1);
    assert_eq!(kind(queue.enqueue(entry(attempt)).await), BackendErrorKind::Withdrawn);
    assert_eq!(queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap(), WithdrawOutcome::NotFound);
    assert_eq!(session.queues(KeyKind::Mutex, "").await.unwrap(), [lock("a")]);

    session.close().await;
    assert_eq!(keys(&server).await, 0, "entry and tombstone are deleted with the session");
}

#[tokio::test]
async fn enqueue_returns_session_lost_after_the_lease_is_revoked() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), Duration::from_secs(60)).await;
    revoke(&server, &*session).await;
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    assert_eq!(kind(queue.enqueue(entry(ids.next())).await), BackendErrorKind::SessionLost);
    assert_eq!(session.liveness().current(), Liveness::Lost(LossReason::SessionEnded));
}

#[tokio::test]
async fn an_unresponsive_connection_is_replaced() {
    let _cited = record_behaviours("etcd", &[67]);
    let (server, proxy) = server_behind_proxy().await;
    let ttl = Duration::from_secs(6);
    let session = open(&proxy.endpoint(), ttl).await;
    let rival = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let name = lock("a");

    let ahead = enqueue(&*rival.queue(&name), &ids).await;
    let queue = session.queue(&name);
    let own = enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await, [ahead, own]);

    proxy.drop_replies();
    let lost = timeout(ttl * 2, session.liveness().lost()).await;
    assert!(lost.is_err(), "a new connection should keep the session alive: {lost:?}");

    // The watch moved too.
    withdraw(&*rival.queue(&name), ahead).await;
    timeout(SOON, queue.wait(QueueScope::Whole, entry_target(ahead)))
        .await
        .expect("the removal was missed")
        .unwrap();
}

/// In a rolling restart, a starting member accepts connections long before it replies.
#[tokio::test]
async fn a_failover_does_not_wait_for_an_unresponsive_endpoint() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let active = Proxy::start(&server.endpoint()).await;
    let silent = Proxy::start(&server.endpoint()).await;
    silent.black_hole();
    let backend = EtcdBackend::new(EtcdConfig::new([active.endpoint(), silent.endpoint()])).unwrap();
    let long = SOON * 10;
    let options = SessionOptions { connect_timeout: long, request_timeout: long, ..options(long) };
    let session = backend.open_session(options).await.unwrap();
    let queue = session.queue(&lock("a"));
    let accepted = silent.counts().accepted;
    active.cut();
    // The watch on the session's key starts the failover.
    timeout(SOON, silent.wait_until(|counts| counts.accepted > accepted)).await.expect("a probe");
    active.heal();
    // An unanswered HTTP/2 ping would abort the silent probe after 10 s.
    timeout(Duration::from_secs(7), contenders(&*queue)).await.expect("the recovered endpoint serves");
}

/// A busy service replies late. A retry must not discard the reply to an earlier renewal.
#[tokio::test]
async fn late_renewal_replies_keep_the_session_alive() {
    let _cited = record_behaviours("etcd", &[67]);
    let (_server, proxy) = server_behind_proxy().await;
    let ttl = Duration::from_secs(6);
    let session = open(&proxy.endpoint(), ttl).await;
    // The round trip exceeds TTL / 6, after which a parallel renewal is sent.
    proxy.delay(Duration::from_millis(700));
    timeout(SOON, until_suspect(&*session)).await.expect("a renewal is late");
    tokio::time::sleep(ttl * 2).await;
    assert!(session.liveness().is_alive(), "{:?}", session.liveness().current());
}

/// The TTL starts with the lease grant, before the session's key is written.
#[tokio::test]
async fn a_session_opened_over_a_slow_link_is_renewed_in_time() {
    let (_server, proxy) = server_behind_proxy().await;
    proxy.delay(Duration::from_millis(800));
    let long_timeout = Duration::from_secs(30);
    let ttl = Duration::from_secs(6);
    let options =
        SessionOptions { connect_timeout: long_timeout, request_timeout: long_timeout, ..options(ttl) };
    let session = backend(&proxy.endpoint()).open_session(options).await.unwrap();
    tokio::time::sleep(ttl).await;
    assert!(session.liveness().is_alive(), "{:?}", session.liveness().current());
}

#[tokio::test]
async fn session_loss_is_signalled_before_the_entry_expires() {
    let _cited = record_behaviours("etcd", &[67]);
    let (server, proxy) = server_behind_proxy().await;
    let session = open(&proxy.endpoint(), Duration::from_secs(2)).await;
    let observer = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let name = lock("a");
    let attempt = enqueue(&*session.queue(&name), &ids).await;
    let seen = observer.queue(&name);
    assert_eq!(contenders(&*seen).await, [attempt]);
    proxy.black_hole();
    let ordered =
        assert_lost_before(session.liveness().lost(), seen.wait(QueueScope::Whole, entry_target(attempt)));
    timeout(Duration::from_secs(10), ordered).await.expect("the entry expires").unwrap();
}

#[tokio::test]
async fn closing_a_session_deletes_its_keys_and_fails_its_waiters() {
    let _cited = record_behaviours("etcd", &[71]);
    let server = EtcdServer::start(ServerOptions::default()).await;
    let (session, queue, ids) = open_queue(&server.endpoint(), TTL).await;
    let attempt = enqueue(&*queue, &ids).await;
    contenders(&*queue).await;
    let waiting = spawn_watch(session.queue(&lock("a")), attempt);
    tokio::task::yield_now().await;
    session.close().await;
    assert_eq!(session.liveness().current(), Liveness::Lost(LossReason::ShutDown));
    assert_eq!(keys(&server).await, 0);
    assert!(admin(&server).await.leases().await.unwrap().leases().is_empty());
    let error = timeout(SOON, waiting).await.expect("the waiter returns").unwrap().unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::SessionLost);
}

#[tokio::test]
async fn sessions_survive_a_leader_crash() {
    let _cited = record_behaviours("etcd", &[69]);
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let config = EtcdConfig::new(cluster.endpoints());
    let session = EtcdBackend::new(config).unwrap().open_session(options(TTL)).await.unwrap();
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    let ahead = enqueue(&*queue, &ids).await;
    let own = enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await, [ahead, own]);
    let changed = spawn_watch(session.queue(&lock("a")), ahead);
    cluster.node(cluster.leader().await).kill().await;
    let withdrawn = retry_transient(async || queue.withdraw(ahead, EnqueueStatus::Confirmed).await);
    timeout(Duration::from_secs(10), withdrawn).await.expect("two of three members still serve");
    timeout(Duration::from_secs(10), changed).await.expect("the removal was missed").unwrap().unwrap();
    timeout(Duration::from_secs(10), until_live(&*session)).await.expect("renewals resume");
    assert_eq!(contenders(&*queue).await, [own]);
}

/// A leader without followers serves for at most an election timeout. Followers never renew leases
/// themselves.
#[tokio::test]
async fn sessions_are_not_renewed_without_a_quorum() {
    let _cited = record_behaviours("etcd", &[66]);
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let ttl = Duration::from_secs(4);
    let sessions = [
        open(&cluster.node(leader).endpoint(), ttl).await,
        open(&cluster.node((leader + 1) % 3).endpoint(), ttl).await,
    ];

    let stopped = Instant::now();
    for session in &sessions {
        assert_matches!(session.liveness().current(), Liveness::Live { .. });
    }

    // Leave the leader without a quorum.
    cluster.node((leader + 2) % 3).kill().await;
    cluster.node((leader + 1) % 3).pause();
    let reason = timeout(ttl * 3, sessions[0].liveness().lost()).await.expect("renewed by a minority");
    assert_eq!(reason, LossReason::DeadlinePassed);
    assert!(stopped.elapsed() < ttl + Duration::from_secs(2), "{:?}", stopped.elapsed());
    let reason = timeout(ttl, sessions[1].liveness().lost()).await.expect("renewed by a paused member");
    assert_eq!(reason, LossReason::DeadlinePassed);

    cluster.node((leader + 1) % 3).resume();
}

/// The new leader restarts every lease's TTL, so the entry outlives the holder's deadline.
#[tokio::test]
async fn loss_is_signalled_before_the_entry_expires_after_a_leader_change() {
    let _cited = record_behaviours("etcd", &[70]);
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let [near, far] = [1, 2].map(|step| cluster.node((leader + step) % 3).endpoint());
    let proxy = Proxy::start(&near).await;
    let ttl = Duration::from_secs(3);
    let session = open(&proxy.endpoint(), ttl).await;
    let observer = open(&far, TTL).await;

    let name = lock("a");
    let ids = AttemptIds::new().unwrap();
    let attempt = enqueue(&*session.queue(&name), &ids).await;
    let seen = observer.queue(&name);
    assert_eq!(contenders(&*seen).await, [attempt]);

    cluster.node(leader).kill().await;
    proxy.cut();
    let ordered =
        assert_lost_before(session.liveness().lost(), seen.wait(QueueScope::Whole, entry_target(attempt)));
    timeout(SOON, ordered).await.expect("the entry expires").unwrap();
}

#[tokio::test]
async fn from_client_sessions_share_one_connection() {
    let (_server, proxy) = server_behind_proxy().await;
    let client = etcd_client::Client::connect([proxy.endpoint()], None).await.unwrap();
    let backend = EtcdBackend::from_client(client);
    let mut sessions = Vec::new();
    for _ in 0..3 {
        sessions.push(backend.open_session(options(TTL)).await.unwrap());
    }
    let ids = AttemptIds::new().unwrap();
    let mut attempts = Vec::new();
    for session in &sessions {
        attempts.push(enqueue(&*session.queue(&lock("a")), &ids).await);
    }
    for session in &sessions {
        assert_eq!(contenders(&*session.queue(&lock("a"))).await, attempts);
    }
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
async fn an_expired_auth_token_is_refreshed() {
    let server = EtcdServer::start(ServerOptions::default().arg("--auth-token-ttl=1")).await;
    let mut admin = admin(&server).await;
    admin.user_add("root", "r", None).await.unwrap();
    admin.user_grant_role("root", "root").await.unwrap();
    admin.auth_enable().await.unwrap();

    let config = EtcdConfig::new([server.endpoint()]).user("root", "r");
    let session = EtcdBackend::new(config).unwrap().open_session(options(TTL)).await.unwrap();
    let ids = AttemptIds::new().unwrap();

    for name in ["a", "b", "c"] {
        let queue = session.queue(&lock(name));
        // The watch stream was opened with an old auth token.
        let listed = queue.entries().await.unwrap().len();
        let attempt = enqueue(&*queue, &ids).await;
        assert_eq!((listed, contenders(&*queue).await), (0, vec![attempt]));

        tokio::time::sleep(Duration::from_secs(3)).await;
        let election = session.queue(&path(KeyKind::Election, name));
        assert_eq!(contenders(&*election).await, [], "a new watch works after the token has expired");
        assert_eq!(withdraw(&*queue, attempt).await, WithdrawOutcome::Removed);
    }
}
