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
    a_busy_lock_stops_the_caller
    a_running_job_stops_the_caller
    a_failed_comparison_stops_the_caller
    a_reset_within_a_round_stops_the_caller
    a_wait_that_runs_out_stops_the_caller
}

const NAME: &str = "orders";

#[track_caller]
fn assert_stops<T>(outcome: Result<T, Error>, kind: ErrorKind) {
    let Err(error) = outcome else { panic!("the caller goes on instead of stopping with {kind:?}") };

    assert_eq!((error.kind(), error.name()), (kind, Some(NAME)), "{error}");
    assert!(error.to_string().contains(NAME), "{error}");
    assert!(!error.is_retryable(), "{error}");
}

/// Retries a call with increasing timeouts until the service replies in time.
async fn answered<T>(call: impl AsyncFn(Duration) -> Result<T, Error>) -> Result<T, Error> {
    let mut timeout = Duration::from_millis(50);
    loop {
        match soon("the timeout", call(timeout)).await {
            Err(error) if error.kind() == Unavailable => timeout *= 2,
            outcome => return outcome,
        }
    }
}

async fn assert_tries_stop(lock: impl Lock) {
    assert_stops(lock.try_lock().await, Busy);
    assert_stops(answered(async |time| lock.try_lock_for(time).await).await, Busy);
}

async fn a_busy_lock_stops_the_caller(fixture: Fixture) {
    let rival = fixture.node().await;
    let _guard = rival.mutex(NAME).lock().await.expect("locked");
    let _writer = rival.rw_lock(NAME).write().await.expect("locked");
    let _permits = rival.semaphore(NAME, 2).acquire_many(2).await.expect("acquired");
    let _leadership = rival.election(NAME).campaign().await.expect("elected");
    let node = fixture.node().await;

    assert_tries_stop(node.mutex(NAME)).await;
    assert_tries_stop(node.mutex(NAME).cohort(CohortConfig::new())).await;
    assert_tries_stop(MultiLock::new().member("only", node.mutex(NAME))).await;
    assert_tries_stop(node.rw_lock(NAME)).await;

    let rw_lock = node.rw_lock(NAME);
    assert_stops(rw_lock.try_read().await, Busy);
    assert_stops(answered(async |time| rw_lock.try_read_for(time).await).await, Busy);

    let semaphore = node.semaphore(NAME, 2);
    assert_stops(semaphore.try_acquire().await, Busy);
    assert_stops(semaphore.try_acquire_many(2).await, Busy);
    assert_stops(answered(async |time| semaphore.try_acquire_for(time).await).await, Busy);
    assert_stops(answered(async |time| semaphore.try_acquire_many_for(2, time).await).await, Busy);

    let election = node.election(NAME);
    assert_stops(election.try_campaign().await, Busy);
    assert_stops(answered(async |time| election.try_campaign_for(time).await).await, Busy);

    let flight = node.single_flight(NAME);
    let miss = async || Ok::<_, ()>(None);
    assert_stops(
        answered(async |time| flight.try_get_or_load_for(time, miss, async |_| Ok(())).await).await,
        Busy,
    );
}

async fn a_running_job_stops_the_caller(fixture: Fixture) {
    let job = fixture.node().await.once(NAME);

    let running = job.run(async |_held| {
        assert_stops(job.try_run(async |_held| Ok::<_, ()>(())).await, Busy);
        Ok::<_, ()>(())
    });

    assert!(running.await.expect("answered").expect("done").ran_here());
}

async fn a_failed_comparison_stops_the_caller(fixture: Fixture) {
    let node = fixture.node().await;
    let register = node.register(NAME);
    let outdated = register.write("1").await.expect("written");
    register.write("2").await.expect("written");

    assert_stops(register.compare_and_set(outdated, "3").await, Conflict);
    assert_stops(register.compare_and_set(0, "3").await, Conflict);
    assert_stops(register.compare_and_delete(outdated).await, Conflict);
    assert_stops(node.counter(NAME).compare_and_set(1, 3).await, Conflict);

    assert_eq!(node.counter(NAME).read().await.expect("read"), 2);
}

async fn a_reset_within_a_round_stops_the_caller(fixture: Fixture) {
    let latch = fixture.node().await.latch(NAME, 3);
    latch.count_down().await.expect("counted");

    assert_stops(latch.reset().await, Conflict);

    assert_eq!(latch.count().await.expect("read"), 2);
}

async fn a_wait_that_runs_out_stops_the_caller(fixture: Fixture) {
    let node = fixture.node().await;
    let barrier = node.barrier(NAME);
    let latch = node.latch(NAME, 1);
    let job = node.once(NAME);
    barrier.set().await.expect("set");

    assert_stops(barrier.wait_for(Duration::ZERO).await, TimedOut);
    assert_stops(latch.wait_for(Duration::ZERO).await, TimedOut);
    assert_stops(job.wait_for(Duration::ZERO).await, TimedOut);

    assert_stops(answered(async |time| barrier.wait_for(time).await).await, TimedOut);
    assert_stops(answered(async |time| latch.wait_for(time).await).await, TimedOut);
    assert_stops(answered(async |time| job.wait_for(time).await).await, TimedOut);
}
