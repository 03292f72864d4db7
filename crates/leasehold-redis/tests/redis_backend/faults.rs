//! Killed or demoted servers, flushed scripts, and broken or silent connections.

use std::time::Duration;

use leasehold_core::backend::{AttemptIds, BackendErrorKind, EnqueueStatus, QueueScope};
use leasehold_fixtures::until;
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;
use tokio::time::{sleep, timeout};

use crate::fixture::*;

#[tokio::test]
async fn waiters_keep_their_order_across_a_server_crash() {
    const WAITERS: usize = 5;
    let server = server().await;
    let holder = new_coordinator(&server.endpoint(), TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let observer = open(&server.endpoint(), TTL).await;
    let connect = async || new_coordinator(&server.endpoint(), TTL).await;
    let waiters = QueuedWaiters::behind_a_holder(WAITERS, &*observer, connect).await;
    server.kill().await;
    sleep(Duration::from_millis(300)).await;
    server.restart().await;
    assert!(guard.held().is_held());
    waiters.release_and_assert_order(guard).await;
}

#[tokio::test]
async fn demoted_primary_is_not_used_until_promoted() {
    let _cited = record_behaviours("redis", &[69]);
    let server = server().await;
    let (session, queue, ids) = open_queue(&server.endpoint(), Duration::from_secs(10)).await;
    let existing = enqueue(&*queue, &ids).await;
    let refused = ids.next();
    let before = server.command(&["INFO", "stats"]).await.text();

    server.command(&["REPLICAOF", "127.0.0.1", "1"]).await;
    for _ in 0..3 {
        // `Unavailable` means that the request was certainly not applied.
        assert_fails(try_enqueue(&*queue, refused).await, BackendErrorKind::Unavailable, "READONLY");
    }

    let connections = |info: &str| {
        let line = info.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
        line.unwrap().trim().parse::<u64>().unwrap()
    };
    let after = server.command(&["INFO", "stats"]).await.text();
    assert!(
        connections(&after) >= connections(&before) + 4,
        "each retry opens a new connection, besides the test's two"
    );

    until_suspect(&*session).await;
    server.command(&["REPLICAOF", "NO", "ONE"]).await;
    until_live(&*session).await;
    assert_eq!(contenders(&*queue).await, [existing]);
    try_enqueue(&*queue, refused).await.unwrap();
}

#[tokio::test]
async fn flushed_scripts_are_loaded_again() {
    let server = server().await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    for _ in 0..3 {
        server.command(&["SCRIPT", "FLUSH"]).await;
        let attempt = enqueue(&*queue, &ids).await;
        server.command(&["SCRIPT", "FLUSH"]).await;
        assert_eq!(contenders(&*queue).await, [attempt]);
        withdraw(&*queue, attempt).await;
    }
}

#[tokio::test]
async fn an_unresponsive_connection_is_replaced() {
    let _cited = record_behaviours("redis", &[67]);
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let session = open(&proxy.endpoint(), Duration::from_secs(6)).await;
    let rival = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();

    let ahead = enqueue(&*rival.queue(&lock("a")), &ids).await;
    let queue = session.queue(&lock("a"));
    let own = enqueue(&*queue, &ids).await;
    assert_eq!(contenders(&*queue).await, [ahead, own]);

    let version = written(session.write(&register("r"), write("first")).await);
    let waiting = tokio::spawn({
        let session = session.clone();
        async move { session.register_changed(&register("r"), version).await }
    });
    sleep(Duration::from_millis(100)).await;

    proxy.drop_replies();
    until_suspect(&*session).await;
    until_live(&*session).await;

    // The subscription reconnects too, at the latest when its ping gets no reply.
    withdraw(&*rival.queue(&lock("a")), ahead).await;
    rival.write(&register("r"), write("second")).await.unwrap();
    soon(queue.wait(QueueScope::Whole, entry_target(ahead))).await.unwrap();
    soon(waiting).await.unwrap().unwrap();
    assert_eq!(contenders(&*queue).await, [own]);
}

#[tokio::test]
async fn no_change_is_missed_when_the_subscription_drops() {
    let _cited = record_behaviours("redis", &[68]);
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let other = open(&server.endpoint(), LONG_TTL).await;
    let ids = AttemptIds::new().unwrap();
    let queue = session.queue(&lock("a"));
    let theirs = other.queue(&lock("a"));

    for round in 0..40_u64 {
        let attempt = enqueue(&*theirs, &ids).await;
        // A read may return early while the connection is broken.
        until(async || contenders(&*queue).await.contains(&attempt)).await;

        let break_it = async {
            sleep(Duration::from_micros(round % 8 * 300)).await;
            server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
        };
        let leave = async {
            sleep(Duration::from_micros(round % 5 * 500)).await;
            withdraw(&*theirs, attempt).await;
        };

        let (changed, (), ()) = soon(async {
            tokio::join!(queue.wait(QueueScope::Whole, entry_target(attempt)), break_it, leave)
        })
        .await;
        changed.unwrap();
        assert!(!contenders(&*queue).await.contains(&attempt));
    }

    assert!(session.liveness().is_alive());
}

#[tokio::test]
async fn unanswered_write_is_indeterminate_and_forces_reconnect() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let (_session, queue, ids) = open_queue(&proxy.endpoint(), Duration::from_secs(60)).await;
    enqueue(&*queue, &ids).await;

    let unsure = ids.next();
    proxy.drop_replies();
    assert_eq!(kind(try_enqueue(&*queue, unsure).await), BackendErrorKind::Indeterminate);
    let order = try_enqueue(&*queue, unsure).await.unwrap();
    assert_eq!(queue.entries().await.unwrap().len(), 2, "the first enqueue was applied");
    assert_eq!(queue.entry(unsure).await.unwrap().unwrap().order, order);

    // The server is unreachable.
    proxy.cut();
    sleep(Duration::from_millis(50)).await;
    let outcome = try_enqueue(&*queue, ids.next()).await.unwrap_err();
    assert!(outcome.is_transient(), "{outcome:?}");
    assert_eq!(kind(try_enqueue(&*queue, ids.next()).await), BackendErrorKind::Unavailable, "not sent");

    proxy.heal();
    assert!(timeout(TTL, try_enqueue(&*queue, ids.next())).await.unwrap().is_ok());
}

/// The enqueue and the withdrawal may arrive in either order.
#[tokio::test]
async fn withdrawing_an_in_flight_enqueue_leaves_no_entry() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let (session, queue, ids) = open_queue(&proxy.endpoint(), Duration::from_secs(60)).await;
    let before = enqueue(&*queue, &ids).await;

    let attempt = ids.next();
    proxy.hold_requests();
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::Indeterminate);

    let withdrawing = tokio::spawn({
        let queue = session.queue(&lock("a"));
        async move { queue.withdraw(attempt, EnqueueStatus::Unknown).await }
    });
    sleep(Duration::from_millis(200)).await;
    proxy.release();
    soon(withdrawing).await.unwrap().unwrap();

    sleep(Duration::from_millis(300)).await;
    let observer = open(&server.endpoint(), LONG_TTL).await;
    assert_eq!(contenders(&*observer.queue(&lock("a"))).await, [before]);
    assert_eq!(kind(try_enqueue(&*queue, attempt).await), BackendErrorKind::Withdrawn);
}

#[tokio::test]
async fn an_idle_connection_closed_by_the_server_is_replaced() {
    let server = server_with(&["--timeout", "1"]).await;
    let (_session, queue, ids) = open_queue(&server.endpoint(), LONG_TTL).await;
    for _ in 0..3 {
        until(async || client_count(&server).await == 1).await;
        let attempt = ids.next();
        // The client may or may not notice the closed connection before sending.
        if let Err(error) = try_enqueue(&*queue, attempt).await {
            assert_eq!(error.kind(), BackendErrorKind::Indeterminate, "{error:?}");
            try_enqueue(&*queue, attempt).await.unwrap();
        }
    }
    assert_eq!(contenders(&*queue).await.len(), 3);
}

/// Simulates a release that is lost in a failover, or in a restart before an fsync.
#[tokio::test]
async fn a_withdrawn_entry_that_reappears_is_removed_again() {
    let server = server().await;
    let coordinator = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let rival = new_coordinator(&server.endpoint(), TTL).await;
    let session = session_of(&coordinator);

    let guard = coordinator.mutex("a").lock().await.unwrap();
    let mut kept = Vec::new();
    for name in ["index", "entries"] {
        let key = key(name);
        kept.push((server.command(&["DUMP", &key]).await, server.command(&["PTTL", &key]).await.text(), key));
    }

    guard.release().await.unwrap();
    for (dump, ttl, key) in kept {
        let leasehold_fixtures::servers::RedisReply::Value(dump) = dump else { panic!("{dump:?}") };
        let restore = [b"RESTORE", key.as_bytes(), ttl.as_bytes(), &dump, b"REPLACE"];
        server.command(&restore).await;
    }
    assert!(is_busy(rival.mutex("a").try_lock().await), "the entry was restored");

    // With this TTL, only the reconnection can start a comparison in time.
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    leasehold_fixtures::until(async || coordinator.register("r").read().await.is_ok()).await;
    soon(rival.mutex("a").lock()).await.unwrap().release().await.unwrap();
    assert_eq!(session_of(&coordinator), session);
}
