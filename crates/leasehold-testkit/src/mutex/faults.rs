//! Cases with network partitions, restarts, lost replies and foreign data.

use leasehold_core::observability::SessionState;
use leasehold_core::{Error, ErrorKind, LossReason};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::adapters::{AdaptedCoordinator, AdapterGuard, MutexFixture};
use crate::fixture::{
    ExclusionChecker, TEST_TIMEOUT, acquire_and_release, assert_fails, granted, joined, release_when_granted,
    soon, spawn, wait_until,
};

pub(super) async fn holders_and_waiters_survive_a_brief_disconnect(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let held = coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn(other.mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    fixture.service.cut().await;
    sleep(fixture.service.ttl() / 8).await;
    fixture.service.heal().await;
    assert!(held.is_held(), "the outage is shorter than the TTL");
    held.release().await.expect("released");
    release_when_granted("the wait survived", waiting).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_lock_requested_during_an_outage_is_granted_afterwards(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let mut status = coordinator.status();
    fixture.service.cut().await;
    soon("the disconnect is detected", status.wait_for(|status| status.state != SessionState::Live))
        .await
        .expect("reported");
    let locking = spawn(coordinator.mutex("one").lock());
    assert_fails(
        coordinator.mutex("two").try_lock_for(fixture.service.ttl() / 20).await,
        ErrorKind::Unavailable,
    );
    assert!(!locking.is_finished());
    fixture.service.heal().await;
    release_when_granted("granted after the outage", locking).await;
    // If a session was lost during the partition, the service expires it.
    fixture.shut_down_and_wait_until_empty(&coordinator).await;
}

pub(super) async fn a_lock_lost_in_a_long_outage_can_be_reacquired(fixture: MutexFixture) {
    let fixture = fixture.with_expiry();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let held = coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn(other.mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    fixture.service.cut().await;
    assert_eq!(soon("the local deadline", held.lost()).await, LossReason::DeadlinePassed);
    assert_fails(
        coordinator.mutex("two").try_lock_for(fixture.service.ttl() / 4).await,
        ErrorKind::Unavailable,
    );
    fixture.service.heal().await;
    let next = granted("the waiter acquires in a new session", waiting).await;
    assert!(next.is_held() && next.fencing_token() > held.fencing_token());
    next.release().await.expect("released");
    acquire_and_release("the old holder can lock again", coordinator.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn waiters_survive_a_server_restart(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let checker = ExclusionChecker::default();

    let held = coordinators[0].mutex("one").lock().await.expect("locked");
    let waiting: Vec<_> = coordinators[1..]
        .iter()
        .map(|coordinator| {
            let mutex = coordinator.mutex("one");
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
    acquire_and_release("free again", coordinators[0].mutex("one").lock()).await;

    for coordinator in &coordinators {
        coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn release_during_an_outage_fails_but_frees_the_lock_later(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let dropped = coordinator.mutex("two").lock().await.expect("locked");
    fixture.service.cut().await;
    drop(dropped);
    let error =
        soon("the release returns within the request timeout", guard.release()).await.expect_err("no reply");
    assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error}");
    fixture.service.heal().await;
    // The entries are withdrawn in the background, or deleted with the session.
    fixture.wait_until_empty().await;
    acquire_and_release("free", coordinator.mutex("one").lock()).await;
}

pub(super) async fn a_lost_enqueue_reply_does_not_duplicate_the_entry(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let locking = lock_with_lost_reply(&fixture, &coordinator).await;
    fixture.service.heal().await;
    let guard = granted("granted", locking).await;
    observer.wait_for_len("one", 1).await;
    assert!(guard.is_held());
    guard.release().await.expect("released");
    observer.wait_for_len("one", 0).await;
    // No delayed request creates an entry afterwards.
    sleep(fixture.service.ttl() / 4).await;
    observer.wait_for_len("one", 0).await;
    fixture.shut_down_and_wait_until_empty(&coordinator).await;
}

pub(super) async fn cancelling_after_a_lost_enqueue_reply_leaves_no_entry(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let locking = lock_with_lost_reply(&fixture, &coordinator).await;
    locking.abort();
    fixture.service.heal().await;
    let other = fixture.coordinator().await;
    acquire_and_release("no orphaned entry blocks the lock", other.mutex("one").lock()).await;
    fixture.observer().await.wait_for_len("one", 0).await;
    fixture.shut_down_and_wait_until_empty(&coordinator).await;
}

pub(super) async fn a_new_session_does_not_adopt_an_orphaned_entry(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let session = coordinator.status().borrow().session.clone();
    let locking = lock_with_lost_reply(&fixture, &coordinator).await;
    fixture.expire(&coordinator).await;
    fixture.service.heal().await;
    let guard = granted("granted", locking).await;
    assert_ne!(coordinator.status().borrow().session, session, "the entry belongs to a new session");
    // Wait until all entries of the old session have expired.
    sleep(fixture.service.ttl()).await;
    assert!(guard.is_held());
    guard.release().await.expect("released");
    fixture.shut_down_and_wait_until_empty(&coordinator).await;
}

pub(super) async fn foreign_data_is_ignored(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    fixture.service.insert_foreign_data(&fixture.path("one")).await;
    let planted = fixture.list_keys().await;

    let tried = coordinator.mutex("one").try_lock().await.expect("foreign data holds no lock");
    tried.release().await.expect("released");

    let checker = ExclusionChecker::default();
    let work = async |mutex: super::adapters::Lock| {
        for _ in 0..5 {
            let guard = mutex.lock().await.expect("locked");
            checker.hold_briefly(&guard).await;
            guard.release().await.expect("released");
        }
    };
    soon("all workers finish", async {
        tokio::join!(work(coordinator.mutex("one")), work(other.mutex("one")))
    })
    .await;

    assert_eq!(checker.hold_count(), 10);
    assert_eq!(fixture.list_keys().await, planted, "foreign data is unchanged");
}

pub(super) async fn a_waiter_requeues_after_the_queue_is_deleted(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let held = coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn(other.mutex("one").lock());
    observer.wait_for_len("one", 2).await;

    fixture.service.remove_queue(&fixture.path("one")).await;
    assert_eq!(soon("the loss is reported", held.lost()).await, LossReason::EntryRemoved);

    let mut next = granted("the waiter queues again", waiting).await;
    // A non-atomic removal may also delete the new entry. The loss is then reported, so lock again.
    if tokio::time::timeout(fixture.service.ttl() / 4, next.lost()).await.is_ok() {
        next = soon("the lock is granted again", coordinator.mutex("one").lock()).await.expect("locked");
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
    coordinator: &AdaptedCoordinator,
) -> JoinHandle<Result<AdapterGuard, Error>> {
    loop {
        // Create the queue's parents first, because the first enqueue may take several requests.
        let first = fixture.coordinator().await;
        acquire_and_release("the queue is created", first.mutex("one").lock()).await;
        first.shutdown(TEST_TIMEOUT).await.expect("nothing is held");

        fixture.service.cut_replies().await;
        let locking = spawn(coordinator.mutex("one").lock());
        // While replies are cut, only an independent client can see the entry.
        let arrives = wait_until("the request arrives", async || !fixture.list_keys().await.is_empty());
        if timeout(TEST_TIMEOUT / 12, arrives).await.is_ok() {
            return locking;
        }

        // ZooKeeper has deleted the empty parent meanwhile, or the connection broke too early.
        locking.abort();
        fixture.service.heal().await;
        wait_until("the coordinator is connected", async || {
            coordinator.status().borrow().state == SessionState::Live
        })
        .await;
    }
}
