//! Tests that the table of names matches the code, and that no field leaks an entry's value.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::fixture::{TestService, run_until_idle};
use crate::recording::Trace;

const TABLE: &str = include_str!("../../../leasehold-core/src/observability/names.md");

/// Returns the first cell of each table row.
fn documented() -> BTreeSet<&'static str> {
    let cells = TABLE.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    cells.collect()
}

fn assert_in_row(name: &str, word: &str) {
    assert!(row_of(name).contains(&format!("`{word}`")), "{word} is not in the row of {name:?}");
}

/// Returns the row that lists the fields or labels of `name`.
fn row_of(name: &str) -> &'static str {
    let row = TABLE.lines().find(|line| line.starts_with(&format!("| `{name}` ")));
    row.unwrap_or_else(|| panic!("{name:?} is in no table"))
}

/// Asserts that the table documents everything a test has recorded.
pub(crate) fn check(trace: &Trace, series: &[String]) {
    for series in series {
        let (name, labels) = series.split_once('{').unwrap();
        for label in labels.trim_end_matches('}').split(',') {
            let (label, value) = label.split_once('=').unwrap();
            assert_in_row(name, label);
            if !matches!(label, "backend" | "kind" | "reason" | "schedule") {
                assert_in_row(name, value.trim_matches('"'));
            }
        }
    }

    for event in trace.all_events() {
        let message = &event.fields["message"];
        let row = row_of(message);
        for field in event.fields.keys().filter(|field| **field != "message") {
            assert_in_row(message, field);
        }
        assert!(row.contains(&event.level.to_string().to_lowercase()), "the level of {message:?}");
    }

    for span in trace.all_spans().iter().filter(|span| span.name != "work") {
        assert_in_row(span.name, span.name);
        span.fields.keys().for_each(|field| assert_in_row(span.name, field));
    }
}

#[test]
fn every_metric_is_described_and_documented() {
    let metrics = crate::recording::RecordedMetrics::default();
    metrics::with_local_recorder(&metrics, leasehold::observability::describe_metrics);
    let described: BTreeSet<_> = metrics.described().into_iter().collect();
    let documented = documented().into_iter().filter(|name| name.starts_with("leasehold_"));
    assert_eq!(described, documented.map(str::to_owned).collect());
}

/// A candidate's value is in its entry, and nowhere else.
#[tokio::test(start_paused = true)]
async fn entry_values_do_not_leak_into_traces_or_metrics() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let election = coordinator.election("boss").value("the value of an entry");
    let leadership = election.campaign().await.unwrap();
    leadership.set_value("another value").await.unwrap();
    run_until_idle().await;
    leadership.release().await.unwrap();
    coordinator.shutdown(Duration::from_secs(1)).await.unwrap();
    let seen = format!("{} {:?}", test_service.trace.everything(), test_service.metrics.series());
    assert!(seen.contains("boss") && seen.contains("elections"), "{seen}");
    assert!(!seen.contains("value of an entry") && !seen.contains("another value"), "{seen}");
}
