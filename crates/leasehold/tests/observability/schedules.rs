//! The reports of a schedule, which runs each hour from 1970 on.

use std::time::Duration;

use leasehold::Timetable;
use leasehold::schedule::Run;
use tokio::time::sleep;

use crate::test_service::TestService;

const MINUTE: Duration = Duration::from_secs(60);

fn hourly() -> Timetable {
    Timetable::every(60 * MINUTE).unwrap()
}

fn occurrences(test_service: &TestService) -> [f64; 3] {
    ["succeeded", "failed", "skipped"].map(|outcome| {
        test_service
            .metrics
            .value(&format!(r#"leasehold_occurrences_total{{backend="memory",outcome="{outcome}"}}"#))
    })
}

#[tokio::test(start_paused = true)]
async fn only_the_last_failed_attempt_fails_the_occurrence() {
    let test_service = TestService::new();
    let schedule = test_service.node().await.schedule("report", hourly()).attempts(2);
    schedule.run(sleep(70 * MINUTE), async |_| Err("disk full".into())).await.unwrap();

    let failed = test_service.trace.event("occurrence failed");
    let fields = ["lock", "kind", "due", "attempts"].map(|field| &*failed.fields[field]);
    assert_eq!(fields, ["report", "schedules", "1970-01-01T01:00:00.000Z", "2"]);

    let attempts = r#"leasehold_work_failures_total{backend="memory",kind="schedules",cause="error"}"#;
    assert_eq!(test_service.metrics.value(attempts), 2.0);
    assert_eq!(occurrences(&test_service), [0.0, 1.0, 0.0]);
}

#[tokio::test(start_paused = true)]
async fn a_long_run_makes_the_schedule_late_and_skips_an_occurrence() {
    let test_service = TestService::new();
    let late = || test_service.metrics.value(r#"leasehold_late_schedules{backend="memory"}"#);
    let schedule = test_service.node().await.schedule("report", hourly());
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
    assert_eq!(test_service.metrics.value(r#"leasehold_late_runs_total{backend="memory"}"#), 1.0);
}
