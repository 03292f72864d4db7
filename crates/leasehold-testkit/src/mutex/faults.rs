//! Cases with network partitions, restarts, lost replies and foreign data.

use leasehold_core::observability::SessionState;
use leasehold_core::{Error, ErrorKind, LossReason};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::adapters::{AdapterGuard, MutexFixture, MutexNode};
use crate::fixture::{
    ExclusionChecker, TEST_TIMEOUT, acquire_and_release, assert_fails, granted, joined, release_when_granted,
    soon, spawn, wait_until,
};

pub(super) async fn a_short_cut_while_waiting(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let held = node.mutex("one").lock().await.expect("locked");
    let waiting = spawn(other.mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    fixture.service.cut().await;
    sleep(fixture.service.ttl() / 8).await;
    fixture.service.heal().await;
    assert!(held.is_held(), "the cut is shorter than the TTL");
    held.release().await.expect("released");
    release_when_granted("the wait survived", waiting).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn lock_requested_during_a_cut_is_granted_afterwards(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let mut status = node.status();
    fixture.service.cut().await;
    soon("the cut is noticed", status.wait_for(|status| status.state != SessionState::Live))
        .await
        .expect("reported");
    let locking = spawn(node.mutex("one").lock());
    assert_fails(node.mutex("two").try_lock_for(fixture.service.ttl() / 20).await, ErrorKind::Unavailable);
    assert!(!locking.is_finished());
    fixture.service.heal().await;
    release_when_granted("granted after the cut", locking).await;
    // If a session was lost during the partition, the service expires it.
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn a_long_cut_loses_and_recovers(fixture: MutexFixture) {
    let fixture = fixture.with_expiry();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let held = node.mutex("one").lock().await.expect("locked");
    let waiting = spawn(other.mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    fixture.service.cut().await;
    assert_eq!(soon("the local deadline", held.lost()).await, LossReason::DeadlinePassed);
    assert_fails(node.mutex("two").try_lock_for(fixture.service.ttl() / 4).await, ErrorKind::Unavailable);
    fixture.service.heal().await;
    let next = granted("the waiter goes on in its next session", waiting).await;
    assert!(next.is_held() && next.fencing_token() > held.fencing_token());
    next.release().await.expect("released");
    acquire_and_release("the old holder can lock again", node.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_restart_while_waiting(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let nodes = [fixture.node().await, fixture.node().await, fixture.node().await];
    let checker = ExclusionChecker::default();

    let held = nodes[0].mutex("one").lock().await.expect("locked");
    let waiting: Vec<_> = nodes[1..]
        .iter()
        .map(|node| {
            let mutex = node.mutex("one");
            let checker = checker.clone();
            spawn(async move {
                let guard = mutex.lock().await.expect("locked");
                checker.hold_briefly(&guard).await;
                // The restart may end the session. Only progress matters here.
                let _ = guard.release().await;
            })
        })
        .collect();
    fixture.observer().await.wait_for_len("one", 3).await;

    fixture.service.restart().await;
    let _ = held.release().await;
    for waiter in waiting {
        joined("every waiter is granted", waiter).await;
    }
    acquire_and_release("free again", nodes[0].mutex("one").lock()).await;

    for node in &nodes {
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn release_during_a_cut_fails_and_frees_the_lock_later(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let dropped = node.mutex("two").lock().await.expect("locked");
    fixture.service.cut().await;
    drop(dropped);
    let error =
        soon("the release returns within the request timeout", guard.release()).await.expect_err("no reply");
    assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error}");
    fixture.service.heal().await;
    // The entries are withdrawn in the background, or deleted with the session.
    fixture.wait_until_empty().await;
    acquire_and_release("free", node.mutex("one").lock()).await;
}

pub(super) async fn an_enqueue_with_a_lost_reply(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let locking = lock_with_lost_reply(&fixture, &node).await;
    fixture.service.heal().await;
    let guard = granted("granted", locking).await;
    observer.wait_for_len("one", 1).await;
    assert!(guard.is_held());
    guard.release().await.expect("released");
    observer.wait_for_len("one", 0).await;
    // No delayed request creates an entry afterwards.
    sleep(fixture.service.ttl() / 4).await;
    observer.wait_for_len("one", 0).await;
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn a_cancelled_enqueue_with_a_lost_reply(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let locking = lock_with_lost_reply(&fixture, &node).await;
    locking.abort();
    fixture.service.heal().await;
    let other = fixture.node().await;
    acquire_and_release("no orphaned entry blocks the lock", other.mutex("one").lock()).await;
    fixture.observer().await.wait_for_len("one", 0).await;
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn orphaned_entry_of_a_lost_session_is_not_adopted(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let session = node.status().borrow().session.clone();
    let locking = lock_with_lost_reply(&fixture, &node).await;
    fixture.expire(&node).await;
    fixture.service.heal().await;
    let guard = granted("granted", locking).await;
    assert_ne!(node.status().borrow().session, session, "the entry belongs to a new session");
    // Wait until all entries of the old session have expired.
    sleep(fixture.service.ttl()).await;
    assert!(guard.is_held());
    guard.release().await.expect("released");
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn foreign_data_is_ignored(fixture: MutexFixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    fixture.service.insert_foreign_data(&fixture.path("one")).await;
    let planted = fixture.list_keys().await;

    let tried = node.mutex("one").try_lock().await.expect("foreign data holds no lock");
    tried.release().await.expect("released");

    let checker = ExclusionChecker::default();
    let work = async |mutex: super::adapters::Lock| {
        for _ in 0..5 {
            let guard = mutex.lock().await.expect("locked");
            checker.hold_briefly(&guard).await;
            guard.release().await.expect("released");
        }
    };
    soon("all workers finish", async { tokio::join!(work(node.mutex("one")), work(other.mutex("one"))) })
        .await;

    assert_eq!(checker.hold_count(), 10);
    assert_eq!(fixture.list_keys().await, planted, "foreign data is unchanged");
}

pub(super) async fn a_queue_removed_while_waiting(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;
    let held = node.mutex("one").lock().await.expect("locked");
    let waiting = spawn(other.mutex("one").lock());
    observer.wait_for_len("one", 2).await;

    fixture.service.remove_queue(&fixture.path("one")).await;
    assert_eq!(soon("the loss is reported", held.lost()).await, LossReason::EntryRemoved);

    let mut next = granted("the waiter queues again", waiting).await;
    // A non-atomic removal may also delete the new entry. The loss is then reported, so lock again.
    if tokio::time::timeout(fixture.service.ttl() / 4, next.lost()).await.is_ok() {
        next = soon("the lock is granted again", node.mutex("one").lock()).await.expect("locked");
    }

    assert!(next.fencing_token() > held.fencing_token());
    assert!(held.release().await.expect_err("lost").loss_reason().is_some());
    assert!(next.is_held(), "the stale release does not affect the new holder");

    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Cuts the replies, starts to lock `one`, and waits until the service has the entry.
async fn lock_with_lost_reply(
    fixture: &MutexFixture,
    node: &MutexNode,
) -> JoinHandle<Result<AdapterGuard, Error>> {
    loop {
        // Create the queue's parents first, because the first enqueue may take several requests.
        let first = fixture.node().await;
        acquire_and_release("the queue is created", first.mutex("one").lock()).await;
        first.shutdown(TEST_TIMEOUT).await.expect("nothing is held");

        fixture.service.cut_replies().await;
        let locking = spawn(node.mutex("one").lock());
        // While replies are cut, only an independent client can see the entry.
        let arrives = wait_until("the request arrives", async || !fixture.list_keys().await.is_empty());
        if timeout(TEST_TIMEOUT / 12, arrives).await.is_ok() {
            return locking;
        }

        // ZooKeeper has deleted the empty parent meanwhile, or the connection broke too early.
        locking.abort();
        fixture.service.heal().await;
        wait_until("the node is connected", async || node.status().borrow().state == SessionState::Live)
            .await;
    }
}
