//! Cases for listings and operator commands.

use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_core::schedule::{ScheduleInfo, ScheduleState};
use leasehold_core::{ErrorKind, Schedule};

use super::deployment::{Deployment, JOB, MINUTE, WorkOutcome, every, hour};
use crate::fixture::{Fixture, assert_fails_for, wait_until, write_raw};

pub(super) async fn the_listing_reflects_the_job_state(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    assert_eq!(deployment.admin.schedules("").await.expect("listed"), []);
    let replica = deployment.start("a").await;

    let waiting = deployment.admin.schedules("rep").await.expect("listed").remove(0);
    assert_eq!((waiting.name.as_str(), waiting.timetable.as_str()), (JOB, "every 1h"));
    assert_eq!(waiting.state, ScheduleState::Waiting);
    assert_eq!(waiting.next_run, Some(hour(1)));
    assert_eq!(waiting.replicas.len(), 1);

    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;
    deployment.wait_for("the job runs", |job| job.state == ScheduleState::Running).await;

    deployment.set_time(hour(3));
    let long = deployment.wait_for("the run is listed", |job| job.running.is_some()).await;
    assert_eq!(long.state, ScheduleState::Overdue);
    assert_eq!(long.running.map(|run| (run.host, run.due, run.attempt)), Some(("a".to_owned(), hour(1), 1)));

    replica.stop.cancel();
    deployment.complete(started).await;
    replica.shut_down().await;
    let abandoned = deployment.wait_for("no replicas remain", |job| job.replicas.is_empty()).await;
    assert!(abandoned.is_overdue() && !abandoned.is_failing(), "{abandoned:?}");

    deployment.set_time(hour(1) + 30 * MINUTE);
    deployment.wait_for("a job is not overdue before its time", |job| !job.is_overdue()).await;
}

pub(super) async fn a_job_is_marked_failing_if_an_unfinished_occurrence_is_superseded(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let first = deployment.start("a").await;
    let _second = deployment.start("b").await;
    deployment.set_time(hour(1));
    let stopped = deployment.expect_run("a", hour(1), 1).await;

    deployment.set_time(hour(2));
    first.stop.cancel();
    stopped.end_after_stop(WorkOutcome::Error).await;
    let newer = deployment.expect_run("b", hour(2), 1).await;
    let job = deployment.wait_for("the job is failing", ScheduleInfo::is_failing).await;
    assert_eq!((job.has_missed, job.failures), (true, 0));

    newer.end(WorkOutcome::Success);
    deployment.wait_for("a successful run clears the failing state", |job| !job.is_failing()).await;
}

pub(super) async fn the_listing_shows_standbys_with_a_different_timetable(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let leader = deployment.start("a").await;
    deployment.timetable = every(120 * MINUTE);
    let _changed = deployment.spawn("b", |schedule| schedule).await;

    let job = deployment.wait_for("both replicas are listed", |job| job.replicas.len() == 2).await;
    let others: Vec<_> = job.other_timetables.iter().map(|other| (&*other.host, &*other.timetable)).collect();
    assert_eq!(others, [("b", "every 2h")]);
    assert!(!job.is_failing() && !job.is_overdue(), "{job:?}");

    leader.shut_down().await;
    let job = deployment.wait_for("the change is in force", |job| job.timetable == "every 2h").await;
    assert_eq!(job.other_timetables, []);
}

pub(super) async fn run_now_waits_for_the_current_run(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    assert_fails_for(deployment.admin.run_now(JOB).await, ErrorKind::NotFound, JOB);
    assert_fails_for(deployment.admin.pause(JOB).await, ErrorKind::NotFound, JOB);
    assert_fails_for(deployment.admin.resume(JOB).await, ErrorKind::NotFound, JOB);
    let long_backoff = |schedule: Schedule| schedule.backoff(30 * MINUTE);
    let _replicas =
        [deployment.start_with("a", long_backoff).await, deployment.start_with("b", long_backoff).await];
    deployment.set_time(hour(1));
    let regular = deployment.expect_run("a", hour(1), 1).await;
    assert!(!regular.run.is_requested());

    for _ in 0..2 {
        deployment.admin.run_now(JOB).await.expect("requested");
    }
    deployment.assert_no_run().await;
    regular.end(WorkOutcome::Success);

    let extra = deployment.next_run().await;
    assert!(extra.run.is_requested());
    let extra = extra.end(WorkOutcome::Error);

    // Requesting a run also cuts the retry delay short.
    deployment.wait_for("the failure is recorded", |job| job.failures == 1).await;
    deployment.admin.run_now(JOB).await.expect("requested");
    let retry = deployment.expect_run("b", extra.due(), 2).await;
    deployment.complete(retry).await;

    deployment.run_at("b", hour(2)).await;
}

pub(super) async fn pausing_lets_the_current_run_finish_and_resuming_catches_up(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let first = deployment.start("a").await;
    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;

    deployment.admin.pause(JOB).await.expect("paused");
    started.run.check_stop().expect("pausing does not stop the run");
    deployment.complete(started).await;

    deployment.admin.run_now(JOB).await.expect("requested");
    let extra = deployment.next_run().await;
    assert!(extra.run.is_requested());
    deployment.complete(extra).await;

    deployment.set_time(hour(5) + MINUTE);
    first.shut_down().await;
    let paused = deployment.wait_for("no replicas remain", |job| job.replicas.is_empty()).await;
    assert_eq!((paused.state, paused.next_run), (ScheduleState::Paused, None));

    let _second = deployment.start_with("b", |schedule| schedule.catch_up(2)).await;
    deployment.assert_no_run().await;
    deployment.admin.resume(JOB).await.expect("resumed");
    deployment.expect_skip(hour(2), hour(3)).await;
    deployment.expect_run("b", hour(4), 1).await.end(WorkOutcome::Success);
    deployment.expect_run("b", hour(5), 1).await.end(WorkOutcome::Success);
}

pub(super) async fn admin_commands_are_not_lost_when_racing_with_the_runner(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    deployment.timetable = every(Duration::from_millis(1));
    let _replica = deployment.start("a").await;
    let admin = deployment.admin.clone();

    // A run is always due, and each command races with the record of a run and the next claim.
    let mut started = deployment.next_run().await;
    for _ in 0..5 {
        started.end(WorkOutcome::Success);
        admin.run_now(JOB).await.expect("requested");

        // Only a run that was claimed before the request may come first.
        started = deployment.next_run().await;
        if !started.run.is_requested() {
            started.end(WorkOutcome::Success);
            started = deployment.next_run().await;
        }
        assert!(started.run.is_requested());
    }

    let is_listed = |job: &ScheduleInfo| job.running.as_ref().is_some_and(|run| run.due == started.run.due());
    let last_run = deployment.wait_for("the run is listed", is_listed).await.running;
    // A run that starts in the same millisecond would look the same.
    tokio::time::sleep(Duration::from_millis(2)).await;
    started.end(WorkOutcome::Success);
    admin.pause(JOB).await.expect("paused");

    // Likewise, a single run may have been claimed before the pause.
    let is_idle = |job: &ScheduleInfo| job.state == ScheduleState::Paused;
    let job = deployment.wait_for("the run has ended", |job| job.is_paused && job.running != last_run).await;
    if !is_idle(&job) {
        deployment.next_run().await.end(WorkOutcome::Success);
        deployment.wait_for("the job is still paused after the run is recorded", is_idle).await;
    }
    deployment.assert_no_run().await;
}

pub(super) async fn only_a_job_without_replicas_can_be_deleted(fixture: Fixture) {
    let deployment = Deployment::new(fixture).await;
    let replica = deployment.start("a").await;
    assert_fails_for(deployment.admin.delete_schedule(JOB).await, ErrorKind::InUse, JOB);

    replica.shut_down().await;
    deployment.wait_for("no replicas remain", |job| job.replicas.is_empty()).await;
    assert!(deployment.admin.delete_schedule(JOB).await.expect("deleted"));
    assert!(!deployment.admin.delete_schedule(JOB).await.expect("answered"));
    assert_eq!(deployment.admin.schedule(JOB).await.expect("listed"), None);
    deployment.fixture.wait_until_empty().await;
}

pub(super) async fn unreadable_state_is_reported_and_not_overwritten(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let editor = deployment.fixture.direct_session().await;
    let path = deployment.fixture.path_of(KeyKind::ScheduleState, JOB);
    let replica = deployment.start("a").await;

    let contents: [(&[u8], _); 3] = [
        (b"leasehold/1\nschedule/2\nlater", "newer format 2"),
        (b"leasehold/1\nschedule/1\nnext soon\n", "damaged"),
        (b"\xff\x00", "not written by this recipe"),
    ];
    for (count, (content, problem)) in (1..).zip(contents) {
        write_raw(&editor, &path, content).await;
        wait_until("the replica reports the state", async || {
            let status = replica.coordinator.status().borrow();
            !status.is_healthy() && status.last_error.as_ref().is_some_and(|error| error.contains(problem))
        })
        .await;

        let job = deployment.wait_for("the state is listed", |job| job.is_failing()).await;
        assert!(matches!(&job.state, ScheduleState::Unreadable(text) if text.contains(problem)), "{job:?}");
        assert_fails_for(deployment.admin.pause(JOB).await, ErrorKind::Corrupt, JOB);
        assert_eq!(editor.read(&path).await.expect("read").expect("kept").value, content);

        assert!(deployment.admin.delete_schedule(JOB).await.expect("deleted"));
        deployment.wait_for("the job starts afresh", |job| job.next_run == Some(hour(count))).await;
        deployment.run_at("a", hour(count)).await;
        assert_eq!(replica.coordinator.status().borrow().stalled_loops, 0);
    }
}
