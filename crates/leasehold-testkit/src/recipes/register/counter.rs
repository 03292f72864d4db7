//! Cases for the counter.

use std::time::Duration;

use futures::future::join_all;
use leasehold_core::ErrorKind;
use leasehold_core::register::Counter;
use tokio::time::sleep;

use crate::fixture::{Fixture, assert_fails, assert_fails_for, soon};
use crate::recipes::helpers::UpdateTally;

pub(super) async fn a_counter_is_exact_under_contention(fixture: Fixture) {
    const ROUNDS: i64 = 8;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.direct_coordinator().await];

    let tasks = coordinators
        .iter()
        .flat_map(|coordinator| [coordinator.counter("one"), coordinator.counter("one")])
        .enumerate()
        .map(|(task, counter)| async move {
            let mut sums = Vec::new();
            for _ in 0..ROUNDS {
                let step = if task % 2 == 0 { 5 } else { -3 };
                let sum = counter.add(step).await.expect("added");
                sums.push(sum);
            }
            sums
        });
    let sums = soon("all have added", join_all(tasks)).await.concat();

    assert_eq!(sums.len() as i64, 6 * ROUNDS);
    let total = 3 * ROUNDS * (5 - 3);
    assert_eq!(coordinators[0].counter("one").add(1).await.expect("added"), total + 1);
    assert!(sums.contains(&total), "the last addition returned the total");
}

/// Two coordinators add while their replies are sometimes lost. A third coordinator has a reliable
/// connection.
pub(super) async fn a_counter_stays_correct_despite_lost_replies(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
    let healthy = fixture.direct_coordinator().await;
    let disturbed = coordinators.each_ref().map(|coordinator| coordinator.counter("one"));

    let mut updates = UpdateTally::default();
    for _ in 0..4 {
        let counter = healthy.counter("one");
        let others = async {
            for _ in 0..5 {
                counter.add(1).await.expect("added over the direct connection");
                sleep(Duration::from_millis(5)).await;
            }
        };

        let add = async |counter: &Counter| counter.add(1).await;
        let adding = updates.run_with_lost_replies(&fixture, Duration::from_millis(3), &disturbed, add);
        tokio::join!(adding, soon("the direct additions are answered", others));
        updates.applied += 5;
    }

    updates.assert_consistent_with(healthy.counter("one").read().await.expect("read"));
    // No request in flight can be applied after this addition.
    updates.assert_consistent_with(healthy.counter("one").add(1).await.expect("added") - 1);
}

pub(super) async fn a_counter_rejects_overflow_and_non_numeric_values(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let counter = coordinator.counter("one");
    assert_eq!(counter.read().await.expect("read"), 0);
    assert_eq!(counter.add(0).await.expect("added"), 0);
    assert_eq!(coordinator.register("one").read().await.expect("read"), None, "nothing was to be written");

    counter.compare_and_set(0, i64::MAX).await.expect("answered");
    assert_fails(counter.compare_and_set(0, 5).await, ErrorKind::Conflict);
    counter.compare_and_set(i64::MAX, i64::MAX).await.expect("answered");

    assert_fails_for(counter.add(1).await, ErrorKind::InvalidArgument, "one");
    assert_eq!(counter.read().await.expect("read"), i64::MAX);

    counter.compare_and_set(i64::MAX, i64::MIN).await.expect("answered");
    assert_fails(counter.add(-1).await, ErrorKind::InvalidArgument);
    assert_eq!(counter.add(i64::MAX).await.expect("added"), -1);
    assert_eq!(coordinator.register("one").read().await.expect("read").expect("written").value, "-1");

    for foreign in ["", "1.5", "x", "9223372036854775808"] {
        coordinator.register("one").write(foreign).await.expect("written");
        assert_fails(counter.read().await, ErrorKind::Corrupt);
        assert_fails(counter.add(1).await, ErrorKind::Corrupt);
        assert_fails(counter.compare_and_set(0, 1).await, ErrorKind::Corrupt);
        assert_eq!(coordinator.register("one").read().await.expect("read").expect("written").value, foreign);
    }
}
