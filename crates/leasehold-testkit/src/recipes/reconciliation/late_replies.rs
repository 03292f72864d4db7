//! Scenarios in which the former server confirms a write that the restored server does not have.
//!
//! The reply does the most harm if it arrives after the session has read the restored state. To
//! arrange that, we first let an earlier request time out, which makes the backend reconnect. On a
//! busy machine, the write may also time out and be retried, so the scenarios accept both outcomes.

use std::sync::Arc;

use leasehold_core::{Coordinator, Held};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::helpers::NAME;
use super::scenario::{Scenario, run_scenarios};
use crate::contract::TestService;
use crate::fixture::{Fixture, WATCH_SETUP_TIME, granted, joined, soon, spawn};
use crate::recipes::helpers::spawn_lock;

pub(super) async fn clients_recover_from_stale_replies_after_a_restore(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        Fixture::with_disconnects,
        [
            a_holder_without_an_entry_is_notified,
            a_waiter_whose_entry_was_rolled_back_still_acquires,
            a_rolled_back_write_is_reported_as_a_change
        ]
    );
}

/// Spawns `request`, and restores an earlier backup once the request `is_applied`. Then delivers
/// the reply.
async fn with_a_late_reply<T>(
    scenario: &Scenario,
    coordinator: &Coordinator,
    request: impl FnOnce() -> JoinHandle<T>,
    is_applied: impl AsyncFn() -> bool,
) -> JoinHandle<T> {
    let unrelated = coordinator.register("unrelated");
    scenario.back_up().await;
    // A connection for notifications then has no held data, and breaks with the server.
    scenario.drop_notifications().await;
    scenario.hold_replies().await;
    let earlier = unrelated.clone();
    let earlier_request = spawn(async move { earlier.read().await });
    sleep(scenario.request_timeout() * 3 / 4).await;
    let request = request();
    scenario.poll_until("the request arrives", async || request.is_finished() || is_applied().await).await;
    let _ = joined("the earlier request ends", earlier_request).await;
    scenario.restore().await;
    // Some backends keep the old connection, so the read may not return before the late reply.
    let _ = timeout(scenario.request_timeout() / 4, unrelated.read()).await;
    sleep(WATCH_SETUP_TIME).await;
    scenario.heal().await;
    request
}

/// Waits until the holder is notified of a loss, or the server has `count` entries.
async fn expect_loss_or_entries(scenario: &Scenario, held: &Held, count: usize) {
    let agrees = async || !held.is_held() || scenario.entry_count().await == count;
    scenario.poll_until("a holder without an entry is notified", agrees).await;
}

/// The first permit keeps the session's cached state of the queue in use.
async fn a_holder_without_an_entry_is_notified(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let semaphore = coordinator.semaphore(NAME, 2);
    let first = semaphore.acquire().await.expect("acquired");
    let acquire = || spawn(async move { semaphore.acquire().await });
    let acquiring =
        with_a_late_reply(scenario, &coordinator, acquire, async || scenario.entry_count().await == 2).await;
    let second = granted("a permit is free", acquiring).await;
    expect_loss_or_entries(scenario, &second, 2).await;
    assert!(first.is_held(), "an entry in the backup stays held");
}

/// The first waiter keeps the session's cached state of the queue in use.
async fn a_waiter_whose_entry_was_rolled_back_still_acquires(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let guard = scenario.direct_coordinator().await.mutex(NAME).lock().await.expect("locked");
    let first = spawn_lock(coordinator.mutex(NAME));
    scenario.wait_for_entries(2).await;
    let lock = || spawn_lock(coordinator.mutex(NAME));
    let second =
        with_a_late_reply(scenario, &coordinator, lock, async || scenario.entry_count().await == 3).await;
    sleep(WATCH_SETUP_TIME).await;
    drop(guard);
    drop(granted("the first waiter is granted", first).await);
    let guard = granted("the second waiter is granted", second).await;
    expect_loss_or_entries(scenario, &guard, 1).await;
}

async fn a_rolled_back_write_is_reported_as_a_change(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let register = coordinator.register(NAME);
    let write = || {
        let register = register.clone();
        spawn(async move { register.write("forgotten").await })
    };
    let writing =
        with_a_late_reply(scenario, &coordinator, write, async || scenario.is_register_stored().await).await;
    if let Ok(version) = joined("the write ends", writing).await {
        assert_eq!(soon("the change is reported", register.changed(version)).await.expect("read"), None);
    }
}
