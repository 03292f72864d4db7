//! Scenarios in which notifications stop permanently, while requests still work.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::backend::KeyKind;
use tokio::time::sleep;

use super::helpers::{NAME, expect_entry_removed, lingering_cohort, wait_for_leader, wait_for_members};
use super::scenario::{Scenario, run_scenarios};
use crate::contract::TestService;
use crate::fixture::{
    Fixture, WATCH_SETUP_TIME, acquire_and_release, granted, release_when_granted, soon, spawn,
};
use crate::is_busy;
use crate::recipes::helpers::{spawn_lock, spawn_read};

pub(super) async fn holders_detect_lock_loss_without_notifications(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        Fixture::with_session_kills,
        [
            a_holder_notices_the_removal_of_its_entry,
            a_holder_notices_a_forced_release,
            a_cohort_notices_the_removal_of_its_entry,
            a_leader_notices_the_removal_of_its_entry,
        ]
    );
}

pub(super) async fn waiters_make_progress_without_notifications(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        Fixture::with_session_kills,
        [
            waiters_for_a_mutex_are_granted_in_order,
            waiters_in_each_layout_are_granted,
            a_reader_is_granted_after_a_downgrade,
            all_waiters_get_their_permits,
            the_next_candidate_leads,
            a_lingering_cohort_yields_to_a_waiter,
            a_register_change_is_reported,
            a_lifted_barrier_is_open,
            a_latch_at_zero_is_open,
            parties_enter_and_leave_a_double_barrier,
            an_observer_follows_the_leader,
            an_observer_follows_the_members,
            answers_are_current,
        ]
    );
}

async fn a_holder_notices_the_removal_of_its_entry(scenario: &Scenario) {
    let guard = scenario.coordinator().await.mutex(NAME).lock().await.expect("locked");
    scenario.drop_notifications().await;
    scenario.service.remove_queue(&scenario.path(NAME)).await;
    expect_entry_removed(&guard).await;
}

async fn a_holder_notices_a_forced_release(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let operator = scenario.direct_coordinator().await;
    let guard = coordinator.mutex(NAME).lock().await.expect("locked");
    scenario.drop_notifications().await;
    let admin = operator.admin().grace(Duration::ZERO);
    admin.force_release(Recipe::Mutex, NAME, "a test").await.expect("released");
    let _next = soon("the lock is free", operator.mutex(NAME).lock()).await.expect("locked");
    soon("the holder is notified", guard.lost()).await;
}

async fn a_cohort_notices_the_removal_of_its_entry(scenario: &Scenario) {
    let mutex = scenario.coordinator().await.mutex(NAME).cohort(lingering_cohort());
    let turn = mutex.lock().await.expect("locked");
    scenario.drop_notifications().await;
    scenario.service.remove_queue(&scenario.path(NAME)).await;
    expect_entry_removed(&turn).await;
}

async fn a_leader_notices_the_removal_of_its_entry(scenario: &Scenario) {
    let leadership =
        scenario.coordinator().await.election(NAME).value("leader").campaign().await.expect("elected");
    scenario.drop_notifications().await;
    scenario.service.remove_queue(&scenario.path_of(KeyKind::Election, NAME)).await;
    expect_entry_removed(&leadership).await;
}

/// The first waiter arrives before the fault, and the second during it.
async fn waiters_for_a_mutex_are_granted_in_order(scenario: &Scenario) {
    let coordinators = [scenario.coordinator().await, scenario.coordinator().await];
    let guard = scenario.direct_coordinator().await.mutex(NAME).lock().await.expect("locked");
    let first = spawn_lock(coordinators[0].mutex(NAME));
    scenario.wait_for_entries(2).await;
    scenario.drop_notifications().await;
    let second = spawn_lock(coordinators[1].mutex(NAME));
    scenario.wait_for_entries(3).await;
    sleep(WATCH_SETUP_TIME).await;
    guard.release().await.expect("released");
    let guard = granted("the first waiter is granted", first).await;
    assert!(!second.is_finished(), "the second waiter still waits");
    guard.release().await.expect("released");
    release_when_granted("the second waiter is granted", second).await;
}

async fn waiters_in_each_layout_are_granted(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let mut guards = Vec::new();
    for mutex in scenario.mutex_in_each_layout(&rival) {
        guards.push(mutex.lock().await.expect("locked"));
    }
    let waiting: Vec<_> = scenario.mutex_in_each_layout(&coordinator).into_iter().map(spawn_lock).collect();
    scenario.drop_notifications().await;
    drop(guards);
    for waiting in waiting {
        release_when_granted("the waiter is granted", waiting).await;
    }
}

async fn a_reader_is_granted_after_a_downgrade(scenario: &Scenario) {
    let writer = scenario.direct_coordinator().await.rw_lock(NAME).write().await.expect("locked");
    let waiting = spawn_read(scenario.coordinator().await.rw_lock(NAME));
    scenario.wait_for_entries(2).await;
    scenario.drop_notifications().await;
    let downgraded = writer.downgrade().await.expect("downgraded");
    let _reader = granted("the reader is granted", waiting).await;
    assert!(downgraded.is_held());
}

/// A single release grants all waiters.
async fn all_waiters_get_their_permits(scenario: &Scenario) {
    const LIMIT: u32 = 3;
    let all = scenario
        .direct_coordinator()
        .await
        .semaphore(NAME, LIMIT)
        .acquire_many(LIMIT)
        .await
        .expect("acquired");
    let mut waiting = Vec::new();
    for _ in 0..LIMIT {
        let semaphore = scenario.coordinator().await.semaphore(NAME, LIMIT);
        waiting.push(spawn(async move { semaphore.acquire().await }));
    }
    scenario.wait_for_entries(1 + waiting.len()).await;
    scenario.drop_notifications().await;
    all.release().await.expect("released");
    let mut permits = Vec::new();
    for waiting in waiting {
        permits.push(granted("the waiter gets a permit", waiting).await);
    }
    assert!(permits.iter().all(|permit| permit.is_held()));
}

async fn the_next_candidate_leads(scenario: &Scenario) {
    let leadership =
        scenario.direct_coordinator().await.election(NAME).value("first").campaign().await.expect("elected");
    let election = scenario.coordinator().await.election(NAME).value("next");
    let waiting = spawn(async move { election.campaign().await });
    scenario.wait_for_entries(2).await;
    scenario.drop_notifications().await;
    leadership.release().await.expect("released");
    release_when_granted("the next candidate leads", waiting).await;
}

/// The cohort must notice the waiter, because its idle entry would block the lock.
async fn a_lingering_cohort_yields_to_a_waiter(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let mutex = coordinator.mutex(NAME).cohort(lingering_cohort());
    drop(mutex.lock().await.expect("locked"));
    scenario.drop_notifications().await;
    acquire_and_release("the cohort releases the lock", rival.mutex(NAME).lock()).await;
}

async fn a_register_change_is_reported(scenario: &Scenario) {
    let register = scenario.coordinator().await.register(NAME);
    let theirs = scenario.direct_coordinator().await.register(NAME);
    let version = register.write("old").await.expect("written");
    let waiting = spawn(async move { register.changed(version).await });
    scenario.drop_notifications().await;
    theirs.write("new").await.expect("written");
    assert_eq!(granted("the change is reported", waiting).await.expect("the register exists").value, "new");
}

async fn a_lifted_barrier_is_open(scenario: &Scenario) {
    let barrier = scenario.coordinator().await.barrier(NAME);
    let theirs = scenario.direct_coordinator().await.barrier(NAME);
    barrier.set().await.expect("set");
    let waiting = spawn(async move { barrier.wait().await });
    scenario.drop_notifications().await;
    theirs.lift().await.expect("lifted");
    granted("the barrier is open", waiting).await;
}

async fn a_latch_at_zero_is_open(scenario: &Scenario) {
    let latch = scenario.coordinator().await.latch(NAME, 1);
    let theirs = scenario.direct_coordinator().await.latch(NAME, 1);
    let waiting = spawn(async move { latch.wait().await });
    scenario.drop_notifications().await;
    theirs.count_down().await.expect("counted");
    granted("the latch is open", waiting).await;
}

async fn parties_enter_and_leave_a_double_barrier(scenario: &Scenario) {
    let barrier = scenario.coordinator().await.double_barrier(NAME, 2);
    let theirs = scenario.direct_coordinator().await.double_barrier(NAME, 2);
    let entering = spawn(async move { barrier.enter().await });
    scenario.wait_for_entries(1).await;
    scenario.drop_notifications().await;
    let second = soon("the second party enters", theirs.enter()).await.expect("entered");
    let leaving = spawn(granted("the first party enters", entering).await.leave());
    sleep(WATCH_SETUP_TIME).await;
    soon("the second party leaves", second.leave()).await.expect("left");
    granted("the first party leaves", leaving).await;
}

async fn an_observer_follows_the_leader(scenario: &Scenario) {
    let mut stream = scenario.coordinator().await.election(NAME).watch().expect("a valid name");
    let election = scenario.direct_coordinator().await.election(NAME).value("old");
    wait_for_leader(&mut stream, None).await;
    scenario.drop_notifications().await;
    let leadership = election.campaign().await.expect("elected");
    wait_for_leader(&mut stream, Some("old")).await;
    leadership.set_value("new").await.expect("published");
    wait_for_leader(&mut stream, Some("new")).await;
    leadership.release().await.expect("released");
    wait_for_leader(&mut stream, None).await;
}

async fn an_observer_follows_the_members(scenario: &Scenario) {
    let mut stream = scenario.coordinator().await.group(NAME).watch().expect("a valid name");
    let group = scenario.direct_coordinator().await.group(NAME);
    wait_for_members(&mut stream, &[]).await;
    scenario.drop_notifications().await;
    let member = group.join("old").await.expect("joined");
    wait_for_members(&mut stream, &["old"]).await;
    member.set_value("new").await.expect("changed");
    wait_for_members(&mut stream, &["new"]).await;
    member.release().await.expect("released");
    wait_for_members(&mut stream, &[]).await;
}

async fn answers_are_current(scenario: &Scenario) {
    let asker = scenario.coordinator().await;
    let other = scenario.direct_coordinator().await;
    let guard = other.mutex(NAME).lock().await.expect("locked");

    // Give the asker every reason to cache the old state.
    let mut leaders = asker.election(NAME).watch().expect("a valid name");
    let mut members = asker.group(NAME).watch().expect("a valid name");
    wait_for_leader(&mut leaders, None).await;
    wait_for_members(&mut members, &[]).await;
    assert!(asker.election(NAME).leader().await.expect("answered").is_none());
    assert!(is_busy(asker.mutex(NAME).try_lock().await));
    scenario.drop_notifications().await;

    let _leadership = other.election(NAME).campaign().await.expect("elected");
    assert!(asker.election(NAME).leader().await.expect("answered").is_some(), "the leader was missed");

    let _member = other.group(NAME).join("").await.expect("joined");
    assert_eq!(asker.group(NAME).members().await.expect("answered").len(), 1);

    guard.release().await.expect("released");
    asker.mutex(NAME).try_lock().await.expect("the lock is free").release().await.expect("released");
}
