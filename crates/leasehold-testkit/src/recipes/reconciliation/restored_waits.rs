//! Scenarios in which a restore brings back the state that a waiter waits for.

use std::sync::Arc;

use leasehold_core::ErrorKind;

use super::helpers::{NAME, expect_entry_removed, wait_for_leader, wait_for_members};
use super::scenario::{Scenario, run_scenarios};
use crate::contract::TestService;
use crate::fixture::{
    Fixture, assert_fails, granted, joined, next_matching, spawn, wait_until, write_after_outage,
};
use crate::recipes::helpers::{spawn_lock, spawn_read};

pub(super) async fn waiters_resync_after_a_backup_is_restored(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        Fixture::with_restores,
        [
            a_waiter_requeues_if_its_entry_is_rolled_back,
            a_reader_requeues_if_its_entry_is_rolled_back,
            a_register_watch_shows_the_older_value,
            a_register_watch_shows_a_new_value_with_a_repeated_version,
            a_waiter_fails_if_its_barrier_is_rolled_back,
            a_waiter_fails_if_a_latch_reset_is_rolled_back,
            a_watcher_sees_the_older_value,
            an_observer_sees_the_older_members,
        ]
    );
}

async fn a_waiter_requeues_if_its_entry_is_rolled_back(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    scenario.back_up().await;
    let guard = rival.mutex(NAME).lock().await.expect("locked");
    let waiting = spawn_lock(coordinator.mutex(NAME));
    scenario.wait_for_entries(2).await;
    scenario.restore().await;
    let _next = granted("the waiter gets the free lock", waiting).await;
    assert_eq!(scenario.entry_count().await, 1, "the new holder has an entry");
    expect_entry_removed(&guard).await;
}

/// The writer's entry is in the backup, so only the reader's own entry changes.
async fn a_reader_requeues_if_its_entry_is_rolled_back(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let writer = rival.rw_lock(NAME).write().await.expect("locked");
    scenario.back_up().await;
    let waiting = spawn_read(coordinator.rw_lock(NAME));
    scenario.wait_for_entries(2).await;
    scenario.restore().await;
    scenario.wait_for_entries(2).await;
    assert!(writer.is_held() && !waiting.is_finished(), "the reader still waits for the writer");
    drop(writer);
    drop(granted("the reader gets the free lock", waiting).await);
}

/// The version repeats on a service that counts the writes of each register.
async fn a_register_watch_shows_a_new_value_with_a_repeated_version(scenario: &Scenario) {
    let register = scenario.coordinator().await.register(NAME);
    let mut watch = register.watch().expect("a valid name");
    register.write("old").await.expect("written");
    scenario.back_up().await;
    register.write("forgotten").await.expect("written");
    let _ = next_matching(&mut watch, "the first value", |_| true).await;
    scenario.restore().await;
    write_after_outage("the next write", &register, "new").await;
    let _ = next_matching(&mut watch, "the new value", |seen| {
        seen.as_ref().expect("read").as_ref().is_some_and(|seen| seen.value == "new")
    })
    .await;
}

async fn a_register_watch_shows_the_older_value(scenario: &Scenario) {
    let register = scenario.coordinator().await.register(NAME);
    let mut watch = register.watch().expect("a valid name");
    let mut wait_for = async |value: &str| {
        next_matching(&mut watch, &format!("the register is {value:?}"), |seen| {
            seen.as_ref().expect("read").as_ref().is_some_and(|seen| seen.value == value)
        })
        .await
    };

    register.write("old").await.expect("written");
    scenario.back_up().await;
    let version = register.write("new").await.expect("written");
    let _ = wait_for("new").await;

    let changed = spawn({
        let register = register.clone();
        async move { register.changed(version).await }
    });

    let _ = tokio::join!(scenario.restore(), wait_for("old"));
    let changed = joined("the change is reported", changed).await.expect("read");
    assert_eq!(changed.expect("the register exists").value, "old");
}

async fn a_waiter_fails_if_its_barrier_is_rolled_back(scenario: &Scenario) {
    let (coordinator, calls) = scenario.counting_coordinator().await;
    let barrier = scenario.track(coordinator).barrier(NAME);
    scenario.back_up().await;
    barrier.set().await.expect("set");
    let waiting = spawn(async move { barrier.wait().await });
    wait_until("the wait has begun", async || calls.register_waits() > 0).await;
    scenario.restore().await;
    assert_fails(joined("the wait ends", waiting).await, ErrorKind::Indeterminate);
}

async fn a_waiter_fails_if_a_latch_reset_is_rolled_back(scenario: &Scenario) {
    let (coordinator, calls) = scenario.counting_coordinator().await;
    let latch = scenario.track(coordinator).latch(NAME, 1);
    latch.count_down().await.expect("counted");
    scenario.back_up().await;
    assert!(latch.reset().await.expect("reset"));
    let waiting = spawn(async move { latch.wait().await });
    wait_until("the wait has begun", async || calls.register_waits() > 0).await;
    scenario.restore().await;
    assert_fails(joined("the wait ends", waiting).await, ErrorKind::Indeterminate);
}

async fn a_watcher_sees_the_older_value(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let leader = scenario.direct_coordinator().await;
    let mut stream = coordinator.election(NAME).watch().expect("a valid name");
    let leadership = leader.election(NAME).value("old").campaign().await.expect("elected");
    scenario.back_up().await;
    leadership.set_value("new").await.expect("published");
    wait_for_leader(&mut stream, Some("new")).await;
    tokio::join!(scenario.restore(), wait_for_leader(&mut stream, Some("old")));
    assert!(leadership.is_held(), "an entry in the backup stays held");
}

async fn an_observer_sees_the_older_members(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let members = scenario.direct_coordinator().await;
    let mut stream = coordinator.group(NAME).watch().expect("a valid name");
    let _stays = members.group(NAME).join("stays").await.expect("joined");
    scenario.back_up().await;
    let forgotten = members.group(NAME).join("forgotten").await.expect("joined");
    wait_for_members(&mut stream, &["stays", "forgotten"]).await;
    tokio::join!(scenario.restore(), wait_for_members(&mut stream, &["stays"]));
    expect_entry_removed(&forgotten).await;
}
