//! Which occurrences run, and when.

use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::{CancellationToken, ErrorKind};
use tokio::sync::watch;

use super::deployment::{Deployment, HOUR, JOB, MINUTE, WorkOutcome, every, hour};
use crate::fixture::{Fixture, soon, wait_until};

/// The first run also shows that a new deployment doesn't catch up on hour 0.
pub(super) async fn each_occurrence_runs_once_and_costs_two_writes(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let _replicas = [deployment.start("a").await, deployment.start("b").await, deployment.start("c").await];
    let writes_before = deployment.writes();

    for count in 1..=3 {
        deployment.run_at("a", hour(count)).await;
    }
    deployment.assert_no_run().await;
    deployment.assert_no_skip();
    assert_eq!(deployment.writes() - writes_before, 3 * 2);
}

pub(super) async fn a_long_run_delays_the_next(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let _replicas = [deployment.start("a").await, deployment.start("b").await];
    deployment.set_time(hour(1));
    let long = deployment.expect_run("a", hour(1), 1).await;

    deployment.set_time(hour(4));
    deployment.assert_no_run().await;
    let long = long.end(WorkOutcome::Success);

    let next = deployment.expect_run("a", hour(4), 1).await;
    deployment.expect_skip(hour(2), hour(3)).await;
    assert!(!long.is_held(), "a hold ends with its run");
    assert!(next.run.is_held());
    assert!(next.run.fencing_token().as_i64() >= long.fencing_token().as_i64());
}

pub(super) async fn missed_occurrences_are_caught_up_or_skipped(fixture: Fixture) {
    const TEN_YEARS: u32 = 10 * 365 * 24;
    let mut deployment = Deployment::new(fixture).await;
    deployment.start("a").await.shut_down().await;

    deployment.set_time(hour(TEN_YEARS) + MINUTE);
    let _replica = deployment.start_with("b", |schedule| schedule.catch_up(3)).await;
    deployment.expect_skip(hour(1), hour(TEN_YEARS - 3)).await;
    for count in TEN_YEARS - 2..=TEN_YEARS {
        deployment.expect_run("b", hour(count), 1).await.end(WorkOutcome::Success);
    }

    deployment.run_at("b", hour(TEN_YEARS + 1)).await;
    deployment.assert_no_skip();
}

pub(super) async fn an_occurrence_past_max_delay_is_skipped(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let _replica = deployment.start_with("a", |schedule| schedule.max_delay(20 * MINUTE)).await;

    deployment.set_time(hour(2) + 21 * MINUTE);
    deployment.expect_skip(hour(1), hour(2)).await;
    deployment.wait_for("a missed run counts as failing", |job| job.is_failing()).await;

    deployment.set_time(hour(3) + 10 * MINUTE);
    deployment.expect_run("a", hour(3), 1).await.end(WorkOutcome::Success);
    deployment.wait_for("a successful run clears the failing state", |job| !job.is_failing()).await;
}

pub(super) async fn a_lagging_clock_does_not_cause_duplicate_runs(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let punctual = deployment.start("a").await;
    let late = deployment.start("b").await;
    deployment.run_at("a", hour(1)).await;

    // The successor's clock has not reached the recorded occurrence.
    late.wall_clock.set(hour(1) - 4 * MINUTE);
    punctual.shut_down().await;
    deployment.assert_no_run().await;

    late.wall_clock.set(hour(1));
    deployment.assert_no_run().await;
    late.wall_clock.set(hour(2));
    deployment.expect_run("b", hour(2), 1).await.end(WorkOutcome::Success);
    deployment.assert_no_skip();
}

pub(super) async fn a_clock_far_in_the_future_does_not_stall_the_schedule(fixture: Fixture) {
    const YEAR: u32 = 365 * 24;
    let mut deployment = Deployment::new(fixture).await;
    let wrong = deployment.start("a").await;
    let _right = deployment.start("b").await;

    // Leaves both the next occurrence and a retry a year ahead.
    wrong.wall_clock.set(hour(YEAR));
    deployment.expect_run("a", hour(YEAR), 1).await.end(WorkOutcome::Error);

    deployment.wait_for("the time is corrected", |job| job.next_run == Some(hour(1))).await;
    wrong.shut_down().await;
    deployment.run_at("b", hour(1)).await;
}

pub(super) async fn changing_the_timetable_keeps_due_runs_without_backfilling(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    deployment.timetable = every(4 * HOUR);
    deployment.start("a").await.shut_down().await;

    // Nothing is due, so hour 3 of the new timetable is not owed.
    deployment.set_time(hour(3) + 10 * MINUTE);
    deployment.timetable = every(3 * HOUR);
    let second = deployment.start("b").await;
    deployment.assert_no_run().await;
    second.shut_down().await;

    // Hours 6 and 9 are due, and the new timetable starts after them.
    deployment.set_time(hour(10) + 10 * MINUTE);
    deployment.timetable = every(HOUR);
    let _third = deployment.start_with("c", |schedule| schedule.catch_up(10)).await;
    deployment.expect_run("c", hour(6), 1).await.end(WorkOutcome::Success);
    deployment.expect_run("c", hour(9), 1).await.end(WorkOutcome::Success);
    deployment.run_at("c", hour(11)).await;
    deployment.assert_no_skip();
}

pub(super) async fn a_hundred_schedules_work_in_one_process(fixture: Fixture) {
    const COUNT: usize = 100;
    let deployment = Deployment::new(fixture).await;
    let (coordinator, _) = deployment.connect("a", deployment.fixture.service.backend()).await;
    let stop = CancellationToken::new();
    let runs = watch::Sender::new(0);

    let work = async |_| {
        runs.send_modify(|count| *count += 1);
        Ok(())
    };
    let schedules: Vec<_> =
        (0..COUNT).map(|index| coordinator.schedule(format!("job/{index}"), every(HOUR))).collect();
    let running = join_all(schedules.iter().map(|schedule| schedule.run(stop.cancelled(), work)));

    let operating = async {
        let list = async || deployment.admin.schedules("job/").await.expect("listed");
        wait_until("all jobs are deployed", async || list().await.len() == COUNT).await;
        deployment.set_time(hour(1));
        soon("all jobs run", runs.subscribe().wait_for(|count| *count == COUNT)).await.expect("sent");
        stop.cancel();
    };
    let (ended, ()) = tokio::join!(running, operating);

    assert!(ended.iter().all(Result::is_ok), "{ended:?}");
    let jobs = deployment.admin.schedules("job/").await.expect("listed");
    assert_eq!(jobs.iter().filter(|job| job.last_success.is_some()).count(), COUNT);
}

pub(super) async fn validation_errors_name_the_invalid_option(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let schedule = || coordinator.schedule(JOB, every(HOUR));
    for (schedule, kind, field) in [
        (schedule().attempts(0), ErrorKind::InvalidArgument, "attempts"),
        (schedule().catch_up(0), ErrorKind::InvalidArgument, "catch_up"),
        (schedule().timeout(Duration::ZERO), ErrorKind::InvalidArgument, "timeout"),
        (schedule().max_delay(Duration::ZERO), ErrorKind::InvalidArgument, "max_delay"),
        (coordinator.schedule("", every(HOUR)), ErrorKind::InvalidName, "a name"),
    ] {
        let ended = soon("the schedule is refused", schedule.run(pending::<()>(), async |_| Ok(()))).await;
        let error = ended.expect_err(field);
        assert_eq!(error.kind(), kind);
        assert!(error.detail().starts_with(field), "{error}");
    }
    fixture.wait_until_empty().await;
}
