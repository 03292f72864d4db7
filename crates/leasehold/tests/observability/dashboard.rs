//! Tests that the dashboard of `examples/deploy` works on an idle system.

use crate::fixture::{TestService, run_until_idle};
use crate::recording::RecordedMetrics;

const DASHBOARD: &str = include_str!("../../../../examples/deploy/dashboard.json");

/// Asserts that each series of a rare event was started at 0. Runs after every test.
pub(crate) fn check(metrics: &RecordedMetrics) {
    let rare = ["leasehold_losses_total", "leasehold_work_failures_total", "leasehold_occurrences_total"];
    for series in metrics.series() {
        if rare.iter().any(|name| series.starts_with(name)) {
            // An event adds 1, so only an addition of 0 makes the samples exceed the sum.
            let (sum, samples) = metrics.get(&series);
            assert!(samples > sum as u64, "{series} does not start at 0");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_panel_has_data_after_one_uncontended_lock() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    coordinator.mutex("a").with(async |_held| ()).await.unwrap();
    run_until_idle().await;

    let series = test_service.metrics.series();
    let names: Vec<_> = series.iter().map(|series| series.split_once('{').unwrap().0).collect();
    let queries: Vec<_> = DASHBOARD.lines().filter(|line| line.contains("\"expr\"")).collect();
    assert!(!queries.is_empty());
    for query in queries {
        assert!(names.iter().any(|name| query.contains(name)), "no data for {query}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_series_is_zero_before_its_first_event_and_survives_a_new_session() {
    let test_service = TestService::new();
    let metrics = test_service.metrics;
    let losses = r#"leasehold_losses_total{backend="memory",kind="locks",reason="session_ended"}"#;
    let coordinator = test_service.coordinator().await;
    assert!(metrics.series().iter().any(|series| series == losses));
    assert_eq!(metrics.value(losses), 0.0);

    let guard = coordinator.mutex("a").lock().await.unwrap();
    test_service.service.expire_sessions();
    guard.lost().await;
    coordinator.mutex("a").with(async |_held| ()).await.unwrap();
    assert_eq!(metrics.value(losses), 1.0);
}
