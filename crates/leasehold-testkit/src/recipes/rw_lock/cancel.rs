//! Cases for cancellation and timeouts.

use std::time::Duration;

use leasehold_core::backend::KeyKind;

use crate::fixture::{
    Fixture, SHORT_TIMEOUT, acquire_and_release, assert_timed_out, joined, release_when_granted, spawn,
};
use crate::polls::{poll_counts, poll_times};
use crate::recipes::helpers::{assert_cancel_safe, spawn_read, spawn_write};

pub(super) async fn a_cancelled_waiter_leaves_the_queue(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let lock = coordinator.rw_lock("one");
    let held = lock.write().await.expect("locked");
    for _ in 0..5 {
        let waiting = spawn_read(lock.clone());
        observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
        waiting.abort();
        observer.wait_for_len_of(KeyKind::RwLock, "one", 1).await;
        let waiting = spawn_write(lock.clone());
        observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
        waiting.abort();
        observer.wait_for_len_of(KeyKind::RwLock, "one", 1).await;
    }
    assert!(held.is_held());
    held.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_timed_out_waiter_leaves_the_queue(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let held = coordinator.rw_lock("one").write().await.expect("locked");

    let reader = other.rw_lock("one");
    let writer = other.rw_lock("one");
    let reader = spawn(async move { reader.try_read_for(SHORT_TIMEOUT).await });
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let writer = spawn(async move { writer.try_write_for(SHORT_TIMEOUT).await });
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    let behind = spawn_read(coordinator.rw_lock("one"));

    assert_timed_out(joined("the call times out", reader).await);
    assert_timed_out(joined("the call times out", writer).await);
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;

    held.release().await.expect("released");
    release_when_granted("the lock is available", behind).await;
    let free = other.rw_lock("one").try_write_for(Duration::from_secs(9)).await;
    free.expect("free").release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn read_can_be_dropped_at_every_poll(fixture: Fixture) {
    let lock = fixture.coordinator().await.rw_lock("one");
    let other = fixture.coordinator().await.rw_lock("one");
    let read = async || lock.read().await.expect("locked");
    let probe = || acquire_and_release("the lock is available", other.write());
    assert_cancel_safe(&fixture, read, probe, async || other.write().await.expect("locked")).await;
}

pub(super) async fn write_can_be_dropped_at_every_poll(fixture: Fixture) {
    let lock = fixture.coordinator().await.rw_lock("one");
    let other = fixture.coordinator().await.rw_lock("one");
    let write = async || lock.write().await.expect("locked");
    let probe = || acquire_and_release("the lock is available", other.write());
    assert_cancel_safe(&fixture, write, probe, async || other.read().await.expect("locked")).await;
}

pub(super) async fn downgrade_can_be_dropped_at_every_poll(fixture: Fixture) {
    let lock = fixture.coordinator().await.rw_lock("one");
    let other = fixture.coordinator().await.rw_lock("one");
    let poll_interval = Duration::from_micros(150);
    for polls in poll_counts() {
        let writer = lock.write().await.expect("locked");
        let held = writer.held();
        let downgraded = poll_times(writer.downgrade(), polls, poll_interval).await;
        let finished = downgraded.is_some();
        assert_eq!(held.is_held(), finished, "a dropped downgrade has given the lock up");
        drop(downgraded.map(|reader| reader.expect("still held")));
        acquire_and_release("the lock is available", other.write()).await;
        if finished {
            break;
        }
    }
    fixture.wait_until_empty().await;
}
