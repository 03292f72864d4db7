//! Cases for releasing a lock by force.

use std::time::Duration;

use leasehold_core::admin::{Recipe, Released};
use leasehold_core::{ErrorKind, LossReason};

use super::ids;
use crate::fixture::{
    Fixture, TEST_TIMEOUT, acquire_and_release, granted, joined, release_when_granted, soon, spawn,
    wait_until,
};
use crate::recipes::helpers::spawn_lock;

pub(super) async fn force_release_lets_the_holder_finish_within_the_grace_period(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    // Allow enough time for a busy machine.
    let admin = fixture.coordinator().await.admin().grace(TEST_TIMEOUT);

    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let held = guard.held();
    let waiting = spawn_lock(other.mutex("one"));
    fixture.observer().await.wait_for_len("one", 2).await;

    let working = async {
        assert_eq!(guard.asked_to_release().await, "a test");
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(guard.is_held() && !waiting.is_finished(), "the holder may finish its work");
        guard.release().await.expect("released");
    };

    let asking = admin.force_release(Recipe::Mutex, "one", "a test");
    let (released, ()) = soon("the lock is released", async { futures::join!(asking, working) }).await;
    assert_eq!(released.expect("released"), Released::ByHolder);
    assert_eq!(held.lost().await, LossReason::Released);

    release_when_granted("the next waiter acquires", waiting).await;
    fixture.wait_until_empty().await;
}

/// Returns `true` if a forced release can cause `reason`. A slow holder may find its entry removed
/// before reading the mark of the forced release.
fn is_forced_loss(reason: LossReason) -> bool {
    matches!(reason, LossReason::ForceReleased | LossReason::EntryRemoved)
}

pub(super) async fn force_release_evicts_a_live_holder(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let admin = fixture.coordinator().await;

    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let held = guard.held();
    let waiting = spawn_lock(other.mutex("one"));
    fixture.observer().await.wait_for_len("one", 2).await;
    let working = spawn(async move { (guard.run_ignoring_stop(std::future::pending::<()>()).await, guard) });

    let admin = admin.admin().grace(Duration::ZERO);
    let broken = admin.force_release(Recipe::Mutex, "one", "a test").await;
    assert_eq!(broken.expect("broken"), Released::ByForce);

    let (worked, guard) = joined("the work is dropped", working).await;
    let loss = soon("the loss is reported", held.lost()).await;
    assert!(loss.released_by() == Some("a test") || loss == LossReason::EntryRemoved, "{loss}");
    assert_eq!(worked.expect_err("lost").loss(), Some(&loss));
    assert!(!held.is_held());

    let next = granted("the next waiter acquires", waiting).await;
    assert!(next.fencing_token() > held.fencing_token());
    let error = guard.release().await.expect_err("lost");
    assert_eq!(error.loss(), Some(&loss));
    assert!(next.is_held() && next.fencing_token() > held.fencing_token());
    next.release().await.expect("released");

    let again = soon("its session is still alive", coordinator.mutex("one").lock()).await.expect("locked");
    assert!(again.is_held());
    again.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn force_release_evicts_a_crashed_holder(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let admin = fixture.coordinator().await;
    let mut killable = fixture.killable_coordinator().await;

    let guard = killable.coordinator.mutex("one").lock().await.expect("locked");
    let waiting = spawn_lock(coordinator.mutex("one"));
    fixture.observer().await.wait_for_len("one", 2).await;
    let entry = ids(&admin, "one").await[0];

    killable.kill();
    // The TTL is long, so expiry cannot free the lock.
    let admin = admin.admin().grace(Duration::from_millis(50));
    let released = admin.force_release(Recipe::Mutex, "one", "a test").await.expect("broken");
    assert_eq!(released, Released::ByForce);

    let next = granted("the next waiter acquires", waiting).await;
    assert!(next.fencing_token() > guard.fencing_token());

    let again = admin.force_release_entry(Recipe::Mutex, "one", entry, "a test").await.expect("answered");
    assert_eq!(again, Released::WasFree, "only the dead holder's entry is targeted");
    assert!(next.is_held());
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn force_release_evicts_a_disconnected_holder(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let cut = fixture.coordinator().await;
    let coordinator = fixture.direct_coordinator().await;
    let admin = fixture.direct_coordinator().await;
    let guard = cut.mutex("one").lock().await.expect("locked");

    fixture.service.cut().await;
    let admin = admin.admin().grace(Duration::from_millis(50));
    let released = admin.force_release(Recipe::Mutex, "one", "a test").await.expect("broken");
    assert_eq!(released, Released::ByForce);

    let next = soon("the next waiter acquires", coordinator.mutex("one").lock()).await.expect("locked");
    assert!(next.fencing_token() > guard.fencing_token(), "the higher token fences off the old holder");

    fixture.service.heal().await;
    let reason = soon("the loss is reported", guard.lost()).await;
    assert_ne!(reason, LossReason::Released);
    assert!(guard.release().await.expect_err("lost").loss_reason().is_some());
    assert!(next.is_held(), "the stale release does not affect the new holder");

    next.release().await.expect("released");
    acquire_and_release("the old holder can lock again", cut.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn force_release_racing_with_release_does_not_evict_the_next_holder(fixture: Fixture) {
    const ROUNDS: usize = 20;
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let admin = fixture.coordinator().await.admin();

    for round in 0..ROUNDS {
        let guard = coordinator.mutex("one").lock().await.expect("locked");
        let token = guard.fencing_token();
        let waiting = spawn_lock(other.mutex("one"));
        observer.wait_for_len("one", 2).await;
        let entry = ids(&coordinator, "one").await[0];

        // The normal and the forced release take turns going first.
        let head_start = Duration::from_micros(100 * round as u64);
        let is_asked = round % 4 < 2;
        let admin = admin.clone().grace(if is_asked { TEST_TIMEOUT } else { Duration::ZERO });
        let by_entry = admin.force_release_entry(Recipe::Mutex, "one", entry, "a test");

        let released = async {
            if round % 2 == 0 {
                tokio::time::sleep(head_start).await;
            }
            guard.release().await
        };
        let broken = async {
            if round % 2 == 1 {
                tokio::time::sleep(head_start).await;
            }
            by_entry.await
        };

        let (released, broken) = soon("both end", async { futures::join!(released, broken) }).await;
        let broken = broken.expect("answered");
        match &released {
            Ok(()) => assert!(!is_asked || broken != Released::ByForce, "round {round}"),
            Err(error) if error.kind() == ErrorKind::Lost => {
                assert!(error.loss_reason().is_some_and(is_forced_loss), "round {round}: {error}");
                assert_eq!((is_asked, broken), (false, Released::ByForce), "round {round}");
            }
            Err(error) => panic!("round {round}: {error}"),
        }

        let next = granted("the next waiter acquires", waiting).await;
        assert!(next.fencing_token() > token);
        let listed = other.admin().contenders(Recipe::Mutex, "one").await.expect("listed");
        let details = listed[0].details.as_ref().expect("created by leasehold");
        assert_eq!((listed.len(), &details.released_by_force), (1, &None), "round {round}");
        assert!(next.is_held(), "round {round}: the next holder is not affected");
        next.release().await.expect("the lock is still held");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn an_evicted_waiter_rejoins_the_back_of_the_queue(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let one = fixture.coordinator().await;
    let other = fixture.coordinator().await;

    let held = coordinator.mutex("one").lock().await.expect("locked");
    let first = spawn_lock(one.mutex("one"));
    observer.wait_for_len("one", 2).await;
    let second = spawn_lock(other.mutex("one"));
    observer.wait_for_len("one", 3).await;

    let before = ids(&coordinator, "one").await;
    let removed = before[1];
    let released = coordinator.admin().force_release_entry(Recipe::Mutex, "one", removed, "a test").await;
    assert_eq!(released.expect("removed"), Released::ByForce);

    wait_until("the waiter enqueues again", async || ids(&coordinator, "one").await.len() == 3).await;
    let after = ids(&coordinator, "one").await;
    assert_eq!(after[..2], [before[0], before[2]], "the others stay in their places");
    assert!(!before.contains(&after[2]), "the waiter has a new entry at the end");
    assert!(held.is_held());

    held.release().await.expect("released");
    let next = granted("the second waiter is granted", second).await;
    assert!(!first.is_finished());
    next.release().await.expect("released");
    release_when_granted("the removed waiter is granted last", first).await;
    fixture.wait_until_empty().await;
}
