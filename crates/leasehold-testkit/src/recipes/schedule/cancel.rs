//! Cases for cancelling runs.

use std::time::SystemTime;

use leasehold_core::ErrorKind;
use leasehold_core::admin::Recipe;
use leasehold_core::backend::KeyKind;
use leasehold_core::schedule::ScheduleState;

use super::deployment::{Deployment, JOB, MINUTE, StartedRun, WorkOutcome, hour};
use crate::fixture::{Fixture, assert_fails_for, write_raw};

/// Resumes the job, and asserts that the result and the listing show this skip.
async fn resume_skipping(deployment: &Deployment, first: SystemTime, last: SystemTime) {
    let skipped = deployment.admin.resume_skipping(JOB).await.expect("resumed");
    assert_eq!(skipped.map(|range| (range.first, range.last)), Some((first, last)));

    let job = deployment.wait_for("the skip is listed", |job| job.last_skip == skipped).await;
    assert!(!job.is_paused && !job.is_requested && !job.is_failing(), "{job:?}");
}

/// Follows the guide's steps for cancelling a run in progress.
async fn cancel_run(deployment: &Deployment, started: StartedRun) {
    deployment.admin.pause(JOB).await.expect("paused");
    deployment.admin.ask_to_release(Recipe::Schedule, JOB, "ops").await.expect("asked");
    let due = started.end_after_stop(WorkOutcome::Error).await.due();

    deployment.wait_for("the stop is recorded", |job| job.state == ScheduleState::Paused).await;
    resume_skipping(deployment, due, due).await;
}

pub(super) async fn overdue_and_interrupted_runs_are_discarded_by_resume_skipping(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    assert_fails_for(deployment.admin.resume_skipping(JOB).await, ErrorKind::NotFound, JOB);
    let _replica = deployment.start("a").await;
    assert_eq!(deployment.admin.resume_skipping(JOB).await.expect("resumed"), None);

    deployment.admin.pause(JOB).await.expect("paused");
    deployment.set_time(hour(2) + MINUTE);
    resume_skipping(&deployment, hour(1), hour(2)).await;
    deployment.assert_no_run().await;

    deployment.set_time(hour(3));
    let harmful = deployment.expect_run("a", hour(3), 1).await;
    cancel_run(&deployment, harmful).await;

    deployment.admin.run_now(JOB).await.expect("requested");
    let requested = deployment.next_run().await;
    assert!(requested.run.is_requested());
    cancel_run(&deployment, requested).await;

    deployment.assert_no_run().await;
    deployment.run_at("a", hour(4)).await;
}

pub(super) async fn resume_skipping_lets_the_current_run_finish(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let _replica = deployment.start("a").await;
    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;

    deployment.set_time(hour(2));
    deployment.admin.run_now(JOB).await.expect("requested");
    resume_skipping(&deployment, hour(2), hour(2)).await;

    deployment.complete(started).await;
    deployment.assert_no_run().await;
    deployment.run_at("a", hour(3)).await;
}

pub(super) async fn resume_skipping_fails_if_the_timetable_is_unreadable(fixture: Fixture) {
    const STATE: &[u8] =
        b"leasehold/1\nschedule/1\ntimetable @daily%20Mars/Olympus\nnext 0\nready 0\nfailures 0\npaused\n";

    let deployment = Deployment::new(fixture).await;
    let editor = deployment.fixture.direct_session().await;
    let path = deployment.fixture.path_of(KeyKind::ScheduleState, JOB);
    write_raw(&editor, &path, STATE).await;
    deployment.wait_for("the pause is listed", |job| job.is_paused).await;

    assert_fails_for(deployment.admin.resume_skipping(JOB).await, ErrorKind::InvalidConfig, JOB);
    assert_eq!(editor.read(&path).await.expect("read").expect("kept").value, STATE);
}
