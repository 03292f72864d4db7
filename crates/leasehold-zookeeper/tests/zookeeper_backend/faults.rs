//! Lost replies, late requests, and many waiters.

use std::assert_matches;
use std::time::Duration;

use futures::future::try_join_all;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueOutcome, EnqueueStatus, HeldEntry, HoldCondition, LockBackend, Mode,
    QueueScope, SessionOptions, UpdateEntry, WatchTarget, WithdrawOutcome,
};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::polls::{poll_counts, poll_times};
use leasehold_testkit::proxy::Proxy;
use tokio::time::{sleep, timeout};

use crate::fixture::*;

/// Waits until a write's reply is dropped. It contains a stat, so it is far longer than a renewal's
/// reply.
async fn wait_for_lost_reply(proxy: &Proxy) {
    soon(proxy.wait_until(|counts| counts.swallowed_bytes > 80)).await;
}

/// The retry finds the existing node and creates no duplicate.
#[tokio::test]
async fn a_retry_adopts_the_existing_node_after_a_lost_create_reply() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let b = open(&server.endpoint(), &ns).await;

    for path in lock_in_each_layout(&ns, "a") {
        let proxy = Proxy::start(&server.endpoint()).await;
        let a = open(&proxy.endpoint(), &ns).await;
        let qa = a.queue(&path);
        let qb = b.queue(&path);
        create_directory(&*qa, &ids).await;

        let x = ids.next();
        // After a listing, the enqueue is a single request in every layout.
        read_queue(&*qa).await;
        proxy.drop_replies();
        let (outcome, ()) = futures::join!(qa.enqueue(entry(x)), async {
            wait_for_lost_reply(&proxy).await;
            proxy.heal();
        });
        assert_eq!(kind(outcome), BackendErrorKind::Indeterminate);

        let y = ids.next();
        let behind = enqueue_exclusive(&*qb, y).await;
        let order = enqueue_exclusive(&*qa, x).await;
        assert!(order < behind, "the entry keeps its position");
        assert_eq!(attempts(&*qb).await, [x, y]);
        assert_eq!(qb.entries().await.unwrap()[0].order, order);

        assert_eq!(withdraw(&*qa, x).await, WithdrawOutcome::Removed);
        withdraw(&*qb, y).await;
    }
}

/// The node would vanish with the other session, while this one still held the lock.
#[tokio::test]
async fn a_retry_does_not_adopt_a_node_that_another_session_owns() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let path = lock(&ns, "a");
    let own = open(&endpoint, &ns).await;
    let other = open(&endpoint, &ns).await;
    let operator = open(&endpoint, &ns).await;
    let queue = own.queue(&path);
    let attempt = enqueue(&*queue, &AttemptIds::new().unwrap()).await;
    withdraw(&*operator.queue(&path), attempt).await;
    enqueue_exclusive(&*other.queue(&path), attempt).await;

    enqueue_exclusive(&*queue, attempt).await;
    other.close().await;

    assert_eq!(attempts(&*queue).await, [attempt]);
}

/// A creation still in flight when its attempt is withdrawn must not leave a node.
#[tokio::test]
async fn a_delayed_create_request_leaves_no_node_after_withdrawal() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let proxy = Proxy::start(&server.endpoint()).await;
    let a = open(&proxy.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));
    create_directory(&*qa, &ids).await;

    for give_up in [false, true] {
        let x = ids.next();
        proxy.hold_requests();
        let mut enqueue = Box::pin(qa.enqueue(entry(x)));
        assert!(stays_pending(&mut enqueue).await);
        proxy.wait_until(|counts| counts.held_bytes > 0).await;

        if give_up {
            drop(enqueue);
        } else {
            // Close only the client's side. The server may receive the creation after the client
            // reconnects.
            proxy.close_clients();
            assert_eq!(kind(soon(enqueue).await), BackendErrorKind::Indeterminate);
        }

        let withdrawal = qa.withdraw(x, EnqueueStatus::Unknown);
        let late = async {
            if give_up {
                proxy.release();
            }
        };
        let (withdrawn, ()) = futures::join!(soon(withdrawal), late);
        let expected = if give_up { WithdrawOutcome::Removed } else { WithdrawOutcome::NotFound };
        assert_eq!(withdrawn.unwrap(), expected);

        proxy.release();
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(attempts(&*qb).await, []);
        assert_eq!(kind(qa.enqueue(entry(x)).await), BackendErrorKind::Withdrawn);
        proxy.heal();
    }
}

/// While disconnected, no request reaches the client library, so a failed request was not applied.
#[tokio::test]
async fn writes_while_disconnected_return_unavailable_and_have_no_effect() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let proxy = Proxy::start(&server.endpoint()).await;
    let options = SessionOptions { request_timeout: Duration::from_secs(2), ..options(&ns) };
    let a = backend(&proxy.endpoint()).open_session(options).await.unwrap();
    let queue = a.queue(&lock(&ns, "a"));
    let warm = enqueue(&*queue, &ids).await;
    proxy.cut();
    until_suspect(&*a).await;
    let x = ids.next();
    assert_eq!(kind(soon(queue.enqueue(entry(x))).await), BackendErrorKind::Unavailable);
    assert_eq!(kind(a.write(&lock(&ns, "r"), write("x")).await), BackendErrorKind::Unavailable);
    proxy.heal();
    until_live(&*a).await;
    assert_eq!(attempts(&*queue).await, [warm]);
    assert_eq!(a.read(&lock(&ns, "r")).await.unwrap(), None);
}

/// A withdrawal cleans up after an enqueue that was dropped at any point.
#[tokio::test]
async fn withdraw_cleans_up_an_enqueue_cancelled_at_any_point() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;

    for (only_if_free, layout) in [false, true].into_iter().flat_map(|free| [(free, 0), (free, 1), (free, 2)])
    {
        for polls in poll_counts() {
            let path = &lock_in_each_layout(&ns, &format!("{only_if_free} {polls}"))[layout];
            let queue = session.queue(path);
            let x = ids.next();
            let new = leasehold_core::backend::NewEntry { only_if_free, ..entry(x) };
            let outcome = poll_times(queue.enqueue(new), polls, Duration::from_millis(20)).await;

            queue.withdraw(x, EnqueueStatus::Unknown).await.unwrap();
            assert_eq!(attempts(&*queue).await, []);
            if outcome.is_some() {
                break;
            }
        }
    }
}

/// A thousand waiters on one connection are handed the lock in turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "too slow for the regular CI checks"]
async fn a_thousand_waiters_acquire_in_order_over_one_connection() {
    let _cited = record_behaviours("zookeeper", &[71]);
    const WAITERS: usize = 1_000;
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();

    // All waiters enqueue at once, so each request's timeout includes the backlog.
    let max_wait = Duration::from_secs(300);
    let options = SessionOptions { request_timeout: max_wait, ..options(&ns) };
    let session = backend(&server.endpoint()).open_session(options).await.unwrap();
    let path = lock(&ns, "a");

    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    let contenders = (0..WAITERS).map(|_| {
        let queue = session.queue(&path);
        let x = ids.next();
        let granted = granted.clone();
        tokio::spawn(async move {
            let order = enqueue_exclusive(&*queue, x).await;
            loop {
                let mut ahead = None;
                queue.view(QueueScope::Whole, &mut |all| ahead = all.ahead_of(x).next()).await.unwrap();
                let Some(ahead) = ahead else { break };
                let gone = WatchTarget::Entry { attempt: ahead.attempt, mode: ahead.mode, version: None };
                queue.wait(QueueScope::Whole, gone).await.unwrap();
            }
            granted.send(order).unwrap();
            withdraw(&*queue, x).await;
        })
    });
    let contenders: Vec<_> = contenders.collect();
    drop(granted);

    // Stop at the first failure, since later waiters would hang.
    timeout(max_wait, try_join_all(contenders)).await.expect("no waiter hangs").unwrap();
    let mut orders = Vec::new();
    while let Some(order) = grants.recv().await {
        orders.push(order);
    }
    assert!(orders.is_sorted() && orders.len() == WAITERS);

    assert!(session.liveness().is_alive());
    assert_eq!(watches(&server).await, 0);
    let connections =
        server.four_letter("cons").await.lines().filter(|line| line.contains("sid=0x1")).count();
    assert_eq!(connections, 1);
}

/// A non-blocking attempt on a held lock returns `Busy` and leaves no entry, even after a lost
/// reply.
#[tokio::test]
async fn try_lock_retried_after_a_lost_reply_leaves_no_entry_if_busy() {
    let server = server().await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let proxy = Proxy::start(&server.endpoint()).await;
    let a = open(&proxy.endpoint(), &ns).await;
    let b = open(&server.endpoint(), &ns).await;
    let qa = a.queue(&lock(&ns, "a"));
    let qb = b.queue(&lock(&ns, "a"));
    create_directory(&*qa, &ids).await;

    let x = ids.next();
    // Lose the reply to an ordinary enqueue request, so that the non-blocking attempt finds its
    // node behind a holder.
    enqueue_exclusive(&*qb, ids.next()).await;
    let revision = read_queue(&*qb).await.1;

    proxy.drop_replies();
    let (outcome, _) = futures::join!(qa.enqueue(entry(x)), async {
        soon(qb.wait(QueueScope::Whole, WatchTarget::Queue { revision })).await.unwrap();
        wait_for_lost_reply(&proxy).await;
        proxy.heal();
    });
    assert_eq!(kind(outcome), BackendErrorKind::Indeterminate);

    assert_matches!(qa.enqueue(try_entry(x, Mode::Exclusive)).await.unwrap(), EnqueueOutcome::Busy);
    assert_eq!(attempts(&*qb).await.len(), 1);
}

#[tokio::test]
async fn a_retry_does_not_adopt_a_node_that_is_deleted_after_the_listing() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let path = lock(&ns, "a");
    let session = open(&endpoint, &ns).await;
    let admin = open(&endpoint, &ns).await;
    let queue = session.queue(&path);
    let attempt = AttemptIds::new().unwrap().next();
    let first_order = enqueue_exclusive(&*queue, attempt).await;

    // A single poll only sends the listing.
    let mut retry = queue.enqueue(entry(attempt));
    assert!(futures::poll!(&mut retry).is_pending());
    sleep(Duration::from_millis(100)).await;
    withdraw(&*admin.queue(&path), attempt).await;

    assert!(placed(retry.await.unwrap()) > first_order);
    assert_eq!(attempts(&*queue).await, [attempt]);
}

#[tokio::test]
async fn a_wait_survives_a_disconnection_while_it_looks_up_the_entry() {
    let endpoint = server().await.endpoint();
    let proxy = Proxy::start(&endpoint).await;
    let ns = namespace();
    let path = lock(&ns, "a");
    let holder = open(&endpoint, &ns).await;
    let waiter = open(&proxy.endpoint(), &ns).await;
    let attempt = enqueue(&*holder.queue(&path), &AttemptIds::new().unwrap()).await;
    let queue = waiter.queue(&path);

    proxy.hold_requests();
    let mut waiting = queue.wait(QueueScope::Whole, entry_target(attempt));
    assert!(stays_pending(&mut waiting).await);
    proxy.reset();
    proxy.heal();
    assert!(stays_pending(&mut waiting).await);

    withdraw(&*holder.queue(&path), attempt).await;
    soon(waiting).await.unwrap();
}

#[tokio::test]
async fn the_hold_condition_reflects_a_downgrade_even_if_the_reply_is_lost() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let path = lock(&ns, "a");
    let session = open(&endpoint, &ns).await;
    let outside = raw_client(&endpoint).await;
    let queue = session.queue(&path);
    let attempt = AttemptIds::new().unwrap().next();
    let order = enqueue_exclusive(&*queue, attempt).await;
    let condition_holds = async |mode| {
        let condition = session.hold_condition(&HeldEntry { queue: path.clone(), attempt, order, mode });
        let Some(HoldCondition::ZooKeeper(condition)) = condition else { panic!("{condition:?}") };
        outside.check_stat(&condition.full_path()).await.unwrap().is_some()
    };
    assert!(condition_holds(Mode::Exclusive).await);
    assert!(!condition_holds(Mode::Shared).await);

    // Drop the call as soon as the node has been replaced, so that it never sees the reply.
    let change = UpdateEntry { attempt, mode: Mode::Shared, value: "".into(), if_version: None };
    let mut downgrade = futures::future::maybe_done(queue.update_entry(change));
    until(async || {
        let _ = futures::poll!(&mut downgrade);
        sleep(Duration::from_millis(100)).await;
        !condition_holds(Mode::Exclusive).await
    })
    .await;
    drop(downgrade);

    assert!(condition_holds(Mode::Shared).await);
}
