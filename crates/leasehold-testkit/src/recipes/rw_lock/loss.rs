//! Cases in which readers, writers and waiters lose their sessions.

use leasehold_core::LossReason;
use leasehold_core::backend::KeyKind;

use crate::fixture::{Fixture, TEST_TIMEOUT, acquire_and_release, granted, joined, soon, spawn};
use crate::recipes::helpers::{ConcurrencyCounter, spawn_read, spawn_write};

pub(super) async fn a_read_lock_is_freed_after_its_holder_crashes(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_coordinator().await;
    let dead = killable.coordinator.rw_lock("one").read().await.expect("locked");
    let alive = coordinator.rw_lock("one").read().await.expect("locked");
    let writer = spawn_write(coordinator.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    killable.kill();
    assert_eq!(soon("the loss is reported", dead.lost()).await, LossReason::DriverGone);
    alive.release().await.expect("released");
    let writer = granted("the dead reader's entry expires", writer).await;
    assert!(writer.fencing_token() > dead.fencing_token());
    writer.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_waiting_reader_requeues_after_its_session_expires(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let observer = fixture.observer().await;
    let holder = fixture.coordinator().await;
    let loser = fixture.coordinator().await;
    let later = fixture.coordinator().await;

    let held = holder.rw_lock("one").write().await.expect("locked");
    let reader = spawn_read(loser.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let writer = spawn_write(later.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;

    // The reader enqueues again at the end of the queue, in a new session.
    fixture.expire_and_wait_for_new_session(&loser).await;
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    assert!(!reader.is_finished() && !writer.is_finished());

    held.release().await.expect("released");
    let writer = granted("the writer behind the lost reader is next", writer).await;
    assert!(!reader.is_finished(), "the waiter lost its position");

    let token = writer.fencing_token();
    writer.release().await.expect("released");
    let reader = granted("the waiter eventually acquires", reader).await;
    assert!(reader.is_held() && reader.fencing_token() > token);
    reader.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn session_expiry_notifies_the_holder_and_frees_the_lock(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let reader = coordinator.rw_lock("one").read().await.expect("locked");
    let writer = spawn_write(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;

    fixture.expire(&coordinator).await;
    let writer = granted("the writer is next", writer).await;
    soon("the loss is reported", reader.lost()).await;
    assert!(!reader.is_held() && writer.is_held());
    assert!(reader.release().await.expect_err("lost").loss_reason().is_some());
    assert!(writer.is_held(), "the stale release does not affect the writer");

    // End the writer's session too.
    let behind = spawn_read(coordinator.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    fixture.expire(&other).await;
    let behind = granted("the reader is next", behind).await;
    soon("the loss is reported", writer.lost()).await;
    assert!(behind.fencing_token() > writer.fencing_token());
    assert!(writer.release().await.expect_err("lost").loss_reason().is_some());

    behind.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn waiters_survive_a_server_restart(fixture: Fixture) {
    const ALL: u32 = 1_000;
    let fixture = fixture.with_disconnects();
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let concurrency = ConcurrencyCounter::new(ALL);

    let held = coordinators[0].rw_lock("one").write().await.expect("locked");
    let waiting: Vec<_> = (0..6)
        .map(|waiter| {
            let lock = coordinators[waiter % 3].rw_lock("one");
            let concurrency = concurrency.clone();
            spawn(async move {
                // The restart may end the session. Only progress matters here.
                if waiter % 2 == 0 {
                    let guard = lock.read().await.expect("locked");
                    drop(concurrency.enter(&guard, 1));
                    let _ = guard.release().await;
                } else {
                    let guard = lock.write().await.expect("locked");
                    drop(concurrency.enter(&guard, ALL));
                    let _ = guard.release().await;
                }
            })
        })
        .collect();
    fixture.observer().await.wait_for_len_of(KeyKind::RwLock, "one", 7).await;

    fixture.service.restart().await;
    let _ = held.release().await;
    for waiter in waiting {
        joined("every waiter is granted", waiter).await;
    }
    acquire_and_release("free again", coordinators[0].rw_lock("one").write()).await;

    for coordinator in &coordinators {
        coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}
