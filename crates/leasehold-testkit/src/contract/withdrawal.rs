//! Cases for `withdraw`: a session's own entries, other sessions' entries and tombstones.

use std::time::Duration;

use leasehold_core::backend::{BackendErrorKind, EnqueueStatus, Mode, NewEntry, WithdrawOutcome};
use tokio::time::sleep;

use super::queue_client::*;
use crate::polls::poll_times;

pub(super) async fn a_withdrawal_removes_exactly_one_entry(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let a = client.enqueue_new().await;
    let b = client.enqueue_new().await;
    let c = client.enqueue_new().await;
    assert_eq!(client.withdraw(b).await, WithdrawOutcome::Removed);
    assert_eq!(client.attempts().await, [a, c]);
    assert_eq!(client.withdraw(b).await, WithdrawOutcome::NotFound);
    assert_eq!(other.withdraw(b).await, WithdrawOutcome::NotFound);
    assert_eq!(client.withdraw(new_attempt()).await, WithdrawOutcome::NotFound);
    other.wait_for_attempts("the other session sees the withdrawal", &[a, c]).await;
    fixture.wait_until_no_keys_of(b).await;
}

pub(super) async fn an_entry_can_be_withdrawn_by_another_session(fixture: Fixture) {
    let owner = fixture.client().await;
    let breaker = fixture.client().await;
    let broken = owner.enqueue_new().await;
    let behind = owner.enqueue_new().await;
    owner.wait_for_attempts("both entries are visible", &[broken, behind]).await;
    let (withdrawn, ()) = futures::join!(breaker.withdraw(broken), owner.wait_until_deleted(broken));
    assert_eq!(withdrawn, WithdrawOutcome::Removed);
    assert_eq!(owner.attempts().await, [behind]);
    assert_eq!(owner.withdraw(broken).await, WithdrawOutcome::NotFound);
    assert!(owner.session.liveness().is_alive(), "the owner's session is not affected");
}

pub(super) async fn a_withdrawn_attempt_cannot_be_enqueued_again(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    let never_there = new_attempt();
    let was_there = new_attempt();
    let withdrawn_twice = client.enqueue_new().await;
    let bystander = new_attempt();
    client.enqueue_exclusive(was_there).await;
    client.enqueue_exclusive(bystander).await;

    assert_eq!(client.withdraw_as(never_there, EnqueueStatus::Unknown).await, WithdrawOutcome::NotFound);
    assert_eq!(client.withdraw_as(was_there, EnqueueStatus::Unknown).await, WithdrawOutcome::Removed);
    for expected in [WithdrawOutcome::Removed, WithdrawOutcome::NotFound] {
        assert_eq!(client.withdraw_as(withdrawn_twice, EnqueueStatus::Unknown).await, expected);
    }

    for attempt in [never_there, was_there, withdrawn_twice] {
        for only_if_free in [false, true] {
            // Simulate a delayed request that arrives after the withdrawal.
            let late = NewEntry { only_if_free, ..entry(attempt, Mode::Exclusive) };
            assert_fails(client.try_enqueue(late).await, BackendErrorKind::Withdrawn);
        }
    }

    for client in [&client, &other] {
        client.wait_for_attempts("tombstones are not contenders", &[bystander]).await;
        assert_eq!(client.entries().await.len(), 1);
    }

    client.session.close().await;
    for attempt in [never_there, was_there, withdrawn_twice, bystander] {
        fixture.wait_until_no_keys_of(attempt).await;
    }
}

pub(super) async fn a_tombstone_does_not_block_other_attempts(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;
    client.withdraw_as(new_attempt(), EnqueueStatus::Unknown).await;
    assert_eq!(client.session.queues(leasehold_core::backend::KeyKind::Mutex, "").await.expect("listed"), []);
    assert!(client.enqueue_if_free(new_attempt(), Mode::Exclusive).await.is_some(), "the queue is free");
    assert!(other.enqueue_exclusive(new_attempt()).await > 0);
}

pub(super) async fn a_dropped_enqueue_can_be_withdrawn(fixture: Fixture) {
    let client = fixture.client().await;
    let other = fixture.client().await;

    let mut dropped = Vec::new();
    for polls in 0..64 {
        let attempt = new_attempt();
        let new = NewEntry { only_if_free: polls % 2 == 1, ..entry(attempt, Mode::Exclusive) };
        let finished = poll_times(client.queue.enqueue(new), polls, QUIET_PERIOD / 10).await;
        dropped.push(attempt);

        client.withdraw_as(attempt, EnqueueStatus::Unknown).await;
        assert!(client.contenders().await.get(attempt).is_none(), "dropped after {polls} polls");

        if let Some(finished) = finished {
            finished.expect("an enqueue succeeds");
            break;
        }
        assert!(polls < 63, "an enqueue ends");
    }

    // Let all requests in flight arrive.
    sleep(QUIET_PERIOD + Duration::from_millis(100)).await;
    assert_eq!(client.attempts().await, []);
    other.wait_for_attempts("the queue is empty", &[]).await;

    client.session.close().await;
    for attempt in dropped {
        fixture.wait_until_no_keys_of(attempt).await;
    }
}
