//! The parent span of acquisitions that start on the driver.

use std::time::Duration;

use leasehold::composite::QuorumLock;
use leasehold::memory::MemoryService;
use leasehold::{Coordinator, Held};
use leasehold_testkit::is_busy;
use tokio::runtime::Handle;
use tracing::Instrument;

use crate::fixture::{TestService, run_until_idle};

fn caller() -> tracing::Span {
    tracing::info_span!(target: "application", "work")
}

fn parents(test_service: &TestService) -> Vec<Option<&'static str>> {
    test_service.trace.spans("acquisition").iter().map(|span| span.parent).collect()
}

async fn lookup() -> Result<Option<()>, ()> {
    Ok(None)
}

async fn load(_: Held) -> Result<(), ()> {
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn single_flight_span_is_a_child_of_the_callers_span() {
    let test_service = TestService::new();
    let flight = test_service.coordinator().await.single_flight("a");
    flight.get_or_load(lookup, load).instrument(caller()).await.unwrap().unwrap();
    run_until_idle().await;
    assert_eq!(parents(&test_service), [Some("work")]);
    assert!(test_service.trace.all_spans().iter().all(|span| span.closed));
}

#[tokio::test(start_paused = true)]
async fn single_flight_does_not_keep_a_finished_callers_span_open() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let flight = coordinator.single_flight("a");
    let _guard = coordinator.mutex("a").lock().await.unwrap();
    let first = async {
        let call = flight.try_get_or_load_for(Duration::from_secs(1), lookup, load);
        assert!(is_busy(call.instrument(caller()).await));
        run_until_idle().await;
    };
    tokio::select! {
        biased;
        () = first => {}
        _ = flight.get_or_load(lookup, load) => unreachable!(),
    }
    assert_eq!(parents(&test_service), [None, Some("work")]);
    assert!(test_service.trace.spans("work")[0].closed);
}

#[tokio::test(start_paused = true)]
async fn quorum_lock_spans_are_children_of_the_callers_span() {
    let test_service = TestService::new();
    let mut members = Vec::new();
    for label in ["a", "b", "c"] {
        let builder = Coordinator::builder(MemoryService::with_tokio_time().backend());
        members.push((label, builder.runtime(Handle::current()).connect().await.unwrap()));
    }
    let _guard = QuorumLock::new(members, "x").unwrap().lock().instrument(caller()).await.unwrap();
    run_until_idle().await;
    assert_eq!(parents(&test_service), [Some("work"); 3]);
}
