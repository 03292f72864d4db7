//! The events and metrics of load shedding.

use std::sync::Mutex;
use std::time::Duration;

use leasehold::Coordinator;
use leasehold::memory::{Fault, Operation};
use leasehold_core::backend::ServiceUrl;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::fixture::TestService;

const GAUGE: &str = r#"leasehold_shedding_coordinators{backend="memory"}"#;
const SHED_CALLS: &str = r#"leasehold_shed_calls_total{backend="memory"}"#;

/// Offers three times the service's capacity for 25 s, and returns how many calls were shed.
async fn overload(test_service: &TestService, coordinator: &Coordinator) -> usize {
    let idle_at = Mutex::new(Instant::now());
    test_service.service.on_call(move |call| {
        if !matches!(call.operation, Operation::Enqueue | Operation::Withdraw) {
            return Fault::None;
        }
        let mut idle_at = idle_at.lock().unwrap();
        *idle_at = Instant::now().max(*idle_at) + Duration::from_millis(15);
        Fault::Delay(*idle_at - Instant::now())
    });

    let mut calls = JoinSet::new();
    for index in 0..2500 {
        let mutex = coordinator.mutex(index.to_string());
        calls.spawn(async move { mutex.try_lock_for(Duration::from_millis(500)).await.err() });
        sleep(Duration::from_millis(10)).await;
    }
    calls.join_all().await.iter().flatten().filter(|error| error.to_string().contains("was shed")).count()
}

#[tokio::test(start_paused = true)]
async fn a_cap_is_reported_until_it_is_lifted_even_if_the_calls_stop() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;

    let shed = overload(&test_service, &coordinator).await;

    assert!(shed > 0);
    assert_eq!(test_service.metrics.value(SHED_CALLS), shed as f64);
    assert_eq!(test_service.metrics.value(GAUGE), 1.0);
    assert!((0.4..0.6).contains(&test_service.trace.event("shedding started").seconds("patience")));
    assert!(test_service.trace.events("shedding stopped").is_empty());

    sleep(Duration::from_secs(20)).await;
    assert_eq!(test_service.metrics.value(GAUGE), 0.0);
    assert_eq!(test_service.trace.events("shedding stopped").len(), 1);
}

/// Returns the counts of the `calls shed` events.
fn logged_counts(test_service: &TestService) -> Vec<usize> {
    let events = test_service.trace.events("calls shed");
    events.iter().map(|event| event.fields["count"].parse().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn shed_calls_are_logged_as_a_periodic_count() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;

    let shed = overload(&test_service, &coordinator).await;
    sleep(Duration::from_secs(60)).await;

    let counts = logged_counts(&test_service);
    assert_eq!((counts.len(), counts.iter().sum()), (3, shed), "{counts:?}");
    assert_eq!(test_service.trace.events("shed").len(), shed);
    assert!(test_service.trace.events("failed").iter().all(|event| !event.fields["error"].contains("shed")));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_report() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let shed = overload(&test_service, &coordinator).await;

    coordinator.shutdown(Duration::from_secs(1)).await.unwrap();

    assert_eq!(test_service.metrics.value(GAUGE), 0.0);
    assert_eq!(test_service.trace.events("shedding stopped").len(), 1);
    assert_eq!(logged_counts(&test_service).iter().sum::<usize>(), shed);
}

#[tokio::test(start_paused = true)]
async fn the_url_option_turns_shedding_off_for_derived_coordinators_too() {
    let test_service = TestService::new();
    let url = ServiceUrl::parse("memory://?shed_load=false").unwrap();
    let builder = test_service.coordinator().await.to_builder().apply_url(&url).unwrap();
    let derived = builder.connect().await.unwrap().to_builder().connect().await.unwrap();

    assert_eq!(overload(&test_service, &derived).await, 0);
    assert!(test_service.trace.events("shedding started").is_empty());
}
