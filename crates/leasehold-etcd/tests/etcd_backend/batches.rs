//! Concurrent locks of a coordinator. Their transactions share requests but stay independent.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::backend::{AttemptIds, BackendErrorKind, EnqueueOutcome, LockBackend, NewEntry};
use leasehold_core::config::Namespace;
use leasehold_fixtures::batches::{self, Batches};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_testkit::polls::poll_times;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use crate::fixture::*;

const TIMEOUT: Duration = Duration::from_secs(240);

async fn open_batches(endpoint: &str) -> Batches {
    Batches::new(open_with_long_timeouts(backend(endpoint)).await, Namespace::default()).await
}

/// Delivers the requests that a proxy has held back when dropped.
struct HeldRequests<'a>(&'a Proxy);

impl Drop for HeldRequests<'_> {
    fn drop(&mut self) {
        self.0.release();
    }
}

/// Holds back requests, and waits until a batch is among them. It is far longer than anything else
/// that the session sends.
async fn hold_batch(proxy: &Proxy) -> HeldRequests<'_> {
    let before = proxy.counts().held_bytes;
    proxy.hold_requests();
    proxy.wait_until(|counts| counts.held_bytes > before + 150 * batches::LOCKS).await;
    HeldRequests(proxy)
}

#[tokio::test]
async fn transactions_for_concurrent_locks_are_batched() {
    const LOCKS: u64 = 1_000;
    let (server, proxy) = server_behind_proxy().await;
    let coordinator = coordinator(&proxy.endpoint()).await;
    // Batches form only if requests arrive faster than the service replies.
    proxy.delay(Duration::from_millis(50));
    let before = handled_requests(&server, "Txn").await;
    let tasks: JoinSet<_> = (0..LOCKS)
        .map(|name| {
            let mutex = coordinator.mutex(format!("{name}"));
            async move { mutex.lock().await.unwrap().release().await.unwrap() }
        })
        .collect();
    timeout(TIMEOUT, tasks.join_all()).await.expect("no waiter hangs");
    let requests = handled_requests(&server, "Txn").await - before;
    assert!(requests < LOCKS, "{requests} requests for {} transactions", LOCKS * 2);
}

/// Tasks of two coordinators contend for many locks at once.
#[tokio::test]
async fn batching_preserves_exclusion_and_token_order() {
    const NAMES: usize = 24;
    const TASKS: usize = 8;
    const ROUNDS: usize = 6;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let coordinators = [coordinator(&server.endpoint()).await, coordinator(&server.endpoint()).await];
    let inside: Arc<Vec<_>> =
        Arc::new((0..NAMES).map(|_| (AtomicBool::new(false), AtomicU64::new(0))).collect());

    let mut tasks = JoinSet::new();
    for task in 0..NAMES * TASKS {
        let name = task / TASKS;
        let inside = inside.clone();
        let mutex = coordinators[task % 2].mutex(format!("{name}"));
        tasks.spawn(async move {
            for _ in 0..ROUNDS {
                let guard = mutex.lock().await.unwrap();
                let (taken, last) = &inside[name];
                assert!(!taken.swap(true, Ordering::SeqCst), "two holders at once");
                let token = guard.held().fencing_token().order();
                let before = last.swap(token, Ordering::SeqCst);
                assert!(token > before, "{token} after {before}");

                yield_now().await;
                taken.store(false, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        });
    }

    timeout(TIMEOUT, tasks.join_all()).await.expect("no waiter hangs");
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn rejected_batch_is_retried_one_by_one() {
    const QUEUES: usize = 64;
    let server = EtcdServer::start(ServerOptions::default()).await;
    let session = open(&server.endpoint(), TTL).await;
    let ids = AttemptIds::new().unwrap();
    let enqueues = (0..QUEUES).map(|name| {
        let queue = session.queue(&lock(&format!("{name}")));
        // Together, the values exceed etcd's request size limit.
        let entry = NewEntry { value: vec![b'x'; 100_000].into(), ..entry(ids.next()) };
        async move { queue.enqueue(entry).await }
    });
    for placed in join_all(enqueues).await {
        assert_matches!(placed.unwrap(), EnqueueOutcome::Placed { .. });
    }
    // The extra key belongs to the session.
    assert_eq!(keys(&server).await, QUEUES as i64 + 1);
}

#[tokio::test]
async fn cancellation_at_any_point_leaves_the_lock_available() {
    const LOCKS: usize = 400;
    let server = EtcdServer::start(ServerOptions::default()).await;
    // A long TTL, so that session expiry cannot hide a leaked entry.
    let cancelling =
        long_timeout_builder(backend(&server.endpoint())).ttl(TIMEOUT * 3).connect().await.unwrap();
    let other = coordinator(&server.endpoint()).await;
    let name = |lock: usize| format!("{lock}");

    let cancelled = (0..LOCKS).map(|lock| {
        let mutex = cancelling.mutex(name(lock));
        async move {
            if let Some(guard) = poll_times(mutex.lock(), 1 + lock % 20, Duration::from_millis(1)).await {
                guard.unwrap().release().await.unwrap();
            }
        }
    });
    join_all(cancelled).await;

    let next = (0..LOCKS).map(|lock| {
        let mutex = other.mutex(name(lock));
        async move { mutex.lock().await.unwrap().release().await.unwrap() }
    });
    timeout(TIMEOUT, join_all(next)).await.expect("cancelled calls leave their locks available");
}

#[tokio::test]
async fn an_enqueue_that_times_out_in_a_batch_is_indeterminate() {
    const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
    let (server, proxy) = server_behind_proxy().await;
    let observer = open_with_long_timeouts(backend(&server.endpoint())).await;
    let backend = backend(&proxy.endpoint());
    let session =
        soon(retry_transient(|| backend.open_session(session_options(LONG_TTL, REQUEST_TIMEOUT)))).await;
    let ids = AttemptIds::new().unwrap();
    let paths: Vec<_> = (0..20).map(|number| lock(&number.to_string())).collect();

    // The batch is sent when the first replies arrive, and there is no time for a second round
    // trip.
    proxy.delay(REQUEST_TIMEOUT / 3);
    let replies =
        join_all(paths.iter().map(async |path| try_enqueue(&*session.queue(path), ids.next()).await)).await;
    sleep(REQUEST_TIMEOUT).await;

    for (path, reply) in paths.iter().zip(replies) {
        let entries = observer.queue(path).entries().await.unwrap();
        let may_exist = reply.is_ok() || kind(reply) == BackendErrorKind::Indeterminate;
        assert!(may_exist || entries.is_empty(), "a failed enqueue created an entry in {path}");
    }
}

#[tokio::test]
async fn later_calls_do_not_overtake_one_that_waits_for_a_batch() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let batches = open_batches(&server.endpoint()).await;
    let other = open_with_long_timeouts(backend(&server.endpoint())).await;

    batches.assert_later_calls_stay_behind(&*other).await;
    batches.assert_try_lock_stays_behind_a_release().await;
}

#[tokio::test]
async fn a_missing_entry_fails_no_other_withdrawal() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let batches = open_batches(&server.endpoint()).await;
    let other = open_with_long_timeouts(backend(&server.endpoint())).await;

    batches.assert_withdrawals_are_independent(&*other).await;
}

#[tokio::test]
async fn enqueues_can_be_cancelled_before_and_during_their_batch() {
    let (_server, proxy) = server_behind_proxy().await;
    let batches = open_batches(&proxy.endpoint()).await;

    batches.assert_waiting_enqueues_can_be_cancelled().await;
    batches.assert_sent_enqueues_can_be_cancelled(hold_batch(&proxy)).await;
}

#[tokio::test]
async fn closing_the_session_fails_the_enqueues_that_wait_for_a_batch() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let batches = open_batches(&server.endpoint()).await;
    let other = open_with_long_timeouts(backend(&server.endpoint())).await;

    batches.assert_closing_fails_waiting_enqueues(&*other).await;
}

#[tokio::test]
async fn a_batch_whose_reply_is_lost_is_applied_once() {
    let (server, proxy) = server_behind_proxy().await;
    let batches = open_batches(&proxy.endpoint()).await;
    let other = open_with_long_timeouts(backend(&server.endpoint())).await;
    let locks = batches.new_locks();
    let stored = async || other.queue(&locks[0].path).entries().await.unwrap();
    let lose_reply = async || {
        let held = hold_batch(&proxy).await;
        let before = stored().await;
        proxy.hold_replies();
        drop(held);

        until(async || stored().await != before).await;
        proxy.cut();
        proxy.heal();
    };

    let failures = batches.assert_enqueues_survive(&locks, lose_reply()).await;
    assert_eq!(failures, batches::LOCKS);

    let failures = batches.assert_withdrawals_survive(&locks, lose_reply()).await;
    assert_eq!(failures, batches::LOCKS);
}

#[tokio::test]
async fn a_batch_is_applied_once_despite_a_failover() {
    let cluster = EtcdCluster::start(ServerOptions::default()).await;
    let follower = (cluster.leader().await + 1) % 3;
    let proxy = Proxy::start(&cluster.node(follower).endpoint()).await;
    let batches = open_batches(&proxy.endpoint()).await;
    let fail_over = async || {
        let held = hold_batch(&proxy).await;
        let leader = cluster.node(cluster.leader().await);
        leader.pause();
        drop(held);

        proxy.wait_until(|counts| counts.held_bytes == 0).await;
        leader.kill().await;
        leader.restart().await;
        cluster.ready().await;
    };

    let locks = batches.new_locks();
    batches.assert_enqueues_survive(&locks, fail_over()).await;
    batches.assert_withdrawals_survive(&locks, fail_over()).await;
}
