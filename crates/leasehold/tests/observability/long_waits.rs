//! The reports and the gauges of waiters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::config::HolderInfo;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::fixture::{TestService, run_until_idle};

const WARNING: &str = "waiting long";
const SECOND: Duration = Duration::from_secs(1);

fn gauges(test_service: &TestService) -> [f64; 2] {
    let series = |name| format!(r#"leasehold_{name}{{backend="memory",kind="locks"}}"#);
    ["waiters", "long_waiters"].map(|name| test_service.metrics.value(&series(name)))
}

#[tokio::test(start_paused = true)]
async fn warnings_name_the_holder_and_back_off_exponentially() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let holder = HolderInfo::new("web-1", 7).with_purpose("import");
    let remote = coordinator.to_builder().holder(holder).connect().await.unwrap();
    let guard = remote.mutex("a").lock().await.unwrap();

    let mut tasks = JoinSet::new();
    for _ in 0..100 {
        let mutex = coordinator.mutex("a");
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
async fn overlapping_waiters_share_the_warning_backoff() {
    for timeout in [SECOND * 10 + SECOND / 10, SECOND * 15] {
        let test_service = TestService::new();
        let coordinator = test_service.coordinator().await;
        let _guard = coordinator.mutex("a").lock().await.unwrap();
        for _ in 0..100 {
            let mutex = coordinator.mutex("a");
            tokio::spawn(async move { mutex.try_lock_for(timeout).await });
            sleep(SECOND).await;
        }
        sleep(SECOND * 60).await;
        let reports = test_service.trace.events(WARNING);
        assert!(reports.len() >= 4 && reports.len() <= 20 && reports[0].fields["own_process"] == "true");
        assert_eq!(reports.len() == 4, timeout == SECOND * 15, "overlapping waiters keep the schedule");
        assert_eq!(gauges(&test_service), [0.0, 0.0]);
    }
}

#[tokio::test(start_paused = true)]
async fn short_waits_and_standby_candidates_do_not_trigger_warnings() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let remote = test_service.coordinator().await;

    let session = coordinator.status().borrow().session.clone();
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
    assert!(is_busy(coordinator.mutex("a").try_lock_for(SECOND * 9).await));
    assert_eq!(reads.load(Ordering::Relaxed), 2, "only reconciliation reads, three times per TTL");

    assert!(is_busy(coordinator.election("b").try_campaign_for(SECOND * 15).await));
    assert_eq!(test_service.trace.event("standing by").fields["lock"], "b");
    assert!(test_service.trace.events(WARNING).is_empty());
}

#[tokio::test(start_paused = true)]
async fn single_flight_waiter_triggers_the_long_wait_warning() {
    let test_service = TestService::new();
    let _guard = test_service.coordinator().await.mutex("a").lock().await.unwrap();
    let flight = test_service.coordinator().await.single_flight("a");
    let wait = flight.try_get_or_load_for(SECOND * 11, async || Ok::<_, ()>(None), async |_| Ok(()));
    assert!(is_busy(wait.await));
    assert_eq!(test_service.trace.event(WARNING).seconds("waited").round(), 10.0);
}

#[tokio::test(start_paused = true)]
async fn gauge_and_events_include_locally_queued_waiters() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let _guard = coordinator.mutex("a").lock().await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..300 {
        let mutex = coordinator.mutex("a");
        tasks.spawn(async move { assert!(is_busy(mutex.try_lock_for(SECOND).await)) });
    }

    run_until_idle().await;
    assert_eq!(gauges(&test_service), [300.0, 0.0]);

    tasks.join_all().await;
    assert_eq!(gauges(&test_service), [0.0, 0.0]);
    assert_eq!(test_service.trace.events("timed out").len(), 300);
    assert!(test_service.trace.events("failed").is_empty());
}
