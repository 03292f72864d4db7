//! The conformance suite for callers that just apply `?` and ignore the returned value.
//!
//! The cases prove that such a caller doesn't get past a busy lock, a failed comparison or a
//! timeout. Each error has its own kind, identifies the object involved and is not retryable.

use std::time::Duration;

use leasehold_core::ErrorKind::{Busy, Conflict, TimedOut, Unavailable};
use leasehold_core::cohort::CohortConfig;
use leasehold_core::composite::MultiLock;
use leasehold_core::{Error, ErrorKind, Lock};

use super::table;
use crate::fixture::{Fixture, soon};

table! {
    trying_a_held_lock_fails_with_busy
    try_run_on_a_running_job_fails_with_busy
    a_stale_compare_and_set_fails_with_conflict
    resetting_a_latch_mid_countdown_fails_with_conflict
    wait_for_returns_an_error_on_timeout
}

const NAME: &str = "orders";

#[track_caller]
fn assert_non_retryable<T>(outcome: Result<T, Error>, kind: ErrorKind) {
    let Err(error) = outcome else { panic!("expected {kind:?}, but the call succeeded") };

    assert_eq!((error.kind(), error.name()), (kind, Some(NAME)), "{error}");
    assert!(error.to_string().contains(NAME), "{error}");
    assert!(!error.is_retryable(), "{error}");
}

/// Retries a call with increasing timeouts until the service replies in time.
async fn retry_until_answered<T>(call: impl AsyncFn(Duration) -> Result<T, Error>) -> Result<T, Error> {
    let mut timeout = Duration::from_millis(50);
    loop {
        match soon("the timeout", call(timeout)).await {
            Err(error) if error.kind() == Unavailable => timeout *= 2,
            outcome => return outcome,
        }
    }
}

async fn assert_try_lock_is_busy(lock: impl Lock) {
    assert_non_retryable(lock.try_lock().await, Busy);
    assert_non_retryable(retry_until_answered(async |time| lock.try_lock_for(time).await).await, Busy);
}

async fn trying_a_held_lock_fails_with_busy(fixture: Fixture) {
    let rival = fixture.coordinator().await;
    let _guard = rival.mutex(NAME).lock().await.expect("locked");
    let _writer = rival.rw_lock(NAME).write().await.expect("locked");
    let _permits = rival.semaphore(NAME, 2).acquire_many(2).await.expect("acquired");
    let _leadership = rival.election(NAME).campaign().await.expect("elected");
    let coordinator = fixture.coordinator().await;

    assert_try_lock_is_busy(coordinator.mutex(NAME)).await;
    assert_try_lock_is_busy(coordinator.mutex(NAME).cohort(CohortConfig::new())).await;
    assert_try_lock_is_busy(MultiLock::new().member("only", coordinator.mutex(NAME))).await;
    assert_try_lock_is_busy(coordinator.rw_lock(NAME)).await;

    let rw_lock = coordinator.rw_lock(NAME);
    assert_non_retryable(rw_lock.try_read().await, Busy);
    assert_non_retryable(retry_until_answered(async |time| rw_lock.try_read_for(time).await).await, Busy);

    let semaphore = coordinator.semaphore(NAME, 2);
    assert_non_retryable(semaphore.try_acquire().await, Busy);
    assert_non_retryable(semaphore.try_acquire_many(2).await, Busy);
    assert_non_retryable(
        retry_until_answered(async |time| semaphore.try_acquire_for(time).await).await,
        Busy,
    );
    assert_non_retryable(
        retry_until_answered(async |time| semaphore.try_acquire_many_for(2, time).await).await,
        Busy,
    );

    let election = coordinator.election(NAME);
    assert_non_retryable(election.try_campaign().await, Busy);
    assert_non_retryable(
        retry_until_answered(async |time| election.try_campaign_for(time).await).await,
        Busy,
    );

    let flight = coordinator.single_flight(NAME);
    let miss = async || Ok::<_, ()>(None);
    assert_non_retryable(
        retry_until_answered(async |time| flight.try_get_or_load_for(time, miss, async |_| Ok(())).await)
            .await,
        Busy,
    );
}

async fn try_run_on_a_running_job_fails_with_busy(fixture: Fixture) {
    let job = fixture.coordinator().await.once(NAME);

    let running = job.run(async |_held| {
        assert_non_retryable(job.try_run(async |_held| Ok::<_, ()>(())).await, Busy);
        Ok::<_, ()>(())
    });

    assert!(running.await.expect("answered").expect("done").ran_here());
}

async fn a_stale_compare_and_set_fails_with_conflict(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let register = coordinator.register(NAME);
    let outdated = register.write("1").await.expect("written");
    register.write("2").await.expect("written");

    assert_non_retryable(register.compare_and_set(outdated, "3").await, Conflict);
    assert_non_retryable(register.compare_and_set(0, "3").await, Conflict);
    assert_non_retryable(register.compare_and_delete(outdated).await, Conflict);
    assert_non_retryable(coordinator.counter(NAME).compare_and_set(1, 3).await, Conflict);

    assert_eq!(coordinator.counter(NAME).read().await.expect("read"), 2);
}

async fn resetting_a_latch_mid_countdown_fails_with_conflict(fixture: Fixture) {
    let latch = fixture.coordinator().await.latch(NAME, 3);
    latch.count_down().await.expect("counted");

    assert_non_retryable(latch.reset().await, Conflict);

    assert_eq!(latch.count().await.expect("read"), 2);
}

async fn wait_for_returns_an_error_on_timeout(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let barrier = coordinator.barrier(NAME);
    let latch = coordinator.latch(NAME, 1);
    let job = coordinator.once(NAME);
    barrier.set().await.expect("set");

    assert_non_retryable(barrier.wait_for(Duration::ZERO).await, TimedOut);
    assert_non_retryable(latch.wait_for(Duration::ZERO).await, TimedOut);
    assert_non_retryable(job.wait_for(Duration::ZERO).await, TimedOut);

    assert_non_retryable(retry_until_answered(async |time| barrier.wait_for(time).await).await, TimedOut);
    assert_non_retryable(retry_until_answered(async |time| latch.wait_for(time).await).await, TimedOut);
    assert_non_retryable(retry_until_answered(async |time| job.wait_for(time).await).await, TimedOut);
}
