//! Scenarios in which an entry has an owner, but possibly no guard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::helpers::{LONG, NAME, lingering_cohort};
use super::scenario::{Scenario, run_scenarios};
use super::slow_enqueue::SlowEnqueues;
use crate::contract::TestService;
use crate::fixture::{Fixture, acquire_and_release, release_when_granted, soon, spawn};
use crate::hooks::HookedBackend;
use crate::recipes::helpers::spawn_lock;

pub(super) async fn entries_in_use_are_not_removed_as_orphans(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        Fixture::with_session_kills,
        [
            every_recipe_keeps_its_entry,
            entries_are_kept_in_every_layout,
            a_second_coordinator_keeps_its_entry,
            a_minimum_hold_keeps_its_entry,
            a_lingering_cohort_keeps_its_entry,
            an_enqueue_in_flight_keeps_its_entry,
            a_hold_abandoned_by_a_shutdown_keeps_its_entry,
        ]
    );
}

/// Waits for `count` entries and asserts that they last longer than an orphaned entry would.
async fn assert_entries_stay(scenario: &Scenario, count: usize) {
    scenario.wait_for_entries(count).await;
    let before = scenario.list_keys().await;
    sleep(scenario.ttl()).await;
    assert_eq!(scenario.list_keys().await, before, "the entries stay");
}

async fn every_recipe_keeps_its_entry(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let reader =
        coordinator.rw_lock(NAME).write().await.expect("locked").downgrade().await.expect("downgraded");
    let permit = coordinator.semaphore(NAME, 3).acquire_many(2).await.expect("acquired");
    let leadership = coordinator.election(NAME).value("old").campaign().await.expect("elected");
    leadership.set_value("new").await.expect("published");
    let member = coordinator.group(NAME).join("member").await.expect("joined");
    let barrier = coordinator.double_barrier(NAME, 2);
    let entering = spawn(async move { barrier.enter().await });
    assert_entries_stay(scenario, 5).await;
    assert!(reader.is_held() && permit.is_held() && leadership.is_held() && member.is_held());
    assert!(!entering.is_finished(), "the party still waits");
}

async fn entries_are_kept_in_every_layout(scenario: &Scenario) {
    let mut guards = Vec::new();
    for mutex in scenario.mutex_in_each_layout(&scenario.coordinator().await) {
        guards.push(mutex.lock().await.expect("locked"));
    }
    assert_entries_stay(scenario, 1).await;
    for guard in guards {
        guard.release().await.expect("the hold has lasted");
    }
}

/// The coordinators share a backend and a queue.
async fn a_second_coordinator_keeps_its_entry(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let second = scenario.coordinator_from(coordinator.to_builder()).await;
    let guard = coordinator.mutex(NAME).lock().await.expect("locked");
    let waiting = spawn_lock(second.mutex(NAME));
    assert_entries_stay(scenario, 2).await;
    guard.release().await.expect("the hold has lasted");
    release_when_granted("the waiter is granted", waiting).await;
}

async fn a_minimum_hold_keeps_its_entry(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    drop(coordinator.mutex("dropped").min_hold(LONG).lock().await.expect("locked"));
    let releasing =
        spawn(coordinator.mutex("released").min_hold(LONG).lock().await.expect("locked").release());
    assert_entries_stay(scenario, 2).await;
    assert!(!releasing.is_finished(), "the release is pending");
}

async fn a_lingering_cohort_keeps_its_entry(scenario: &Scenario) {
    let mutex = scenario.coordinator().await.mutex(NAME).cohort(lingering_cohort());
    let order = mutex.lock().await.expect("locked").fencing_token().order();
    assert_entries_stay(scenario, 1).await;
    assert_eq!(mutex.lock().await.expect("locked").fencing_token().order(), order);
}

async fn an_enqueue_in_flight_keeps_its_entry(scenario: &Scenario) {
    let enqueues = SlowEnqueues::default();
    let backend = HookedBackend::new(scenario.service.backend(), enqueues.clone());
    let locking = spawn_lock(scenario.coordinator_from(scenario.builder_with(backend)).await.mutex(NAME));
    assert_entries_stay(scenario, 1).await;
    enqueues.deliver_replies();
    release_when_granted("the entry still exists", locking).await;
}

/// The work may still be running, so the lock stays blocked until the session ends a TTL later.
async fn a_hold_abandoned_by_a_shutdown_keeps_its_entry(scenario: &Scenario) {
    let coordinator = scenario.connect(scenario.builder()).await;
    let rival = scenario.direct_coordinator().await;
    let guard = coordinator.mutex(NAME).lock().await.expect("locked");
    let start = Instant::now();
    coordinator.shutdown(Duration::ZERO).await.expect_err("a guard remains");
    soon("the holder is notified", guard.lost()).await;
    acquire_and_release("the session ends", rival.mutex(NAME).lock()).await;
    assert!(start.elapsed() >= scenario.ttl(), "freed after only {:?}", start.elapsed());
}
