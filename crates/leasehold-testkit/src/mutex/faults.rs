//! Cases with cuts, restarts, lost replies and foreign data.

use std::time::Duration;

use leasehold_core::{ErrorKind, LossReason, SessionState};
use tokio::time::{Instant, sleep};

use super::fixture::{MutexFixture, MutexTestService};
use crate::fixture::{ExclusionChecker, TEST_TIMEOUT, soon, spawn};

pub(super) async fn a_short_cut_while_waiting(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_cuts();
    let (node, other) = (fixture.node().await, fixture.node().await);
    let held = node.mutex("one").lock().await.expect("locked");
    let waiting = spawn(async move { other.mutex("one").lock().await });
    fixture.observer().await.wait_for_len("one", 2).await;
    service.cut().await;
    sleep(service.ttl() / 8).await;
    service.heal().await;
    assert!(held.is_held(), "the cut is shorter than the TTL");
    held.release().await.expect("released");
    let next = soon("the wait survived", waiting).await.expect("no panic").expect("locked");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn lock_requested_during_a_cut_is_granted_afterwards(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let node = fixture.node().await;
    let mut status = node.status();
    service.cut().await;
    soon("the cut is noticed", status.wait_for(|status| status.state != SessionState::Live))
        .await
        .expect("reported");
    let mutex = node.mutex("one");
    let locking = spawn(async move { mutex.lock().await });
    let tried = node.mutex("two").try_lock_for(service.ttl() / 20).await.expect_err("no reply");
    assert_eq!(tried.kind(), ErrorKind::Unavailable, "{tried}");
    assert!(!locking.is_finished());
    service.heal().await;
    let guard = soon("granted after the cut", locking).await.expect("no panic").expect("locked");
    guard.release().await.expect("released");
    // If the cut ended a session, the service expires it.
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn a_long_cut_loses_and_recovers(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_expiry();
    let (node, other) = (fixture.node().await, fixture.node().await);
    let held = node.mutex("one").lock().await.expect("locked");
    let waiting = spawn(async move { other.mutex("one").lock().await });
    fixture.observer().await.wait_for_len("one", 2).await;
    service.cut().await;
    assert_eq!(soon("the local deadline", held.lost()).await, LossReason::DeadlinePassed);
    let during = node.mutex("two").try_lock_for(service.ttl() / 4).await.expect_err("no reply");
    assert_eq!(during.kind(), ErrorKind::Unavailable, "{during}");
    service.heal().await;
    let next =
        soon("the waiter goes on in its next session", waiting).await.expect("no panic").expect("locked");
    assert!(next.is_held() && next.fencing_token() > held.fencing_token());
    next.release().await.expect("released");
    let again = soon("the old holder can lock again", node.mutex("one").lock()).await.expect("locked");
    again.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_restart_while_waiting(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_cuts();
    let nodes = [fixture.node().await, fixture.node().await, fixture.node().await];
    let checker = ExclusionChecker::default();
    let held = nodes[0].mutex("one").lock().await.expect("locked");
    let waiting: Vec<_> = nodes[1..]
        .iter()
        .map(|node| {
            let (mutex, checker) = (node.mutex("one"), checker.clone());
            spawn(async move {
                let guard = mutex.lock().await.expect("locked");
                checker.hold_briefly(&guard).await;
                // The restart may end the session. Only progress matters here.
                let _ = guard.release().await;
            })
        })
        .collect();
    fixture.observer().await.wait_for_len("one", 3).await;
    service.restart().await;
    let _ = held.release().await;
    for waiter in waiting {
        soon("every waiter is granted", waiter).await.expect("no panic");
    }
    let last = soon("free again", nodes[0].mutex("one").lock()).await.expect("locked");
    last.release().await.expect("released");
    for node in &nodes {
        node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn release_during_a_cut_fails_and_frees_the_lock_later(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_cuts();
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let dropped = node.mutex("two").lock().await.expect("locked");
    service.cut().await;
    drop(dropped);
    let error =
        soon("the release returns within the request timeout", guard.release()).await.expect_err("no reply");
    assert!(!error.is_lost(), "the lock was held at the release: {error}");
    service.heal().await;
    // The entries are withdrawn in the background, or deleted with the session.
    fixture.wait_until_empty().await;
    let again = soon("free", node.mutex("one").lock()).await.expect("locked");
    again.release().await.expect("released");
}

pub(super) async fn an_enqueue_with_a_lost_reply(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_cuts();
    let (node, observer) = (fixture.node().await, fixture.observer().await);
    fixture.warm_up("one").await;
    service.cut_replies().await;
    let mutex = node.mutex("one");
    let locking = spawn(async move { mutex.lock().await });
    wait_for_any_entry(&fixture).await;
    service.heal().await;
    let guard = soon("granted", locking).await.expect("no panic").expect("locked");
    observer.wait_for_len("one", 1).await;
    assert!(guard.is_held());
    guard.release().await.expect("released");
    observer.wait_for_len("one", 0).await;
    // No delayed request creates an entry afterwards.
    sleep(service.ttl() / 4).await;
    observer.wait_for_len("one", 0).await;
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn a_cancelled_enqueue_with_a_lost_reply(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_cuts();
    let node = fixture.node().await;
    fixture.warm_up("one").await;
    service.cut_replies().await;
    let mutex = node.mutex("one");
    let locking = spawn(async move { mutex.lock().await });
    wait_for_any_entry(&fixture).await;
    locking.abort();
    service.heal().await;
    let other = fixture.node().await;
    let free = soon("no orphaned entry blocks the lock", other.mutex("one").lock()).await.expect("locked");
    free.release().await.expect("released");
    fixture.observer().await.wait_for_len("one", 0).await;
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn orphaned_entry_of_a_lost_session_is_not_adopted(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_cuts();
    let node = fixture.node().await;
    let session = node.status().borrow().session.clone();
    fixture.warm_up("one").await;
    service.cut_replies().await;
    let mutex = node.mutex("one");
    let locking = spawn(async move { mutex.lock().await });
    wait_for_any_entry(&fixture).await;
    fixture.expire(&node).await;
    service.heal().await;
    let guard = soon("granted", locking).await.expect("no panic").expect("locked");
    assert_ne!(node.status().borrow().session, session, "the entry belongs to a new session");
    // Wait until all entries of the old session have expired.
    sleep(service.ttl()).await;
    assert!(guard.is_held());
    guard.release().await.expect("released");
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn foreign_data_is_ignored(service: MutexTestService) {
    let fixture = MutexFixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.node().await);
    service.insert_foreign_data(&fixture.path("one")).await;
    let planted = fixture.list_keys().await;
    let tried = node.mutex("one").try_lock().await.expect("answered").expect("foreign data holds no lock");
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

pub(super) async fn a_queue_removed_while_waiting(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    let held = node.mutex("one").lock().await.expect("locked");
    let waiting = spawn(async move { other.mutex("one").lock().await });
    observer.wait_for_len("one", 2).await;
    service.remove_queue(&fixture.path("one")).await;
    assert_eq!(soon("the loss is reported", held.lost()).await, LossReason::EntryRemoved);
    let mut next = soon("the waiter queues again", waiting).await.expect("no panic").expect("locked");
    // A non-atomic removal may also delete the new entry. The loss is then reported, so lock again.
    if tokio::time::timeout(service.ttl() / 4, next.lost()).await.is_ok() {
        next = soon("the lock is granted again", node.mutex("one").lock()).await.expect("locked");
    }
    assert!(next.fencing_token() > held.fencing_token());
    assert!(held.release().await.expect_err("lost").is_lost());
    assert!(next.is_held(), "the stale release does not affect the new holder");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Waits until the service has an entry. While replies are cut, only an independent client can see
/// the entry.
async fn wait_for_any_entry(fixture: &MutexFixture) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while fixture.list_keys().await.is_empty() {
        assert!(Instant::now() < deadline, "the request does not arrive");
        sleep(Duration::from_millis(2)).await;
    }
}
