//! Lost replies, cancellations and silent servers. No key may leak, and no hold may outlive its
//! key's TTL.

use std::time::Duration;

use leasehold::{ErrorKind, Lock, LossReason};
use leasehold_fixtures::servers::RedisServer;
use leasehold_redis::SingleKeyLock;
use leasehold_testkit::is_busy;
use leasehold_testkit::polls::drop_at_every_poll;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::recipes::guards::{GuardFault, GuardHarness, assert_free_after_each_drop};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::fixture::*;

/// A TTL long enough that no key expires during a test.
const LONG_TTL: Duration = Duration::from_secs(60);

/// Returns a proxy for the server, and a lock with `LONG_TTL` that connects through the proxy.
async fn lock_behind_proxy(server: &RedisServer) -> (Proxy, SingleKeyLock) {
    let proxy = Proxy::start(&server.endpoint()).await;
    let lock = lock(&proxy.endpoint()).await.ttl(LONG_TTL);
    // Load the scripts into the server's cache.
    lock.lock().await.unwrap().release().await.unwrap();
    (proxy, lock)
}

#[tokio::test]
async fn acquire_with_lost_reply_succeeds_on_retry() {
    let server = server().await;
    let (proxy, lock) = lock_behind_proxy(&server).await;
    proxy.drop_replies();
    let claims = server.command_calls("set").await;
    let claiming = tokio::spawn({
        let lock = lock.clone();
        async move { lock.try_lock().await }
    });
    until(async || server.command_calls("set").await != claims).await;
    assert_ne!(token(&server).await, "", "the claim has arrived");
    proxy.heal();
    let guard = soon(claiming).await.unwrap().expect("the key has no other holder");
    guard.release().await.unwrap();
    until_free(&server).await;
    lock.try_lock().await.expect("the key is free").release().await.unwrap();
}

#[tokio::test]
async fn a_cancelled_acquisition_does_not_make_the_next_try_lock_busy() {
    let server = server().await;
    let (proxy, lock) = lock_behind_proxy(&server).await;
    proxy.delay(Duration::from_millis(100));

    // After the first round, the cancelled call is still waiting for the previous release.
    for millis in [20, 20, 0, 300] {
        drop(timeout(Duration::from_millis(millis), lock.try_lock()).await);

        assert!(!is_busy(lock.try_lock().await));
    }
}

/// The last attempt may be in flight when the timeout expires.
#[tokio::test]
async fn try_lock_for_reports_busy_even_if_its_last_poll_is_unanswered() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let holder = lock(&server.endpoint()).await;
    let waiter = lock(&proxy.endpoint()).await;
    let held = holder.lock().await.unwrap();
    let asked = server.command_calls("evalsha").await;
    let waiting = tokio::spawn(async move { waiter.try_lock_for(Duration::from_secs(1)).await });
    // A second attempt proves that the first got a reply.
    until(async || server.command_calls("evalsha").await >= asked + 2).await;
    proxy.hold_requests();
    assert!(is_busy(soon(waiting).await.unwrap()));
    held.release().await.unwrap();
}

#[tokio::test]
async fn a_key_set_late_by_a_timed_out_acquisition_is_still_removed() {
    let server = server().await;
    let (proxy, lock) = lock_behind_proxy(&server).await;
    proxy.hold_requests();
    let error = lock.try_lock_for(Duration::from_millis(200)).await.map(drop).unwrap_err();
    assert_eq!((error.kind(), error.name()), (ErrorKind::Indeterminate, Some(KEY)), "{error}");
    // The cleanup uses a new, undelayed connection, and repeatedly finds no key.
    let removals = server.command_calls("evalsha").await;
    until(async || server.command_calls("evalsha").await >= removals + 2).await;
    assert_eq!(token(&server).await, "");
    let claims = server.command_calls("set").await;
    proxy.close_clients();
    proxy.release();
    until(async || server.command_calls("set").await != claims).await;
    until_free(&server).await;
}

#[tokio::test]
async fn a_dropped_acquisition_leaves_no_key() {
    let server = server().await;
    let lock = lock(&server.endpoint()).await.ttl(LONG_TTL);
    let guard =
        drop_at_every_poll(Duration::from_millis(2), || lock.lock(), async |_| until_free(&server).await)
            .await
            .unwrap();
    assert!(guard.is_held());
    // A cancelled waiter neither deletes the holder's key nor sets the key later.
    for _ in 0..5 {
        assert!(timeout(Duration::from_millis(30), lock.lock()).await.is_err());
    }
    drop(guard);
    until_free(&server).await;
    sleep(Duration::from_millis(300)).await;
    assert_eq!(token(&server).await, "");
}

#[tokio::test]
#[ignore = "needs redis-py"]
async fn a_partitioned_holder_is_notified_before_the_key_expires() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let lock = lock(&proxy.endpoint()).await;
    let mut python = python(&server, 0).await;
    let guard = lock.lock().await.unwrap();

    proxy.black_hole();
    python.send(&format!("acquire {KEY} 10 10")).await;
    assert_eq!(soon(guard.lost()).await, LossReason::DeadlinePassed);

    // All queries from here on happen after the loss.
    assert!(remaining_ms(&server).await > 0, "the loss is reported before the key expires");
    assert!(!guard.is_held());
    assert_eq!(python.line().await.as_deref(), Some("got"));

    // The delayed renewals and the release must not affect Python's key.
    proxy.heal();
    assert!(guard.release().await.unwrap_err().loss_reason().is_some());
    sleep(Duration::from_millis(700)).await;
    assert_eq!(request(&mut python, "owned").await, "True");
    assert!(remaining_ms(&server).await > 5_000);
}

#[tokio::test]
async fn release_with_lost_reply_is_confirmed_by_retry() {
    let server = server().await;
    let (proxy, lock) = lock_behind_proxy(&server).await;
    let guard = lock.lock().await.unwrap();
    proxy.drop_replies();
    let release = tokio::spawn(guard.release());
    until_free(&server).await;
    proxy.cut();
    proxy.heal();
    soon(release).await.unwrap().unwrap();
}

#[tokio::test]
async fn unconfirmed_release_is_reported() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let guard = lock(&proxy.endpoint()).await.ttl(LONG_TTL).lock().await.unwrap();
    proxy.black_hole();
    let error = soon(guard.release()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error:?}");
    // The release continues in the background.
    proxy.heal();
    until_free(&server).await;
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn waiters_in_one_process_share_a_single_poller() {
    const WAITERS: u64 = 100;
    let server = server().await;
    let holder = lock(&server.endpoint()).await.ttl(LONG_TTL).lock().await.unwrap();
    let lock = lock(&server.endpoint()).await.ttl(LONG_TTL);

    let mut waiters = JoinSet::new();
    for _ in 0..WAITERS {
        let lock = lock.clone();
        waiters.spawn(async move { lock.lock().await.unwrap().release().await.unwrap() });
    }
    sleep(Duration::from_millis(500)).await;

    let before = server.command_calls("evalsha").await;
    sleep(Duration::from_secs(1)).await;
    let polls = server.command_calls("evalsha").await - before;
    // A single waiter polls, every 50 to 100 ms.
    assert!((3..=25).contains(&polls), "{polls}");

    holder.release().await.unwrap();
    // Each release notifies the next waiter. Polling would take at least 5 s.
    timeout(Duration::from_secs(4), waiters.join_all()).await.expect("local waiters are notified");
}

#[tokio::test]
async fn the_single_key_guard_meets_the_guard_contract() {
    let server = server().await;
    for fault in [GuardFault::None, GuardFault::Loss, GuardFault::Outage] {
        let proxy = Proxy::start(&server.endpoint()).await;
        let client = single_key_client(&proxy.endpoint()).await;
        // Only a renewal notices the deletion during the work.
        let ttl = if fault == GuardFault::Loss { TTL * 3 } else { LONG_TTL };
        let mut harness = GuardHarness::new(fault);
        harness.add(async |name| Lock::lock(&client.lock(name).ttl(ttl)).await).await;

        match fault {
            GuardFault::None => {
                assert_free_after_each_drop(async || client.lock("tried").try_lock().await).await
            }
            GuardFault::Loss => drop(server.command(&["FLUSHALL"]).await),
            GuardFault::Outage => proxy.black_hole(),
        }

        for reason in harness.finish().await {
            assert_eq!(reason, LossReason::EntryRemoved);
        }
    }
}

#[tokio::test]
async fn a_mutex_and_a_single_key_lock_with_the_same_name_are_independent() {
    let server = server().await;
    let coordinator = leasehold::connect(&format!("redis://{}", server.endpoint())).await.unwrap();
    let _mutex = coordinator.mutex(KEY).lock().await.unwrap();
    assert!(!is_busy(lock(&server.endpoint()).await.try_lock().await));
}

#[tokio::test]
async fn losing_the_lock_cancels_the_work() {
    let server = server().await;
    let guard = lock(&server.endpoint()).await.lock().await.unwrap();
    assert!(guard.check_stop().is_ok());

    server.command(&["DEL", KEY]).await;
    let error = soon(guard.unless_stopped(std::future::pending::<()>())).await.unwrap_err();
    assert_eq!((error.kind(), error.loss_reason()), (ErrorKind::Stopped, Some(LossReason::EntryRemoved)));
}
