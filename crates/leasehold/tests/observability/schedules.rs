//! The reports of a schedule, which runs each hour from 1970 on.

use std::future::pending;
use std::time::Duration;

use leasehold::Timetable;
use leasehold::schedule::Run;
use leasehold_testkit::PollSwitch;
use tokio::time::sleep;
use tracing::Level;

use crate::fixture::TestService;

const MINUTE: Duration = Duration::from_secs(60);

fn hourly() -> Timetable {
    Timetable::every(60 * MINUTE).unwrap()
}

fn occurrences(test_service: &TestService) -> [f64; 3] {
    ["succeeded", "failed", "skipped"].map(|outcome| {
        test_service.metrics.value(&format!(
            r#"leasehold_occurrences_total{{backend="memory",outcome="{outcome}",schedule="report"}}"#
        ))
    })
}

#[tokio::test(start_paused = true)]
async fn only_the_last_failed_attempt_fails_the_occurrence() {
    let test_service = TestService::new();
    let schedule = test_service.coordinator().await.schedule("report", hourly()).attempts(2);
    schedule.run(sleep(70 * MINUTE), async |_| Err("disk full".into())).await.unwrap();

    let failed = test_service.trace.event("occurrence failed");
    assert_eq!(failed.level, Level::ERROR);
    let fields = ["lock", "kind", "due", "attempts"].map(|field| &*failed.fields[field]);
    assert_eq!(fields, ["report", "schedules", "1970-01-01T01:00:00.000Z", "2"]);

    let attempts = r#"leasehold_work_failures_total{backend="memory",kind="schedules",cause="error"}"#;
    assert_eq!(test_service.metrics.value(attempts), 2.0);
    assert_eq!(occurrences(&test_service), [0.0, 1.0, 0.0]);
}

#[tokio::test(start_paused = true)]
async fn a_long_run_makes_the_schedule_late_and_skips_an_occurrence() {
    let test_service = TestService::new();
    let late =
        || test_service.metrics.value(r#"leasehold_late_schedules{backend="memory",schedule="report"}"#);
    let schedule = test_service.coordinator().await.schedule("report", hourly());
    let work = async |run: Run| {
        if run.due() == std::time::UNIX_EPOCH + 60 * MINUTE {
            sleep(130 * MINUTE).await;
        }
        Ok(())
    };

    let observing = async {
        sleep(120 * MINUTE).await;
        assert_eq!(late(), 0.0);
        sleep(2 * MINUTE).await;
        assert_eq!(late(), 1.0);
        sleep(70 * MINUTE).await;
        assert_eq!(late(), 0.0);
    };
    schedule.run(observing, work).await.unwrap();

    assert_eq!(test_service.trace.event("schedule late").fields["due"], "1970-01-01T02:00:00.000Z");
    let skipped = test_service.trace.event("occurrences skipped");
    assert_eq!([&skipped.fields["first"], &skipped.fields["last"]], ["1970-01-01T02:00:00.000Z"; 2]);
    assert_eq!(occurrences(&test_service), [2.0, 0.0, 1.0]);
    assert_eq!(
        test_service.metrics.value(r#"leasehold_late_runs_total{backend="memory",schedule="report"}"#),
        1.0
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_paused_or_skipped_is_not_late() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let schedule = coordinator.schedule("report", hourly());
    tokio::spawn(async move { schedule.run(pending::<()>(), async |_| pending().await).await });

    sleep(90 * MINUTE).await;
    coordinator.admin().pause("report").await.unwrap();
    sleep(60 * MINUTE).await;
    coordinator.admin().resume_skipping("report").await.unwrap();

    sleep(60 * MINUTE).await;
    assert_eq!(test_service.trace.event("schedule late").fields["due"], "1970-01-01T03:00:00.000Z");
}

/// Starts a replica of a job that always succeeds.
async fn start_replica(test_service: &TestService, timetable: Timetable) -> PollSwitch {
    let schedule = test_service.coordinator().await.schedule("report", timetable);
    let polls = PollSwitch::default();
    tokio::spawn(polls.clone().run(async move { schedule.run(pending::<()>(), async |_| Ok(())).await }));

    sleep(MINUTE).await;
    polls
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn startup_logs_the_next_due_time_and_that_the_cron_spec_has_seconds() {
    let test_service = TestService::new();
    start_replica(&test_service, Timetable::cron("30 2 * * * *", "UTC").unwrap()).await;

    assert_eq!(test_service.trace.event("schedule started").fields["due"], "1970-01-01T00:02:30.000Z");
    assert_eq!(test_service.trace.event("first field counts seconds").fields["lock"], "report");
}

#[tokio::test(start_paused = true)]
async fn a_replica_warns_once_if_the_leader_uses_a_different_timetable() {
    let test_service = TestService::new();
    let warnings = || {
        let events = test_service.trace.events("timetable not in force");
        events.iter().map(|event| event.fields["timetable"].clone()).collect::<Vec<_>>()
    };

    let leader = start_replica(&test_service, hourly()).await;
    start_replica(&test_service, Timetable::every(120 * MINUTE).unwrap()).await;
    start_replica(&test_service, hourly()).await;
    assert_eq!(warnings(), ["every 2h"]);

    leader.stop();
    sleep(70 * MINUTE).await;
    assert_eq!(test_service.trace.event("lost").fields["reason"], "not_polled");
    assert_eq!(warnings(), ["every 2h", "every 1h"]);
}

#[tokio::test(start_paused = true)]
async fn next_leader_warns_about_lost_state_even_if_it_was_on_standby() {
    for has_standby in [false, true] {
        let test_service = TestService::new();
        let leader = start_replica(&test_service, hourly()).await;
        if has_standby {
            start_replica(&test_service, hourly()).await;
            leader.stop();
        }
        assert!(test_service.trace.events("schedule state lost").is_empty());

        test_service.service.restart_without_data();
        sleep(5 * MINUTE).await;
        assert_eq!(test_service.trace.events("schedule state lost").len(), 1);
        assert!(test_service.trace.events("schedule pause restored").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_replica_that_restores_a_pause_warns_about_it() {
    let test_service = TestService::new();
    start_replica(&test_service, hourly()).await;
    start_replica(&test_service, hourly()).await;
    let operator = test_service.service.backend().connect().await.unwrap();
    operator.admin().pause("report").await.unwrap();
    sleep(2 * MINUTE).await;

    test_service.service.restart_without_data();
    sleep(5 * MINUTE).await;

    let [warning] = &test_service.trace.events("schedule pause restored")[..] else {
        panic!("not exactly one warning");
    };
    assert!(warning.fields["remedy"].contains("schedule resume"));
}
