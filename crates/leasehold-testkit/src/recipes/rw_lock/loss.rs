//! Cases in which readers, writers and waiters lose their sessions.

use leasehold_core::LossReason;
use leasehold_core::backend::KeyKind;

use crate::fixture::{Fixture, TEST_TIMEOUT, acquire_and_release, granted, joined, soon, spawn};
use crate::recipes::common::{ConcurrencyCounter, spawn_read, spawn_write};

pub(super) async fn a_dead_reader_is_cleaned_up(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_node().await;
    let dead = killable.coordinator.rw_lock("one").read().await.expect("locked");
    let alive = node.rw_lock("one").read().await.expect("locked");
    let writer = spawn_write(node.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    killable.kill();
    assert_eq!(soon("the loss is reported", dead.lost()).await, LossReason::DriverGone);
    alive.release().await.expect("released");
    let writer = granted("the dead reader's entry expires", writer).await;
    assert!(writer.fencing_token() > dead.fencing_token());
    writer.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn an_expired_session_is_granted_nothing(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let observer = fixture.observer().await;
    let holder = fixture.node().await;
    let loser = fixture.node().await;
    let later = fixture.node().await;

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
    let reader = granted("the wait went on", reader).await;
    assert!(reader.is_held() && reader.fencing_token() > token);
    reader.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_lost_session_is_reported_and_hands_over(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;

    let reader = node.rw_lock("one").read().await.expect("locked");
    let writer = spawn_write(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;

    fixture.expire(&node).await;
    let writer = granted("the writer is next", writer).await;
    soon("the loss is reported", reader.lost()).await;
    assert!(!reader.is_held() && writer.is_held());
    assert!(reader.release().await.expect_err("lost").loss_reason().is_some());
    assert!(writer.is_held(), "the stale release does not affect the writer");

    // End the writer's session too.
    let behind = spawn_read(node.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    fixture.expire(&other).await;
    let behind = granted("the reader is next", behind).await;
    soon("the loss is reported", writer.lost()).await;
    assert!(behind.fencing_token() > writer.fencing_token());
    assert!(writer.release().await.expect_err("lost").loss_reason().is_some());

    behind.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn waiters_outlive_a_restart(fixture: Fixture) {
    const ALL: u32 = 1_000;
    let fixture = fixture.with_cuts();
    let nodes = [fixture.node().await, fixture.node().await, fixture.node().await];
    let concurrency = ConcurrencyCounter::new(ALL);

    let held = nodes[0].rw_lock("one").write().await.expect("locked");
    let waiting: Vec<_> = (0..6)
        .map(|waiter| {
            let lock = nodes[waiter % 3].rw_lock("one");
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
    acquire_and_release("free again", nodes[0].rw_lock("one").write()).await;

    for node in &nodes {
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}
