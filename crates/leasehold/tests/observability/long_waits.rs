//! The reports and the gauges of waiters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::config::HolderInfo;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::test_service::{TestService, run_until_idle};

const WARNING: &str = "waiting long";
const SECOND: Duration = Duration::from_secs(1);

fn gauges(test_service: &TestService) -> [f64; 2] {
    let series = |name| format!(r#"leasehold_{name}{{backend="memory",kind="locks"}}"#);
    ["waiters", "long_waiters"].map(|name| test_service.metrics.value(&series(name)))
}

#[tokio::test(start_paused = true)]
async fn many_waiters_share_reports_that_name_the_holder_at_growing_intervals() {
    let test_service = TestService::new();
    let node = test_service.node().await;
    let holder = HolderInfo::new("web-1", 7).with_purpose("import");
    let remote = node.to_builder().holder(holder).connect().await.unwrap();
    let guard = remote.mutex("a").lock().await.unwrap();

    let mut tasks = JoinSet::new();
    for _ in 0..100 {
        let mutex = node.mutex("a");
        tasks.spawn(async move { mutex.with(async |_| ()).await.unwrap() });
        sleep(SECOND).await;
    }
    run_until_idle().await;
    assert_eq!(gauges(&test_service), [100.0, 91.0]);

    sleep(SECOND * 10_000).await;
    let reports = test_service.trace.events(WARNING);
    let waited: Vec<_> = reports.iter().map(|report| report.seconds("waited").round() as u32).collect();
    assert_eq!(waited, [10, 20, 40, 80, 160, 320, 640, 1_280, 2_560, 5_120, 8_720]);
    let fields = ["lock", "waiters", "holder_host", "holder_pid", "holder_purpose", "own_process"];
    assert_eq!(fields.map(|field| &*reports[4].fields[field]), ["a", "100", "web-1", "7", "import", "false"]);

    drop(guard);
    tasks.join_all().await;
    assert_eq!(gauges(&test_service), [0.0, 0.0]);
}

#[tokio::test(start_paused = true)]
async fn waiters_that_time_out_in_turn_share_the_schedule() {
    for limit in [SECOND * 10 + SECOND / 10, SECOND * 15] {
        let test_service = TestService::new();
        let node = test_service.node().await;
        let _guard = node.mutex("a").lock().await.unwrap();
        for _ in 0..100 {
            let mutex = node.mutex("a");
            tokio::spawn(async move { mutex.try_lock_for(limit).await });
            sleep(SECOND).await;
        }
        sleep(SECOND * 60).await;
        let reports = test_service.trace.events(WARNING);
        assert!(reports.len() >= 4 && reports.len() <= 20 && reports[0].fields["own_process"] == "true");
        assert_eq!(reports.len() == 4, limit == SECOND * 15, "overlapping waiters keep the schedule");
        assert_eq!(gauges(&test_service), [0.0, 0.0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_wait_costs_no_further_read_and_a_candidate_no_warning() {
    let test_service = TestService::new();
    let node = test_service.node().await;
    let remote = test_service.node().await;

    let session = node.status().borrow().session.clone();
    let reads = Arc::new(AtomicU64::new(0));
    let counted = reads.clone();
    test_service.service.on_call(move |call| {
        counted.fetch_add(
            u64::from(call.session == session && call.operation == Operation::Entries),
            Ordering::Relaxed,
        );
        Fault::None
    });

    let _guard = remote.mutex("a").lock().await.unwrap();
    let _leadership = remote.election("b").campaign().await.unwrap();
    assert!(is_busy(node.mutex("a").try_lock_for(SECOND * 9).await));
    assert_eq!(reads.load(Ordering::Relaxed), 2, "only the comparisons, three times per TTL");

    assert!(is_busy(node.election("b").try_campaign_for(SECOND * 15).await));
    assert_eq!(test_service.trace.event("standing by").fields["lock"], "b");
    assert!(test_service.trace.events(WARNING).is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_waiter_of_a_single_flight_is_reported_like_any_waiter() {
    let test_service = TestService::new();
    let _guard = test_service.node().await.mutex("a").lock().await.unwrap();
    let flight = test_service.node().await.single_flight("a");
    let wait = flight.try_get_or_load_for(SECOND * 11, async || Ok::<_, ()>(None), async |_| Ok(()));
    assert!(is_busy(wait.await));
    assert_eq!(test_service.trace.event(WARNING).seconds("waited").round(), 10.0);
}

#[tokio::test(start_paused = true)]
async fn the_gauge_and_the_events_include_the_wait_in_the_process() {
    let test_service = TestService::new();
    let node = test_service.node().await;
    let _guard = node.mutex("a").lock().await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..300 {
        let mutex = node.mutex("a");
        tasks.spawn(async move { assert!(is_busy(mutex.try_lock_for(SECOND).await)) });
    }

    run_until_idle().await;
    assert_eq!(gauges(&test_service), [300.0, 0.0]);

    tasks.join_all().await;
    assert_eq!(gauges(&test_service), [0.0, 0.0]);
    assert_eq!(test_service.trace.events("timed out").len(), 300);
    assert!(test_service.trace.events("failed").is_empty());
}
