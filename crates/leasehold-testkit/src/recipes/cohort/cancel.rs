//! Cases for cancellation and timeouts.

use std::time::Duration;

use leasehold_core::cohort::CohortConfig;
use tokio::task::JoinSet;

use super::unlimited_cohort;
use crate::fixture::{Fixture, acquire_and_release, joined, soon, spawn};
use crate::polls::poll_times;
use crate::recipes::helpers;

pub(super) async fn the_lock_future_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(CohortConfig::new());
    let plain = other.mutex("one");
    let acquire = async || mutex.lock().await.expect("locked");
    let probe = || acquire_and_release("the lock is available", plain.lock());
    let block = async || plain.lock().await.expect("locked");
    helpers::assert_cancel_safe(&fixture, acquire, probe, block).await;
}

/// Cancels a task while the lock is handed to it, with another task waiting behind.
pub(super) async fn a_handoff_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());
    let entry = async || mutex.lock().await.expect("locked").fencing_token().order();
    let first_entry = entry().await;

    for round in 0..300 {
        let guard = soon("the previous round has released the lock", mutex.lock()).await.expect("locked");
        let leaving = spawn({
            let mutex = mutex.clone();
            async move { drop(poll_times(mutex.lock(), 1 + round % 3, Duration::from_micros(50)).await) }
        });
        if round % 2 == 0 {
            tokio::task::yield_now().await;
        }

        let behind = spawn({
            let mutex = mutex.clone();
            async move { mutex.lock().await.expect("locked").release().await }
        });

        match round % 5 {
            0 => guard.release().await.expect("released"),
            // Drop on a thread without a runtime.
            1 => std::thread::spawn(|| drop(guard)).join().expect("no panic"),
            _ => drop(guard),
        }
        joined("the cancelled task ends", leaving).await;
        joined("the next task gets its turn", behind).await.expect("released");
    }

    assert_eq!(entry().await, first_entry, "all turns used the same entry");
    drop(mutex);
    fixture.wait_until_empty().await;
}

pub(super) async fn timeouts_and_cancellations_leave_no_entries(fixture: Fixture) {
    let mut workers = JoinSet::new();
    for process in 0..3_u64 {
        let cohort = CohortConfig::new().max_turns(3).linger(Duration::from_millis(process));
        let mutex = fixture.coordinator().await.mutex("one").cohort(cohort);
        for task in 0..4 {
            let mutex = mutex.clone();
            workers.spawn(async move {
                for round in 0..12_u64 {
                    let acquire_timeout = Duration::from_millis(1 + 2 * ((task + round) % 5));
                    match (process + round) % 4 {
                        0 => drop(tokio::time::timeout(acquire_timeout, mutex.lock()).await),
                        1 => drop(mutex.try_lock_for(acquire_timeout).await),
                        2 => drop(mutex.try_lock().await),
                        _ => drop(tokio::time::timeout(acquire_timeout, mutex.with(|_held| async {})).await),
                    }
                }
            });
        }
    }

    soon("all have ended", workers.join_all()).await;
    fixture.wait_until_empty().await;

    let mutex = fixture.coordinator().await.mutex("one");
    acquire_and_release("the lock is free", mutex.lock()).await;
    fixture.wait_until_empty().await;
}
