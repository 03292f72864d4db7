//! Cases for turns within a cohort, and the requests they need.

use std::time::Duration;

use leasehold_core::cohort::CohortConfig;
use tokio::task::JoinSet;

use super::unlimited_cohort;
use crate::fixture::{ExclusionChecker, Fixture, soon};

pub(super) async fn mutual_exclusion_holds_within_and_across_cohorts(fixture: Fixture) {
    const TASKS: usize = 6;
    const ROUNDS: usize = 8;
    let checker = ExclusionChecker::default();
    let mut workers = JoinSet::new();
    let cohorts =
        [CohortConfig::new().max_turns(4), CohortConfig::new().max_turns(7).linger(Duration::from_millis(5))];

    for (process, cohort) in cohorts.into_iter().enumerate() {
        let mutex = fixture.coordinator().await.mutex("one").cohort(cohort);
        for _ in 0..TASKS {
            let mutex = mutex.clone();
            let checker = checker.clone();
            workers.spawn(async move {
                let mut shared_an_entry = false;
                for round in 0..ROUNDS {
                    let guard = mutex.lock().await.expect("locked");
                    checker.hold_briefly(&guard).await;
                    shared_an_entry |= guard.fencing_token().sub_order() > 0;
                    match round % 2 {
                        0 => drop(guard),
                        _ => guard.release().await.expect("released"),
                    }
                }
                shared_an_entry.then_some(process)
            });
        }
    }

    let sharing = soon("all workers finish", workers.join_all()).await;
    assert_eq!(checker.hold_count(), 2 * TASKS * ROUNDS);
    assert!(sharing.contains(&Some(0)) && sharing.contains(&Some(1)), "a cohort had no local handoff");
    fixture.wait_until_empty().await;
}

pub(super) async fn reacquiring_a_lingering_lock_reuses_its_entry(fixture: Fixture) {
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let mutex = coordinator.mutex("one").cohort(unlimited_cohort());
    let checker = ExclusionChecker::default();

    for _ in 0..500 {
        let guard = mutex.lock().await.expect("locked");
        checker.hold_briefly(&guard).await;
        guard.release().await.expect("released");
    }

    let mut workers = JoinSet::new();
    for _ in 0..50 {
        let mutex = mutex.clone();
        let checker = checker.clone();
        workers.spawn(async move {
            for _ in 0..10 {
                checker.hold_briefly(&mutex.lock().await.expect("locked")).await;
            }
        });
    }
    soon("all workers finish", workers.join_all()).await;

    assert_eq!(checker.hold_count(), 1000);
    assert_eq!((counts.enqueues(), counts.withdrawals()), (1, 0), "all turns used the same entry");
    drop(mutex);
    fixture.wait_until_empty().await;
}
