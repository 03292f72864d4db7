//! Cases for cancellation and timeouts.

use std::time::{Duration, Instant};

use super::fixture::{MutexFixture, MutexTestService};
use crate::fixture::{SHORT_TIMEOUT, assert_timed_out, soon, spawn};
use crate::polls::{poll_counts, poll_times};

pub(super) async fn cancelled_while_waiting(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let (node, observer) = (fixture.node().await, fixture.observer().await);
    let mutex = node.mutex("one");
    let held = mutex.lock().await.expect("locked");
    for _ in 0..5 {
        let waiting = spawn({
            let mutex = mutex.clone();
            async move { mutex.lock().await }
        });
        observer.wait_for_len("one", 2).await;
        waiting.abort();
        observer.wait_for_len("one", 1).await;
    }
    assert!(held.is_held());
    held.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn timeout_while_waiting(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    let held = node.mutex("one").lock().await.expect("locked");
    let ahead = spawn({
        let mutex = node.mutex("one");
        async move { mutex.lock().await }
    });
    observer.wait_for_len("one", 2).await;
    let start = Instant::now();
    let mutex = other.mutex("one");
    let waiting = spawn(async move { mutex.try_lock_for(SHORT_TIMEOUT).await });
    observer.wait_for_len("one", 3).await;
    ahead.abort();
    assert_timed_out(soon("the time runs out", waiting).await.expect("no panic"));
    assert!(start.elapsed() >= SHORT_TIMEOUT, "{:?}", start.elapsed());
    observer.wait_for_len("one", 1).await;
    assert!(other.mutex("one").try_lock_for(Duration::ZERO).await.expect("answered").is_none());
    held.release().await.expect("released");
    fixture.wait_until_empty().await;
    let free = other.mutex("one").try_lock_for(Duration::ZERO).await.expect("answered").expect("free");
    free.release().await.expect("released");
}

pub(super) async fn timeout_racing_the_grant(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.node().await);
    for round in 0..40_u64 {
        let held = node.mutex("one").lock().await.expect("locked");
        let acquire_timeout = Duration::from_millis(8) + Duration::from_micros(137 * round);
        let mutex = other.mutex("one");
        let racing = spawn(async move { mutex.try_lock_for(acquire_timeout).await });
        tokio::time::sleep(Duration::from_millis(8)).await;
        held.release().await.expect("released");
        match soon("an answer", racing).await.expect("no panic") {
            Ok(Some(guard)) => guard.release().await.expect("a grant that wins the race is valid"),
            Ok(None) => {}
            Err(error) => assert!(error.is_retryable(), "a slow service causes a retryable error: {error}"),
        }
    }
    let next = soon("the lock is available", node.mutex("one").lock()).await.expect("locked");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn cancelled_before_it_began(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let node = fixture.node().await;
    let mutex = node.mutex("one");
    drop(mutex.lock());
    assert!(fixture.list_keys().await.is_empty(), "a future that is not polled does nothing");
    for _ in 0..20 {
        // On a busy machine, the memory service may reply within the single poll. The guard is then
        // dropped.
        drop(poll_times(mutex.lock(), 1, Duration::ZERO).await);
        drop(poll_times(mutex.try_lock(), 1, Duration::ZERO).await);
        drop(poll_times(mutex.try_lock_for(Duration::from_secs(9)), 1, Duration::ZERO).await);
    }
    fixture.wait_until_empty().await;
    let other = fixture.node().await;
    let free = soon("free", other.mutex("one").lock()).await.expect("locked");
    free.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Drops the future after each of the [`poll_counts`]. The short poll interval reaches every stage.
pub(super) async fn dropped_at_every_poll(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.node().await);
    let mutex = node.mutex("one");
    let pace = Duration::from_micros(150);
    // The lock is free: raise the count until the future completes.
    for polls in poll_counts() {
        let granted = poll_times(mutex.lock(), polls, pace).await;
        let finished = granted.is_some();
        drop(granted.map(|guard| guard.expect("locked")));
        let next = soon("the next waiter is granted", other.mutex("one").lock()).await.expect("locked");
        next.release().await.expect("released");
        if finished {
            break;
        }
        if polls % 16 == 1 {
            fixture.wait_until_empty().await;
        }
    }
    fixture.wait_until_empty().await;
    // The lock is held: raise the count until all watches are set up.
    for polls in (1..40).chain([80, 160, 320, 640]) {
        let held = other.mutex("one").lock().await.expect("locked");
        assert!(poll_times(mutex.lock(), polls, pace).await.is_none(), "granted while another holds");
        let next = spawn({
            let mutex = node.mutex("one");
            async move { mutex.lock().await }
        });
        held.release().await.expect("released");
        let next = soon("the next waiter is granted", next).await.expect("no panic").expect("locked");
        next.release().await.expect("released");
    }
    fixture.wait_until_empty().await;
    // A release continues after its future is dropped.
    for polls in 1..20 {
        let guard = mutex.lock().await.expect("locked");
        if let Some(released) = poll_times(guard.release(), polls, pace).await {
            released.expect("released");
        }
        let next = soon("the next waiter is granted", other.mutex("one").lock()).await.expect("locked");
        next.release().await.expect("released");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn work_is_dropped_with_its_caller(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let node = fixture.node().await;
    let (begun, beginning) = tokio::sync::oneshot::channel();
    let mutex = node.mutex("one");
    let working = spawn(async move {
        mutex
            .with(|held| async move {
                begun.send(held).expect("the case listens");
                std::future::pending::<()>().await
            })
            .await
    });
    let held = soon("the work begins", beginning).await.expect("begun");
    assert!(held.is_held());
    working.abort();
    fixture.wait_until_empty().await;
    assert!(!held.is_held());
    let sum = node.mutex("one").with(|_held| async { 1 + 1 }).await.expect("done under the lock");
    assert_eq!(sum, 2);
    fixture.wait_until_empty().await;
}
