//! The state of schedules.

use std::sync::Arc;

use leasehold_core::backend::LockBackend;
use leasehold_core::schedule::{ScheduleInfo, ScheduleState};
use leasehold_core::{CancellationToken, Coordinator};
use leasehold_fixtures::until;
use leasehold_testkit::soon;
use tokio::sync::mpsc;

use super::opened_at;
use crate::client::Client;
use crate::contents::{
    DAY, FAILURE, HOST, HOUR, HOURLY_SCHEDULE, PAUSED_SCHEDULE, first_night, nightly, second_night,
};

async fn info(coordinator: &Coordinator, name: &str) -> ScheduleInfo {
    let info = coordinator.admin().schedule(name).await.unwrap();
    info.unwrap_or_else(|| panic!("the schedule {name:?} has no state"))
}

pub(super) async fn states_match(coordinator: &Coordinator) {
    let paused = info(coordinator, PAUSED_SCHEDULE).await;
    assert_eq!((paused.state, paused.next_run, paused.failures), (ScheduleState::Paused, None, 1));
    assert_eq!(paused.timetable, nightly().to_string());

    let success = paused.last_success.unwrap();
    assert_eq!((success.due, success.attempt, success.host.as_str()), (first_night(), 1, HOST));
    let failure = paused.last_failure.unwrap();
    assert_eq!((failure.due, failure.attempt, failure.error.as_deref()), (second_night(), 1, Some(FAILURE)));

    let hourly = info(coordinator, HOURLY_SCHEDULE).await;
    assert_eq!((hourly.state, hourly.last_success), (ScheduleState::Overdue, None));
}

pub(super) async fn a_paused_schedule_retries_only_when_resumed(backend: &Arc<dyn LockBackend>) {
    let client = Client::connect(backend, opened_at()).await;
    let coordinator = &client.coordinator;
    let schedule = coordinator.schedule(PAUSED_SCHEDULE, nightly());
    let stop = CancellationToken::new();
    let (report, mut runs) = mpsc::unbounded_channel();

    let replica = schedule.run(stop.cancelled(), async move |run| {
        report.send((run.due(), run.attempt()))?;
        Ok(())
    });
    let operator = async {
        // The leader waits for the state to change once it has found nothing to run.
        soon(client.until_waiting()).await;
        let paused = info(coordinator, PAUSED_SCHEDULE).await;
        assert_eq!((paused.state, paused.replicas.len()), (ScheduleState::Paused, 1));
        assert!(runs.is_empty(), "the paused schedule ran");

        coordinator.admin().resume(PAUSED_SCHEDULE).await.unwrap();
        assert_eq!(soon(runs.recv()).await, Some((second_night(), 2)));
        until(async || info(coordinator, PAUSED_SCHEDULE).await.failures == 0).await;
        stop.cancel();
    };
    tokio::join!(async { replica.await.unwrap() }, operator);

    assert!(runs.is_empty(), "only the retry was due");
    assert_eq!(info(coordinator, PAUSED_SCHEDULE).await.next_run, Some(second_night() + DAY));
    client.close().await;
}

/// An operator has no timetable of its own, so it has to parse the stored one.
pub(super) async fn missed_runs_follow_the_stored_timetable(coordinator: &Coordinator) {
    let skipped = coordinator.admin().resume_skipping(HOURLY_SCHEDULE).await.unwrap().unwrap();
    assert_eq!((skipped.first, skipped.last), (first_night() + HOUR / 2, opened_at() - HOUR / 2));

    assert_eq!(coordinator.admin().resume_skipping(PAUSED_SCHEDULE).await.unwrap(), None);
}
