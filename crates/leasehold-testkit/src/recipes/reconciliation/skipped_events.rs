//! Scenarios in which a watch skips events, and then continues without a sign of the gap.

use std::sync::Arc;

use tokio::time::sleep;

use super::helpers::NAME;
use super::scenario::{Scenario, run_scenarios};
use crate::contract::TestService;
use crate::fixture::{Fixture, QUIET_PERIOD, SHORT_TIMEOUT, assert_timed_out};

pub(super) async fn missed_watch_events_do_not_break_exclusion(service: Arc<dyn TestService>) {
    run_scenarios!(
        service,
        std::convert::identity::<Fixture>,
        [a_mutex_has_one_holder, a_semaphore_keeps_its_limit]
    );
}

async fn heal_after_the_events(scenario: &Scenario) {
    sleep(QUIET_PERIOD).await;
    scenario.heal().await;
}

/// The session's earlier hold leaves a replica of the queue, which misses the rival's entry.
async fn a_mutex_has_one_holder(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let earlier = coordinator.mutex(NAME).lock().await.expect("locked");
    sleep(QUIET_PERIOD).await;
    earlier.release().await.expect("released");
    scenario.drop_notifications().await;
    let guard = rival.mutex(NAME).lock().await.expect("locked");
    heal_after_the_events(scenario).await;
    assert_timed_out(coordinator.mutex(NAME).try_lock_for(SHORT_TIMEOUT).await);
    assert!(guard.is_held());
}

async fn a_semaphore_keeps_its_limit(scenario: &Scenario) {
    let coordinator = scenario.coordinator().await;
    let rival = scenario.direct_coordinator().await;
    let first = coordinator.semaphore(NAME, 2).acquire().await.expect("acquired");
    scenario.drop_notifications().await;
    let second = rival.semaphore(NAME, 2).acquire().await.expect("acquired");
    heal_after_the_events(scenario).await;
    assert_timed_out(coordinator.semaphore(NAME, 2).try_acquire_for(SHORT_TIMEOUT).await);
    assert!(first.is_held() && second.is_held());
}
