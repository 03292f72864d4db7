//! Finding the jobs that have many records without an expiry.

use std::ops::Range;
use std::sync::atomic::Ordering;

use leasehold::memory::{Fault, MemoryService};
use leasehold_core::backend::{KeyKind, RegisterWrite};
use leasehold_fixtures::contract::path;

use crate::fixture::{TTL, connect, inject_for, raw_session};

const NEVER: &str = "never";
const SOME_DAY: &str = "9000000000000";

/// Stores a record of `job` for each of the `occurrences`.
async fn store(service: &MemoryService, job: &str, occurrences: Range<u32>, expires: &str) {
    let session = raw_session(&service.backend(), TTL).await;
    let record = format!("at=1&took=2&expires={expires}&by=00000000000000070000000000000001&host=h\n");

    for occurrence in occurrences {
        let write = RegisterWrite { value: record.clone().into(), if_version: None, if_held: None };
        session.write(&path(KeyKind::Once, &format!("{job}/{occurrence}")), write).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn only_records_without_an_expiry_count_towards_the_limit() {
    let service = MemoryService::with_tokio_time();
    store(&service, "at the limit", 0..100, NEVER).await;
    store(&service, "over the limit", 0..101, NEVER).await;
    store(&service, "retained", 0..120, SOME_DAY).await;
    store(&service, "mostly permanent", 0..110, NEVER).await;
    store(&service, "mostly permanent", 110..120, SOME_DAY).await;
    store(&service, "half permanent", 0..60, NEVER).await;
    store(&service, "half permanent", 60..120, SOME_DAY).await;

    let jobs = connect(&service).await.jobs_with_permanent_records(100).await.unwrap();

    assert_eq!(jobs, [("mostly permanent".into(), 110), ("over the limit".into(), 101)].into());
}

#[tokio::test(start_paused = true)]
async fn records_of_small_jobs_are_not_read() {
    let service = MemoryService::with_tokio_time();
    for job in 0..9 {
        store(&service, &job.to_string(), 0..100, NEVER).await;
    }
    let coordinator = connect(&service).await;
    let calls = inject_for(&service, &coordinator, |_| Fault::None);

    let jobs = coordinator.jobs_with_permanent_records(100).await.unwrap();

    assert!(jobs.is_empty(), "{jobs:?}");
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_large_namespace_is_estimated_with_a_bounded_number_of_requests() {
    let service = MemoryService::with_tokio_time();
    store(&service, "small", 0..200, NEVER).await;
    store(&service, "retained", 0..4000, SOME_DAY).await;
    store(&service, "large", 0..6000, NEVER).await;
    store(&service, "large", 6000..8000, SOME_DAY).await;
    let coordinator = connect(&service).await;
    let calls = inject_for(&service, &coordinator, |_| Fault::None);

    let jobs = coordinator.jobs_with_permanent_records(500).await.unwrap();

    assert!(jobs.keys().eq(["large"]), "{jobs:?}");
    assert!((5400..6600).contains(&jobs["large"]), "{jobs:?}");
    assert_eq!(calls.load(Ordering::SeqCst), 3 + 500, "three pages and the reads");
}
