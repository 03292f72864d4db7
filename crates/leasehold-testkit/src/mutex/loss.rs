//! Cases for losing a lock and notifying its holder.

use std::time::{Duration, Instant};

use leasehold_core::backend::EnqueueStatus;
use leasehold_core::observability::SessionState;
use leasehold_core::{ErrorKind, LossReason};
use tokio::time::sleep;

use super::adapters::MutexFixture;
use crate::fixture::{
    acquire_and_release, assert_fails, assert_lost_with_session, granted, join_thread, joined,
    release_when_granted, soon, spawn,
};
use crate::is_busy;

pub(super) async fn session_expiry_notifies_the_holder_and_frees_the_lock(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let stop = guard.cancellation_token();
    let waiting = spawn(other.mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    fixture.expire(&coordinator).await;
    let next = granted("the next waiter acquires", waiting).await;
    let reason = soon("the loss is reported", guard.lost()).await.reason();
    assert_lost_with_session(reason);
    assert!(!guard.is_held() && stop.is_cancelled());
    assert!(next.fencing_token() > guard.fencing_token());
    assert!(next.is_held());
}

pub(super) async fn a_lost_guard_stays_lost(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    fixture.expire(&coordinator).await;
    soon("the loss is reported", guard.lost()).await;
    // The guard stays lost after the coordinator has opened a new session.
    drop(soon("a new session opens", coordinator.mutex("two").lock()).await.expect("locked"));
    assert!(!guard.is_held());
    let worked = guard.run_ignoring_stop(async { panic!("no work is begun under a lost lock") }).await;
    assert_fails(worked, ErrorKind::Lost);
    soon("the loss is reported again", guard.lost()).await;
    let error = guard.release().await.expect_err("lost");
    assert!(error.loss_reason().is_some(), "{error}");
    assert_eq!((error.name(), error.backend()), (Some("one"), Some(fixture.service.name())));
}

pub(super) async fn a_stale_release_does_not_affect_the_next_holder(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let stale = coordinator.mutex("one").lock().await.expect("locked");
    fixture.expire(&coordinator).await;
    let fresh = soon("the next waiter acquires", other.mutex("one").lock()).await.expect("locked");
    let before = fixture.list_keys().await.len();
    assert_fails(stale.release().await, ErrorKind::Lost);
    let third = soon("a new session opens", coordinator.mutex("one").try_lock()).await;
    assert!(is_busy(third), "the second still holds");
    assert_eq!(fixture.list_keys().await.len(), before);
    assert!(fresh.is_held());
    fresh.release().await.expect("the lock is still held");
}

pub(super) async fn manually_deleting_the_entry_notifies_the_holder(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let work = spawn(async move { (guard.run_ignoring_stop(std::future::pending::<()>()).await, guard) });
    fixture.observer().await.wait_for_len("one", 1).await;

    fixture.service.remove_queue(&fixture.path("one")).await;
    let removed = Instant::now();
    let (outcome, guard) = joined("the work is ended", work).await;
    let error = outcome.expect_err("lost");
    assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved));

    // A watch reports the removal. If the service sends no notification, a renewal detects it.
    assert!(
        removed.elapsed() < fixture.longer_than_the_ttl(),
        "the loss is reported before the TTL ends: {:?}",
        removed.elapsed()
    );

    assert!(guard.release().await.expect_err("lost").loss_reason().is_some());
    acquire_and_release("the session is still alive", coordinator.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_waiter_requeues_after_its_session_expires(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let observer = fixture.observer().await;
    let holder = fixture.coordinator().await;
    let loser = fixture.coordinator().await;
    let later = fixture.coordinator().await;

    let held = holder.mutex("one").lock().await.expect("locked");
    let losing = spawn(loser.mutex("one").lock());
    observer.wait_for_len("one", 2).await;
    let behind = spawn(later.mutex("one").lock());
    observer.wait_for_len("one", 3).await;

    // The waiter enqueues again at the end of the queue, in a new session.
    fixture.expire_and_wait_for_new_session(&loser).await;
    observer.wait_for_len("one", 3).await;
    assert!(!losing.is_finished() && !behind.is_finished(), "no waiter is granted while the lock is held");

    held.release().await.expect("released");
    let second = granted("the next waiter is granted", behind).await;
    assert!(!losing.is_finished(), "the waiter lost its position");

    second.release().await.expect("released");
    let last = granted("the waiter eventually acquires", losing).await;
    assert!(last.is_held());
    last.release().await.expect("released");
    fixture.wait_until_empty().await;
}

/// Another client removes a new waiter's entry, and the holder releases right afterwards.
pub(super) async fn a_removed_waiter_must_requeue_to_acquire_the_lock(fixture: MutexFixture) {
    let observer = fixture.observer().await;
    let holder = fixture.coordinator().await;
    let waiter = fixture.coordinator().await;

    for round in 0..10 {
        let name = format!("round-{round}");
        let queue = observer.queue(&name);
        let held = holder.mutex(&name).lock().await.expect("locked");
        let waiting = spawn(waiter.mutex(&name).lock());

        let second_entry = async {
            loop {
                if let Some(entry) = queue.entries().await.expect("read").into_iter().nth(1) {
                    return entry;
                }
                sleep(Duration::from_millis(1)).await;
            }
        };
        let removed = soon("the waiter enqueues", second_entry).await;

        // Remove the entry before, while and after the waiter sets up its watches.
        sleep(Duration::from_millis(round)).await;
        queue.withdraw(removed.attempt, EnqueueStatus::Confirmed).await.expect("removed");
        held.release().await.expect("released");

        let guard = granted("the waiter enqueues again", waiting).await;
        assert!(guard.fencing_token().order() > removed.order, "the removed entry was granted");
        guard.release().await.expect("released");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn a_disconnected_holder_is_notified_before_its_entry_expires(fixture: MutexFixture) {
    let fixture = fixture.with_expiry();
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let held = guard.held();

    fixture.service.cut().await;
    let cut = Instant::now();

    // The entry must exist as long as the holder considers the lock held. Only the local deadline
    // notifies the holder, and it must not be later than the service's deadline.
    let polling = async {
        loop {
            let listing = fixture.list_keys().await;
            if !held.is_held() {
                return;
            }
            assert_eq!(listing.len(), 1, "the entry expired before the local deadline: {listing:?}");
            sleep(Duration::from_millis(2)).await;
        }
    };

    // Measure separately, because the listings take time.
    let notified = async { (held.lost().await, cut.elapsed()) };
    let ((reason, after), ()) = soon("the local deadline", async { tokio::join!(notified, polling) }).await;
    assert_eq!(reason, LossReason::DeadlinePassed);
    assert!(after < fixture.service.ttl() * 3, "the loss is reported within the TTL plus slack: {after:?}");
    assert!(guard.release().await.expect_err("lost").loss_reason().is_some());

    fixture.service.heal().await;
    acquire_and_release("the next session", coordinator.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn the_lock_is_freed_after_its_holder_crashes(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let mut killable = fixture.killable_coordinator().await;
    let guard = killable.coordinator.mutex("one").lock().await.expect("locked");
    killable.kill();
    assert_eq!(soon("the loss is reported", guard.lost()).await, LossReason::DriverGone);
    assert!(!guard.is_held());
    assert_fails(killable.coordinator.mutex("two").lock().await, ErrorKind::DriverGone);
    let mut status = killable.coordinator.status();
    let closed = status.wait_for(|status| status.state == SessionState::Closed);
    soon("the coordinator reports that it is closed", closed).await.expect("the coordinator exists");

    let coordinator = fixture.coordinator().await;
    let next = soon("the service frees the lock", coordinator.mutex("one").lock()).await.expect("locked");
    assert!(next.fencing_token() > guard.fencing_token());
    // Neither drop may panic or block.
    drop(guard);
    drop(killable);
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_crashed_waiter_does_not_stall_the_queue(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_coordinator().await;
    let held = coordinator.mutex("one").lock().await.expect("locked");
    let dead = spawn(killable.coordinator.mutex("one").lock());
    observer.wait_for_len("one", 2).await;
    let behind = spawn(coordinator.mutex("one").lock());
    observer.wait_for_len("one", 3).await;
    killable.kill();
    assert_fails(dead.await.expect("no panic"), ErrorKind::DriverGone);
    held.release().await.expect("released");
    release_when_granted("granted after the dead waiter expires", behind).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn renewals_keep_the_lock_held_past_the_ttl(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let lost = tokio::time::timeout(fixture.longer_than_the_ttl(), guard.lost()).await;
    assert!(lost.is_err(), "lost despite renewals: {lost:?}");
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn locks_stay_held_while_the_application_runtime_is_blocked(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let builder = fixture.builder();
    let blocked = fixture.longer_than_the_ttl();
    let wrap_coordinator = fixture.wrap_coordinator.clone();
    let other = fixture.coordinator().await;

    // An application that blocks the only thread of its runtime.
    let application = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let coordinator = wrap_coordinator(builder.connect().await.expect("the service is reachable"));
            let guard = coordinator.mutex("one").lock().await.expect("locked");
            std::thread::sleep(blocked);
            let held = guard.is_held();
            guard.release().await.expect("the lock is still held at the release");
            held
        })
    });

    let observer = fixture.observer().await;
    observer.wait_for_len("one", 1).await;
    let next = soon("granted after the release", other.mutex("one").lock()).await.expect("locked");
    assert!(join_thread(application).await, "the lock was lost while the application was blocked");

    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}
