//! A cohort's turns when its entry is lost or a guarded write is late.

use std::pin::pin;

use futures::{FutureExt, poll};
use leasehold::ErrorKind;
use leasehold::cohort::CohortConfig;
use leasehold::memory::{Fault, Operation};
use tokio::time::{advance, sleep};

use crate::fixture::*;

/// Keeps the entry for as long as a test runs.
fn patient() -> CohortConfig {
    CohortConfig::new().max_time(secs(3_600)).linger(secs(3_600))
}

/// The turns share an entry, and the service checks only the entry.
#[tokio::test(start_paused = true)]
async fn an_indeterminate_guarded_write_is_not_applied_during_the_next_turn() {
    let (service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one").cohort(patient());
    let data = coordinator.register("data");
    data.write("old").await.unwrap();

    let first = mutex.lock().await.unwrap();
    inject(&service, Operation::Write, Fault::DeliverLate(secs(60)));
    let error = data.write_held(&first, "late").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Indeterminate);
    first.release().await.unwrap();

    let _second = mutex.lock().await.unwrap();
    sleep(secs(120)).await;

    assert_eq!(data.read().await.unwrap().unwrap().value, "old");
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_is_lost_before_its_waiter_runs_is_not_returned() {
    let (service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one").cohort(patient());
    let first = mutex.lock().await.unwrap();
    let mut waiting = pin!(mutex.lock());
    assert!(poll!(&mut waiting).is_pending());

    drop(first);
    service.expire_sessions();
    sleep(secs(1)).await;

    assert!(waiting.await.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn an_idle_entry_is_not_reused_after_its_deadline() {
    let (_service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one").cohort(patient());
    drop(mutex.lock().await.unwrap());
    wait_until_idle().await;

    // As after a pause of the process, the caller runs before any task has noticed the loss.
    advance(TTL * 2).now_or_never();

    assert!(mutex.lock().await.unwrap().is_held());
}
