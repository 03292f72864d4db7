//! Session deadlines, renewal and loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::LossReason;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueStatus, Liveness, LockBackend, QueueScope, Session, SessionOptions,
    WatchTarget,
};
use leasehold_core::config::Namespace;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use leasehold_fixtures::services::end_zookeeper_session;
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use zookeeper_client::Client;

use crate::fixture::*;

#[tokio::test]
async fn renewals_keep_a_session_alive_for_several_ttls() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let ttl = SHORT_TTL;
    let session = open_with(&server.endpoint(), SessionOptions { ttl, ..options(&ns) }).await;
    assert_eq!(session.ttl(), ttl);

    let queue = session.queue(&lock(&ns, "a"));
    let x = ids.next();
    enqueue_exclusive(&*queue, x).await;

    // Skip the initial deadline, which counts from the leader's commit of the session.
    tokio::time::sleep(TICK * 2).await;
    let started = Instant::now();
    let mut most = Duration::ZERO;
    while started.elapsed() < 3 * ttl {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let (Liveness::Live { until } | Liveness::Suspect { until }) = session.liveness().current() else {
            panic!("{:?}", session.liveness().current())
        };
        let left = until.saturating_since(session.liveness().clock().now());
        assert!(left < ttl - TICK, "the deadline must lag by a tick: {left:?}");
        most = most.max(left);
    }

    // A renewal guarantees the TTL minus a tick, a round trip and the margin. Check the best
    // renewal, since a busy machine delays most.
    assert!(most > ttl - TICK - ttl / 5, "{most:?}");
    assert_eq!(attempts(&*queue).await, [x]);
}

#[tokio::test]
async fn closing_a_session_deletes_its_entries() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let x = enqueue(&*qa, &ids).await;
    let mut waiting = Box::pin(qa.wait(QueueScope::Whole, entry_target(x)));
    assert!(stays_pending(&mut waiting).await);

    a.close().await;
    assert_eq!(attempts(&*qb).await, []);
    assert_eq!(kind(soon(waiting).await), BackendErrorKind::SessionLost);
    assert_eq!(a.liveness().current(), Liveness::Lost(LossReason::ShutDown));
    assert_eq!(kind(qa.enqueue(entry(ids.next())).await), BackendErrorKind::SessionLost);

    // Dropping a session does the same in the background.
    let c = open(&server.endpoint(), &ns).await;
    let y = enqueue(&*c.queue(&lock(&ns, "a")), &ids).await;
    attempts(&*qb).await;
    let gone = qb.wait(QueueScope::Whole, entry_target(y));
    let started = Instant::now();
    drop(c);
    soon(gone).await.unwrap();
    assert!(started.elapsed() < TTL, "the entry is deleted before the session expires");
}

#[tokio::test]
async fn a_session_closed_by_the_server_is_reported_as_lost() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let client = Client::connector().with_session_timeout(TTL).connect(&endpoint).await.unwrap();
    let backend = ZooKeeperBackend::from_client(client.clone()).tick(TICK);
    let session = backend.open_session(options(&ns)).await.unwrap();
    let queue = session.queue(&lock(&ns, "a"));
    let x = ids.next();
    enqueue_exclusive(&*queue, x).await;
    let waiting = queue.wait(QueueScope::Whole, entry_target(x));
    end_zookeeper_session(&endpoint, &session.id()).await.unwrap();
    assert_eq!(soon(session.liveness().lost()).await, LossReason::SessionEnded);
    assert_eq!(kind(soon(waiting).await), BackendErrorKind::SessionLost);
    assert_eq!(kind(backend.open_session(options(&ns)).await), BackendErrorKind::SessionLost);
}

#[tokio::test]
async fn a_partitioned_session_is_lost_before_the_server_expires_it() {
    let _cited = record_behaviours("zookeeper", &[67]);
    for silently in [false, true] {
        let server = server().await;
        let ns = namespace();
        let ids = AttemptIds::new().unwrap();
        let proxy = Proxy::start(&server.endpoint()).await;
        let a = open_with(&proxy.endpoint(), SessionOptions { ttl: SHORT_TTL, ..options(&ns) }).await;
        let b = open(&server.endpoint(), &ns).await;
        let qa = a.queue(&lock(&ns, "a"));
        let qb = b.queue(&lock(&ns, "a"));

        let x = enqueue(&*qa, &ids).await;
        attempts(&*qb).await;
        let expired = tokio::spawn({
            let qb = qb.clone();
            let clock = b.liveness().clock().clone();
            async move {
                qb.wait(QueueScope::Whole, entry_target(x)).await.unwrap();
                clock.now()
            }
        });
        tokio::time::sleep(TICK * 3).await;

        let mut states = a.liveness().subscribe();
        if silently {
            proxy.black_hole()
        } else {
            proxy.cut()
        }

        let suspect = soon(states.wait_for(|state| matches!(state, Liveness::Suspect { .. })));
        let Liveness::Suspect { until } = *suspect.await.unwrap() else {
            unreachable!("`wait_for` matched this state")
        };
        assert_eq!(soon(a.liveness().lost()).await, LossReason::DeadlinePassed);
        assert!(a.liveness().clock().now() >= until, "the session was lost before its deadline");
        assert!(until < soon(expired).await.unwrap());

        proxy.heal();
        let outcome = soon(qa.wait(QueueScope::Whole, entry_target(x))).await;
        assert_eq!(kind(outcome), BackendErrorKind::SessionLost, "the loss is permanent");
    }
}

/// Opens a session and disconnects it for 14 s. The client library's backoff doubles, so after 13.4
/// s its next attempt is at 25.5 s, past the deadline.
async fn open_and_disconnect(
    endpoint: &str,
    ns: &Namespace,
    meanwhile: impl AsyncFn(&str),
) -> Arc<dyn Session> {
    let proxy = Proxy::start(endpoint).await;
    let ttl = Duration::from_secs(24);
    let session = open_with(&proxy.endpoint(), SessionOptions { ttl, ..options(ns) }).await;
    let mut states = session.liveness().subscribe();
    proxy.cut();
    soon(states.wait_for(|state| matches!(state, Liveness::Suspect { .. }))).await.unwrap();
    meanwhile(&session.id()).await;
    tokio::time::sleep(Duration::from_secs(14)).await;
    proxy.heal();
    soon(states.wait_for(|state| !matches!(state, Liveness::Suspect { .. }))).await.unwrap();
    // Keep the proxy running.
    std::mem::forget(proxy);
    session
}

#[tokio::test]
async fn a_session_is_renewed_during_the_reconnect_backoff() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open_and_disconnect(&server.endpoint(), &ns, async |_| {}).await;
    assert!(matches!(session.liveness().current(), Liveness::Live { .. }), "{:?}", session.liveness());
    // The client reconnects, and the session works.
    let queue = session.queue(&lock(&ns, "a"));
    soon(retry_transient(async || try_enqueue(&*queue, ids.next()).await)).await;
}

#[tokio::test]
async fn session_expiry_is_detected_during_the_reconnect_backoff() {
    let endpoint = server().await.endpoint();
    let end = async |id: &str| end_zookeeper_session(&endpoint, id).await.unwrap();
    let session = open_and_disconnect(&endpoint, &namespace(), end).await;
    assert_eq!(session.liveness().current(), Liveness::Lost(LossReason::SessionEnded));
}

/// Holders and waiters survive a short outage.
#[tokio::test]
async fn holders_and_waiters_survive_a_server_restart() {
    let _cited = record_behaviours("zookeeper", &[68]);
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open(&server.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let x = ids.next();
    let y = ids.next();
    enqueue_exclusive(&*qa, x).await;
    enqueue_exclusive(&*qb, y).await;

    let revision = read_queue(&*qb).await.1;
    let mut entry_changed = Box::pin(qb.wait(QueueScope::Whole, entry_target(x)));
    let mut queue_changed = Box::pin(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision }));
    let register = lock(&ns, "register");
    let mut register_changed = Box::pin(b.register_changed(&register, 0));
    assert!(stays_pending(&mut entry_changed).await && stays_pending(&mut queue_changed).await);
    assert!(stays_pending(&mut register_changed).await);

    server.kill().await;
    assert!(stays_pending(&mut entry_changed).await);
    server.restart().await;

    let outcome = soon(retry_transient(async || a.write(&register, write("x")).await)).await;
    written(Ok(outcome));
    soon(register_changed).await.unwrap();
    assert!(stays_pending(&mut entry_changed).await);

    withdraw(&*qa, x).await;
    soon(entry_changed).await.unwrap();
    soon(queue_changed).await.unwrap();
    assert_eq!(attempts(&*qb).await, [y]);
    assert!(a.liveness().is_alive() && b.liveness().is_alive());
}

async fn open_at(endpoints: Vec<String>, ns: &Namespace, ttl: Duration) -> Arc<dyn Session> {
    let config = ZooKeeperConfig::new(endpoints).tick(TICK);
    let options = SessionOptions { ttl, ..options(ns) };
    ZooKeeperBackend::new(config).unwrap().open_session(options).await.unwrap()
}

/// Holds survive, and waiters are notified of changes under the new leader.
#[tokio::test]
async fn holders_and_waiters_survive_a_leader_crash() {
    let _cited = record_behaviours("zookeeper", &[69]);
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open_at(cluster.endpoints(), &ns, TTL).await;
    let b = open_at(cluster.endpoints(), &ns, TTL).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let x = ids.next();
    let y = ids.next();
    let first = enqueue_exclusive(&*qa, x).await;
    let second = enqueue_exclusive(&*qb, y).await;
    let mut gone = Box::pin(qb.wait(QueueScope::Whole, entry_target(x)));
    assert!(stays_pending(&mut gone).await);

    cluster.node(cluster.leader().await).kill().await;
    soon(retry_transient(async || qa.withdraw(x, EnqueueStatus::Confirmed).await)).await;
    soon(gone).await.unwrap();

    let z = ids.next();
    let third = soon(retry_transient(async || try_enqueue(&*qa, z).await)).await;
    assert!(first < second && second < third, "tokens increase across leader changes");
    let entries = soon(retry_transient(async || qb.entries().await)).await;
    assert!(entries.iter().map(|entry| entry.attempt).eq([y, z]), "{entries:?}");
    assert!(a.liveness().is_alive() && b.liveness().is_alive());
}

/// The new leader restarts every session's timeout, so the entry outlives the holder's deadline.
#[tokio::test]
async fn loss_is_signalled_before_the_entry_expires_after_a_leader_change() {
    let _cited = record_behaviours("zookeeper", &[70]);
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let [near, far] = [1, 2].map(|step| cluster.node((leader + step) % 3).endpoint());
    let proxy = Proxy::start(&near).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let a = open_at(vec![proxy.endpoint()], &ns, SHORT_TTL).await;
    let b = open_at(vec![far], &ns, TTL).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));

    let x = enqueue(&*qa, &ids).await;
    // The far follower may lag.
    soon(async {
        while !attempts(&*qb).await.contains(&x) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;

    let mut expired = Box::pin(async {
        while attempts(&*qb).await.contains(&x) {
            qb.wait(QueueScope::Whole, entry_target(x)).await.unwrap();
        }
    });
    assert!(stays_pending(&mut expired).await);

    cluster.node(leader).kill().await;
    proxy.cut();
    soon(assert_lost_before(a.liveness().lost(), expired)).await;
}

/// A follower without a leader keeps serving for a while, but cannot renew a session.
#[tokio::test]
async fn follower_without_leader_cannot_renew_a_session() {
    let _cited = record_behaviours("zookeeper", &[66]);
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    let leader = cluster.leader().await;
    let follower = cluster.endpoints().swap_remove((leader + 1) % 3);
    let session = open_at(vec![follower], &namespace(), SHORT_TTL).await;

    // Otherwise the two followers could elect a new leader just before the deadline.
    cluster.node((leader + 2) % 3).pause();
    cluster.node(leader).pause();

    assert_lost_without_renewal(&*session).await;
    cluster.node(leader).resume();
}

/// As far as the leader can tell, the others may have replaced it as soon as they fell silent.
#[tokio::test]
async fn leader_without_quorum_cannot_renew_a_holders_session() {
    let cluster = ZooKeeperCluster::start(long_sync_limit_options()).await;
    let leader = cluster.leader().await;
    let ns = namespace();
    let session = open_at(vec![cluster.node(leader).endpoint()], &ns, SHORT_TTL * 2).await;
    enqueue(&*session.queue(&lock(&ns, "a")), &AttemptIds::new().unwrap()).await;

    cluster.node((leader + 1) % 3).pause();
    cluster.node((leader + 2) % 3).pause();

    assert_lost_without_renewal(&*session).await;
}

/// Waits for the deadline to pass, checking that it is never more than a TTL from the call.
async fn assert_lost_without_renewal(session: &dyn Session) {
    let mut states = session.liveness().subscribe();
    let provable = session.liveness().clock().now() + session.ttl();
    let lost = soon(states.wait_for(|state| match state {
        Liveness::Live { until } | Liveness::Suspect { until } => {
            assert!(*until < provable, "renewed without a quorum");
            false
        }
        Liveness::Lost(_) => true,
    }));
    assert_eq!(*lost.await.unwrap(), Liveness::Lost(LossReason::DeadlinePassed));
}
