//! Cases for failures, stop requests and timeouts.

use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::schedule::ScheduleInfo;
use leasehold_core::{LossReason, Schedule};

use super::deployment::{Deployment, JOB, MINUTE, WorkOutcome, hour};
use crate::fixture::{Fixture, soon, wait_until};

fn last_error(job: &ScheduleInfo) -> &str {
    job.last_failure.as_ref().and_then(|run| run.error.as_deref()).expect("a failure is listed")
}

/// Waits until the job has this number of failures, and both replicas are back in the queue.
async fn wait_for_failures(deployment: &Deployment, count: u32, leader: &str) -> ScheduleInfo {
    let is_settled = |job: &ScheduleInfo| match &job.replicas[..] {
        [first, _] => first.details.as_ref().is_some_and(|details| details.holder.host == leader),
        _ => false,
    };
    deployment.wait_for("the failure is recorded", |job| job.failures == count && is_settled(job)).await
}

pub(super) async fn replicas_take_turns_retrying_until_attempts_are_exhausted(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let first = deployment.start_with("a", |schedule| schedule.backoff(10 * MINUTE)).await;
    let _second = deployment.start_with("b", |schedule| schedule.backoff(10 * MINUTE)).await;
    deployment.set_time(hour(1));

    let mut tokens = Vec::new();
    for (attempt, host, outcome, pause) in
        [(1, "a", WorkOutcome::Error, 10), (2, "b", WorkOutcome::Panic, 20)]
    {
        tokens.push(deployment.expect_run(host, hour(1), attempt).await.end(outcome).fencing_token());

        let job = wait_for_failures(&deployment, attempt, if host == "a" { "b" } else { "a" }).await;
        assert!(last_error(&job).ends_with(["the disk is full", "out of range"][attempt as usize - 1]));
        let retry = job.last_failure.expect("listed").ended_at + pause * MINUTE;
        assert_eq!(job.next_run, Some(retry));

        deployment.assert_no_run().await;
        deployment.set_time(retry);
    }

    tokens.push(deployment.expect_run("a", hour(1), 3).await.end(WorkOutcome::Error).fencing_token());
    let job = wait_for_failures(&deployment, 3, "b").await;
    assert!(job.is_failing());
    assert_eq!(job.next_run, Some(hour(2)));
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    assert!(first.coordinator.status().borrow().last_failure.is_some());

    deployment.run_at("b", hour(2)).await;
    deployment.wait_for("a successful run clears the failing state", |job| !job.is_failing()).await;
    deployment.assert_no_skip();
}

pub(super) async fn session_loss_during_a_run_counts_as_a_failed_attempt(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let first = deployment.start_with("a", |schedule| schedule.backoff(Duration::ZERO)).await;
    let _second = deployment.start_with("b", |schedule| schedule.backoff(Duration::ZERO)).await;
    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;

    deployment.fixture.expire(&first.coordinator).await;
    let lost = started.wait_dropped().await;

    let retry = deployment.expect_run("b", hour(1), 2).await;
    assert!(retry.run.fencing_token() > lost.fencing_token());
    let job = deployment.wait_for("the loss is listed", |job| job.failures == 1).await;
    assert_eq!(job.last_failure.expect("listed").host, "a");
    deployment.complete(retry).await;
}

pub(super) async fn a_shutdown_or_release_request_does_not_use_up_an_attempt(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let first = deployment.start_with("a", |schedule| schedule.attempts(2)).await;
    let _second = deployment.start_with("b", |schedule| schedule.attempts(2)).await;
    let _third = deployment.start_with("c", |schedule| schedule.attempts(2)).await;
    deployment.set_time(hour(1));

    let started = deployment.expect_run("a", hour(1), 1).await;
    first.stop.cancel();
    let shut_down = started.end_after_stop(WorkOutcome::Error).await;
    first.shut_down().await;

    let started = deployment.expect_run("b", hour(1), 1).await;
    assert_eq!(deployment.admin.ask_to_release(Recipe::Schedule, JOB, "ops").await.expect("asked"), 1);
    let asked = started.end_after_stop(WorkOutcome::Error).await;

    let last = deployment.expect_run("c", hour(1), 1).await;
    assert!(shut_down.fencing_token() < asked.fencing_token());
    assert!(asked.fencing_token() < last.run.fencing_token());
    deployment.complete(last).await;
    assert_eq!(deployment.wait_for("listed", |_| true).await.last_failure, None);
}

pub(super) async fn a_run_is_never_retried_if_only_one_attempt_is_allowed(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let at_most_once = |schedule: Schedule| schedule.attempts(1).backoff(Duration::ZERO);
    let first = deployment.start_with("a", at_most_once).await;
    let second = deployment.start_with("b", at_most_once).await;
    let _third = deployment.start_with("c", at_most_once).await;

    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;
    first.stop.cancel();
    started.end_after_stop(WorkOutcome::Error).await;
    first.shut_down().await;
    assert!(last_error(&wait_for_failures(&deployment, 1, "b").await).contains("stopped"));
    deployment.assert_no_run().await;

    deployment.set_time(hour(2));
    let started = deployment.expect_run("b", hour(2), 1).await;
    deployment.fixture.expire(&second.coordinator).await;
    started.wait_dropped().await;
    wait_for_failures(&deployment, 2, "c").await;
    deployment.assert_no_run().await;

    deployment.run_at("c", hour(3)).await;
}

pub(super) async fn a_release_request_lets_a_long_run_finish(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let _replicas = [deployment.start("a").await, deployment.start("b").await];
    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;

    deployment.admin.ask_to_release(Recipe::Schedule, JOB, "ops").await.expect("asked");
    soon("the request arrives", started.run.asked_to_release()).await;
    deployment.assert_no_run().await;
    deployment.complete(started).await;

    deployment.run_at("b", hour(2)).await;
}

pub(super) async fn a_timeout_stops_the_run_and_counts_as_a_failed_attempt(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture).await;
    let short_timeout = |schedule: Schedule| {
        schedule.timeout(Duration::from_millis(50)).grace(10 * MINUTE).backoff(Duration::ZERO)
    };
    let _replicas = [deployment.start_with("a", short_timeout).await, deployment.start("b").await];
    deployment.set_time(hour(1));

    let timed_out = deployment.expect_run("a", hour(1), 1).await.end_after_stop(WorkOutcome::Error).await;
    let retry = deployment.expect_run("b", hour(1), 2).await;
    assert!(retry.run.fencing_token() > timed_out.fencing_token());

    let job = deployment.wait_for("the timeout is listed", |job| job.failures == 1).await;
    assert!(last_error(&job).starts_with("the run has timed out after 50ms"), "{job:?}");
}

pub(super) async fn hung_work_is_dropped_after_its_timeout(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture.with_session_kills()).await;
    let short = Duration::from_millis(50);
    let _first =
        deployment.start_with("a", |schedule| schedule.timeout(short).grace(short).attempts(1)).await;
    let _second = deployment.start_with("b", |schedule| schedule.attempts(1)).await;
    deployment.set_time(hour(1));

    let hung = deployment.expect_run("a", hour(1), 1).await.wait_dropped().await;
    assert_eq!(hung.lost().await, LossReason::GracePassed);
    let job = deployment.wait_for("the timeout is listed", |job| job.failures == 1).await;
    assert!(last_error(&job).contains("timed out"), "{job:?}");

    deployment.run_at("b", hour(2)).await;
}

pub(super) async fn a_success_during_an_outage_is_recorded(fixture: Fixture) {
    let mut deployment = Deployment::new(fixture.with_disconnects()).await;
    let replica = deployment.start_with("a", |schedule| schedule.backoff(Duration::ZERO)).await;
    deployment.set_time(hour(1));
    let started = deployment.expect_run("a", hour(1), 1).await;

    deployment.fixture.service.cut().await;
    started.end(WorkOutcome::Success);
    wait_until("the record has failed", async || replica.coordinator.status().borrow().stalled_loops > 0)
        .await;
    deployment.set_time(hour(2));
    deployment.fixture.service.heal().await;

    deployment.expect_run("a", hour(2), 1).await.end(WorkOutcome::Success);
    deployment.assert_no_skip();
    assert!(replica.coordinator.status().borrow().last_failure.is_none());
}
