//! Scenarios in which a restore removes a held entry, or brings a released entry back.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use leasehold_core::{Mutex, MutexGuard};

use super::helpers::{NAME, expect_entry_removed, lingering_cohort};
use super::scenario::{Scenario, run_scenarios};
use crate::contract::TestService;
use crate::fixture::{Fixture, soon};
use crate::recipes::helpers::spawn_lock;

pub(super) async fn locks_are_reconciled_after_a_backup_is_restored(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        Fixture::with_restores,
        [
            a_restore_rolls_back_a_write,
            a_holder_is_notified_if_its_entry_is_rolled_back,
            a_cohort_is_notified_if_its_entry_is_rolled_back,
            a_released_entry_does_not_block_another_session,
            a_released_entry_does_not_block_its_former_holder,
            a_released_entry_is_not_mistaken_for_the_next_hold,
            the_entry_of_a_cancelled_waiter_is_removed,
            released_entries_of_all_recipes_are_removed,
        ]
    );
}

async fn lock_all(what: &str, mutexes: &[Mutex]) -> Vec<MutexGuard> {
    soon(what, try_join_all(mutexes.iter().map(Mutex::lock))).await.expect(what)
}

async fn release_all(guards: Vec<MutexGuard>) {
    try_join_all(guards.into_iter().map(MutexGuard::release)).await.expect("released");
}

/// Tests the test service. Without a real loss of data, the remaining scenarios prove nothing.
async fn a_restore_rolls_back_a_write(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    scenario.back_up().await;
    coordinator.register(NAME).write("forgotten").await.expect("written");
    assert!(scenario.is_register_stored().await);
    scenario.restore().await;
    assert!(!scenario.is_register_stored().await, "the write survived the restore");
}

async fn a_holder_is_notified_if_its_entry_is_rolled_back(scenario: &Scenario) {
    let mutexes = scenario.mutex_in_each_layout(&scenario.coordinator().await);
    scenario.back_up().await;
    let guards = lock_all("the lock is free", &mutexes).await;
    scenario.restore().await;
    join_all(guards.iter().map(|guard| expect_entry_removed(guard))).await;
    lock_all("the holder locks again", &mutexes).await;
}

async fn a_cohort_is_notified_if_its_entry_is_rolled_back(scenario: &Scenario) {
    let mutex = scenario.coordinator().await.mutex(NAME).cohort(lingering_cohort());
    scenario.back_up().await;
    let turn = mutex.lock().await.expect("locked");
    scenario.restore().await;
    expect_entry_removed(&turn).await;
    let _next = soon("the cohort locks again", mutex.lock()).await.expect("locked");
    assert_eq!(scenario.entry_count().await, 1, "the next turn has an entry");
}

async fn a_released_entry_does_not_block_another_session(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let guards = lock_all("the lock is free", &scenario.mutex_in_each_layout(&coordinator)).await;
    scenario.back_up().await;
    release_all(guards).await;
    scenario.restore().await;
    lock_all("another session locks", &scenario.mutex_in_each_layout(&rival)).await;
    scenario.wait_for_entries(0).await;
}

async fn a_released_entry_does_not_block_its_former_holder(scenario: &Scenario) {
    let mutexes = scenario.mutex_in_each_layout(&scenario.coordinator().await);
    let guards = lock_all("the lock is free", &mutexes).await;
    scenario.back_up().await;
    release_all(guards).await;
    scenario.restore().await;
    lock_all("the former holder locks again", &mutexes).await;
    scenario.wait_for_entries(0).await;
}

/// A backend may store both entries under the same key.
async fn a_released_entry_is_not_mistaken_for_the_next_hold(scenario: &Scenario) {
    let mutexes = scenario.mutex_in_each_layout(&scenario.coordinator().await);
    let guards = lock_all("the lock is free", &mutexes).await;
    scenario.back_up().await;
    release_all(guards).await;
    let guards = lock_all("the lock is free again", &mutexes).await;
    scenario.restore().await;
    join_all(guards.iter().map(|guard| expect_entry_removed(guard))).await;
    scenario.wait_for_entries(0).await;
    lock_all("the holder locks again", &mutexes).await;
}

async fn the_entry_of_a_cancelled_waiter_is_removed(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let guard = rival.mutex(NAME).lock().await.expect("locked");
    let waiting = spawn_lock(coordinator.mutex(NAME));
    scenario.wait_for_entries(2).await;
    scenario.back_up().await;
    waiting.abort();
    scenario.wait_for_entries(1).await;
    scenario.restore().await;
    scenario.wait_for_entries(1).await;
    assert!(guard.is_held(), "an entry in the backup stays held");
}

async fn released_entries_of_all_recipes_are_removed(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let guards = (
        coordinator.rw_lock(NAME).read().await.expect("locked"),
        coordinator.semaphore(NAME, 2).acquire().await.expect("acquired"),
        coordinator.election(NAME).value("leader").campaign().await.expect("elected"),
        coordinator.group(NAME).join("member").await.expect("joined"),
        coordinator.double_barrier(NAME, 1).enter().await.expect("entered"),
    );
    scenario.back_up().await;
    drop(guards);
    scenario.wait_for_entries(0).await;
    scenario.restore().await;
    scenario.wait_for_entries(0).await;
}
