//! Cases for fairness towards contenders outside the cohort.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::backend::{KeyKind, Mode};
use leasehold_core::cohort::CohortConfig;
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::{LONG, spawn_turn, unlimited_cohort};
use crate::fixture::{Fixture, acquire_and_release, granted, soon};
use crate::recipes::helpers::ForeignEntry;

/// Counts the turns that begin after an outside contender's enqueue returns and before its entry
/// reaches the head.
pub(super) async fn other_contenders_wait_at_most_max_turns(fixture: Fixture) {
    const MAX_TURNS: u32 = 5;
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;

    for linger in [Duration::ZERO, LONG] {
        let mutex = coordinator
            .mutex("one")
            .cohort(CohortConfig::new().max_turns(MAX_TURNS).max_time(LONG).linger(linger));
        // With a single task, the lock sometimes lingers. With four, a task is always waiting.
        for tasks in [1, 4] {
            let (turns, mut turn_count) = watch::channel(0_u32);
            let enough = Arc::new(AtomicBool::new(false));
            let mut workers = JoinSet::new();
            for _ in 0..tasks {
                let mutex = mutex.clone();
                let turns = turns.clone();
                let enough = enough.clone();
                workers.spawn(async move {
                    while !enough.load(Ordering::SeqCst) {
                        let guard = mutex.lock().await.expect("locked");
                        turns.send_modify(|turns| *turns += 1);
                        yield_now().await;
                        drop(guard);
                    }
                });
            }

            for _ in 0..10 {
                // Enqueue the outside contender only once the cohort is taking turns.
                turn_count.mark_unchanged();
                soon("a turn begins", turn_count.changed()).await.expect("the sender is alive");
                let other =
                    ForeignEntry::enqueue(observer.queue_of(KeyKind::Mutex, "one"), Mode::Exclusive).await;

                let before = *turn_count.borrow();
                soon("the outside contender reaches the head", other.wait_until_first()).await;
                let waited = *turn_count.borrow() - before;
                assert!(waited <= MAX_TURNS, "waited for {waited} turns");
                other.remove().await;
            }

            enough.store(true, Ordering::SeqCst);
            soon("the workers end", workers.join_all()).await;
        }
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn lingering_ends_when_another_contender_enqueues(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());
    let plain = other.mutex("one");

    let mut last = None;
    for round in 0..10 {
        let guard = mutex.lock().await.expect("locked");
        assert!(last < Some(guard.fencing_token()));
        guard.release().await.expect("released");
        if round % 2 == 0 {
            // In every second round, let the lock linger for a while first.
            sleep(Duration::from_millis(100)).await;
        }

        let guard = soon("the cohort releases", plain.lock()).await.expect("locked");
        last = Some(guard.fencing_token());
        guard.release().await.expect("released");
    }

    // The cohort also stops lingering for an outside task in the same process.
    drop(mutex.lock().await.expect("locked"));
    acquire_and_release("the cohort releases", coordinator.mutex("one").lock()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn lingering_ends_on_a_release_request(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());

    drop(mutex.lock().await.expect("locked"));
    assert_eq!(other.admin().ask_to_release(Recipe::Mutex, "one", "a test").await.expect("answered"), 1);
    fixture.wait_until_empty().await;

    // The task with the turn receives the request. The hold ends with this turn, even if tasks
    // wait.
    let guard = mutex.lock().await.expect("locked");
    let waiting = spawn_turn(&mutex);
    assert_eq!(other.admin().ask_to_release(Recipe::Mutex, "one", "a test").await.expect("answered"), 1);
    assert_eq!(soon("the holder receives the request", guard.asked_to_release()).await, "a test");
    assert!(guard.is_held() && guard.is_asked_to_release());

    let asked = guard.fencing_token();
    guard.release().await.expect("released");
    let next = granted("the waiter succeeds", waiting).await;
    assert!(next.fencing_token().order() > asked.order() && !next.is_asked_to_release());

    drop((next, mutex));
    fixture.wait_until_empty().await;
}

pub(super) async fn an_uncontended_cohort_lingers_beyond_max_time(fixture: Fixture) {
    const MAX_TIME: Duration = Duration::from_millis(600);
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(CohortConfig::new().max_time(MAX_TIME).linger(LONG));

    let lingers = async {
        loop {
            let before = mutex.lock().await.expect("locked").fencing_token();
            sleep(MAX_TIME * 2).await;
            let after = mutex.lock().await.expect("locked").fencing_token();
            assert!(after > before);

            // If the service replies too late, the cohort is right to release the lock, so try
            // again.
            if after.order() == before.order() {
                return;
            }
        }
    };
    soon("the check for other contenders returns in time", lingers).await;

    drop(mutex);
    fixture.wait_until_empty().await;
}
