//! Cases for cancellation and timeouts.

use std::time::{Duration, Instant};

use leasehold_core::ErrorKind;

use super::adapters::MutexFixture;
use crate::fixture::{
    SHORT_TIMEOUT, acquire_and_release, assert_timed_out, joined, release_when_granted, soon, spawn,
};
use crate::is_busy;
use crate::polls::poll_times;

pub(super) async fn a_cancelled_waiter_leaves_the_queue(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let mutex = coordinator.mutex("one");
    let held = mutex.lock().await.expect("locked");
    for _ in 0..5 {
        let waiting = spawn(mutex.lock());
        observer.wait_for_len("one", 2).await;
        waiting.abort();
        observer.wait_for_len("one", 1).await;
    }
    assert!(held.is_held());
    held.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_timed_out_waiter_leaves_the_queue(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let held = coordinator.mutex("one").lock().await.expect("locked");
    let ahead = spawn(coordinator.mutex("one").lock());
    observer.wait_for_len("one", 2).await;

    let start = Instant::now();
    let waiting = spawn(other.mutex("one").try_lock_for(SHORT_TIMEOUT));
    observer.wait_for_len("one", 3).await;
    ahead.abort();
    assert_timed_out(joined("the call times out", waiting).await);
    assert!(start.elapsed() >= SHORT_TIMEOUT, "{:?}", start.elapsed());

    observer.wait_for_len("one", 1).await;
    assert!(is_busy(other.mutex("one").try_lock_for(Duration::ZERO).await));

    held.release().await.expect("released");
    fixture.wait_until_empty().await;
    let free = other.mutex("one").try_lock_for(Duration::ZERO).await.expect("free");
    free.release().await.expect("released");
}

pub(super) async fn a_timeout_racing_with_the_grant_does_not_leak_the_lock(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    for round in 0..40_u64 {
        let held = coordinator.mutex("one").lock().await.expect("locked");
        let acquire_timeout = Duration::from_millis(8) + Duration::from_micros(137 * round);
        let racing = spawn(other.mutex("one").try_lock_for(acquire_timeout));
        tokio::time::sleep(Duration::from_millis(8)).await;
        held.release().await.expect("released");
        match joined("an answer", racing).await {
            Ok(guard) => guard.release().await.expect("a grant that wins the race is valid"),
            Err(error) if error.kind() == ErrorKind::Busy => {}
            Err(error) => assert!(error.is_retryable(), "a slow service causes a retryable error: {error}"),
        }
    }
    acquire_and_release("the lock is available", coordinator.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn cancelling_immediately_leaves_no_entry(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one");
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
    let other = fixture.coordinator().await;
    acquire_and_release("free", other.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_cancelled_call_does_not_make_the_next_try_lock_busy(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one");
    let poll_interval = Duration::from_micros(150);

    for polls in 1..=8 {
        drop(poll_times(mutex.try_lock(), polls, poll_interval).await);
        match mutex.try_lock().await {
            Ok(guard) => guard.release().await.expect("released"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "after {polls} polls: {error}"),
        }
        fixture.wait_until_empty().await;
    }
}

/// Drops the future after a growing number of polls. The short poll interval reaches every stage.
pub(super) async fn lock_and_release_can_be_dropped_at_every_poll(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mutex = coordinator.mutex("one");
    let poll_interval = Duration::from_micros(150);
    let probe = async || acquire_and_release("the next waiter is granted", other.mutex("one").lock()).await;

    fixture
        .drop_acquisition_at_every_poll(poll_interval, async || mutex.lock().await.expect("locked"), &probe)
        .await;

    // The lock is held: raise the count until all watches are set up.
    for polls in (1..40).chain([80, 160, 320, 640]) {
        let held = other.mutex("one").lock().await.expect("locked");
        assert!(
            poll_times(mutex.lock(), polls, poll_interval).await.is_none(),
            "granted while another holds"
        );
        let next = spawn(coordinator.mutex("one").lock());
        held.release().await.expect("released");
        release_when_granted("the next waiter is granted", next).await;
    }
    fixture.wait_until_empty().await;

    // A release continues after its future is dropped.
    for polls in 1..20 {
        let guard = mutex.lock().await.expect("locked");
        if let Some(released) = poll_times(guard.release(), polls, poll_interval).await {
            released.expect("released");
        }
        probe().await;
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn cancelling_a_running_closure_releases_the_lock(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let (begun, beginning) = tokio::sync::oneshot::channel();
    let working = spawn(coordinator.mutex("one").with(|held| async move {
        begun.send(held).expect("the receiver is alive");
        std::future::pending::<()>().await
    }));
    let held = soon("the work begins", beginning).await.expect("begun");
    assert!(held.is_held());
    working.abort();
    fixture.wait_until_empty().await;
    assert!(!held.is_held());
    let sum = coordinator.mutex("one").with(|_held| async { 1 + 1 }).await.expect("done under the lock");
    assert_eq!(sum, 2);
    fixture.wait_until_empty().await;
}
