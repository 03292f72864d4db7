//! Cases in which the cohort loses or releases its entry while tasks need the lock.

use std::pin::pin;
use std::time::Duration;

use futures::poll;
use futures::stream::{FuturesUnordered, StreamExt};
use leasehold_core::admin::Recipe;
use leasehold_core::{ErrorKind, LossReason};

use super::{spawn_turn, unlimited_cohort};
use crate::fixture::{ExclusionChecker, Fixture, assert_fails, granted, joined, soon, spawn};
use crate::is_busy;

pub(super) async fn lock_loss_is_reported_to_the_current_holder(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());

    for by_force in [false, true] {
        let first = mutex.lock().await.expect("locked").held();
        let second = mutex.lock().await.expect("locked");
        let waiting = spawn_turn(&mutex);

        match by_force {
            true => {
                let admin = fixture.coordinator().await.admin().grace(Duration::ZERO);
                admin.force_release(Recipe::Mutex, "one", "a test").await.expect("released");
            }
            false => fixture.service.remove_queue(&fixture.path("one")).await,
        }

        let reason = soon("the loss is reported", second.lost()).await.reason();
        assert!(matches!(reason, LossReason::EntryRemoved | LossReason::ForceReleased), "{reason}");
        assert_eq!(soon("the first turn ended before the loss", first.lost()).await, LossReason::Released);

        // A waiting task does not wait for the guard of a lost hold.
        let third = granted("the waiter succeeds", waiting).await;
        assert!(third.fencing_token().order() > second.fencing_token().order());

        // Releasing the lost guard does not affect the next hold.
        let error = second.release().await.expect_err("lost");
        assert!(error.loss_reason() == Some(reason), "{error}");
        assert!(third.is_held() && is_busy(mutex.try_lock().await));
        drop(third);
    }

    drop(mutex);
    fixture.wait_until_empty().await;
}

pub(super) async fn waiting_tasks_survive_session_expiry(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let checker = ExclusionChecker::default();
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());

    for _ in 0..3 {
        let guard = soon("granted", mutex.lock()).await.expect("locked");
        checker.hold_briefly(&guard).await;
        // The order of the tasks depends on thread scheduling.
        let mut waiting: FuturesUnordered<_> = (0..5).map(|_| spawn_turn(&mutex)).collect();

        fixture.expire(&coordinator).await;
        soon("the loss is reported", guard.lost()).await;

        while !waiting.is_empty() {
            let next =
                soon("the waiter eventually acquires", waiting.next()).await.expect("a task is waiting");
            checker.hold_briefly(&next.expect("no panic").expect("locked")).await;
        }
        assert!(guard.release().await.expect_err("lost").loss_reason().is_some());
    }

    drop(mutex);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_pending_write_is_not_applied_after_the_lock_is_handed_off(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());
    let register = coordinator.register("one");

    // A confirmed write does not prevent a handoff within the cohort.
    let guard = mutex.lock().await.expect("locked");
    register.write_held(&guard, "done").await.expect("written");
    let done = guard.fencing_token();
    drop(guard);
    assert_eq!(mutex.lock().await.expect("locked").fencing_token().order(), done.order());

    let mut open = 0;
    while open < 5 {
        let guard = mutex.lock().await.expect("locked");
        let held = guard.held();
        let mut writing = pin!(register.write_held(&held, "late"));
        if poll!(&mut writing).is_ready() {
            // The write completed in the first poll, so it is not pending.
            continue;
        }
        open += 1;

        guard.release().await.expect("released");
        let next = soon("granted by the service", mutex.lock()).await.expect("locked");
        assert!(
            next.fencing_token().order() > held.fencing_token().order(),
            "handed over despite a pending write"
        );
        register.write_held(&next, "next").await.expect("written");

        // The pending write was applied before the write above, or never.
        let outcome = soon("the pending write ends", writing).await;
        assert!(outcome.as_ref().err().is_none_or(|error| error.kind() == ErrorKind::Lost), "{outcome:?}");
        let value = register.read().await.expect("read").expect("written").value;
        assert_eq!(value, "next", "the pending write was applied in another task's turn");
        drop(next);
    }

    let late = mutex.lock().await.expect("locked").held();
    assert_fails(register.write_held(&late, "late").await, ErrorKind::Lost);
    drop(mutex);
    fixture.wait_until_empty().await;
}

pub(super) async fn shutdown_releases_lingering_locks(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());
    let idle = coordinator.mutex("two").cohort(unlimited_cohort());
    drop(idle.lock().await.expect("locked"));
    let guard = mutex.lock().await.expect("locked");
    let waiting = spawn_turn(&mutex);

    let shutdown = spawn({
        let coordinator = coordinator.clone();
        async move { coordinator.shutdown(Duration::from_secs(20)).await }
    });
    assert_fails(joined("the wait is ended", waiting).await, ErrorKind::Closed);
    assert!(guard.is_held(), "the holder may finish its work");

    drop(guard);
    joined("the shutdown ends", shutdown).await.expect("nothing is left");
    for name in ["one", "two"] {
        let free = other.mutex(name).try_lock().await.expect("handed over");
        free.release().await.expect("released");
    }

    assert_fails(idle.try_lock().await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}
