//! Cases for a coordinator's knowledge of its own leadership.

use std::future::pending;
use std::pin::pin;

use futures::poll;
use leasehold_core::backend::KeyKind;
use leasehold_core::{Coordinator, ErrorKind, FencingToken, LossReason};

use super::helpers::*;
use crate::fixture::{Fixture, TEST_TIMEOUT, assert_fails, assert_pending, joined, soon, spawn};
use crate::is_busy;

/// Returns `coordinator`'s leadership token, as reported by a new handle.
fn own_token(coordinator: &Coordinator) -> Option<FencingToken> {
    election(coordinator).held().map(|held| held.fencing_token())
}

pub(super) async fn all_handles_on_a_coordinator_share_its_leadership_state(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let handle = election(&coordinator);
    let unrelated = coordinator.election("unrelated");

    for way in 0..3 {
        let mut waiting = pin!(handle.wait_until_leader());
        assert!(poll!(&mut waiting).is_pending() && !handle.is_leader());

        let leadership = match way {
            0 => handle.clone().campaign().await,
            1 => election(&coordinator).try_campaign().await,
            _ => election(&coordinator).try_campaign_for(TEST_TIMEOUT).await,
        };
        let leadership = leadership.expect("elected");

        assert!(handle.is_leader() && !unrelated.is_leader() && !election(&other).is_leader());
        assert_eq!(own_token(&coordinator), Some(leadership.fencing_token()));
        let held = soon("the waiter is woken", waiting).await.expect("leads");
        assert_eq!(held.fencing_token(), leadership.fencing_token());

        // A failed campaign of the same coordinator changes nothing.
        assert!(is_busy(handle.try_campaign().await) && handle.is_leader());
        leadership.release().await.expect("released");
        assert_eq!(soon("the hold ends", held.lost()).await, LossReason::Released);
        fixture.wait_until_empty().await;
    }

    let leader = election(&coordinator);
    let leading = spawn(async move { leader.lead(pending::<()>(), |_held| pending()).await });
    let held = soon("`lead` is elected", handle.wait_until_leader()).await.expect("leads");
    assert_eq!(own_token(&coordinator), Some(held.fencing_token()));

    leading.abort();
    soon("the hold ends", held.lost()).await;
    assert!(!handle.is_leader());
    fixture.wait_until_empty().await;
}

pub(super) async fn a_stale_guard_does_not_affect_the_next_term(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let handle = election(&coordinator);
    let lost = become_leader(&coordinator, "lost").await;
    wait_for_candidates(&observer, 1).await;
    fixture.service.remove_queue(&fixture.path_of(KeyKind::Election, NAME)).await;
    soon("the loss is noticed", lost.lost()).await;
    assert!(!handle.is_leader());
    assert_pending("the leadership was lost", handle.wait_until_leader()).await;
    let next = become_leader(&coordinator, "next").await;
    assert_eq!(own_token(&coordinator), Some(next.fencing_token()));
    drop(lost);
    assert_eq!(own_token(&coordinator), Some(next.fencing_token()));
    drop(next);
    assert!(!handle.is_leader());
    fixture.wait_until_empty().await;
}

pub(super) async fn is_leader_is_false_until_campaign_returns(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let handle = election(&coordinator).value("dropped");
    let first = become_leader(&other, "first").await;
    let mut waiting = pin!(handle.wait_until_leader());
    let mut campaign = Box::pin(handle.campaign());
    assert!(poll!(&mut campaign).is_pending());
    wait_for_candidates(&observer, 2).await;
    // The driver receives the grant, but the campaign is never polled again.
    first.release().await.expect("released");
    wait_for_leader(&mut handle.watch().expect("a valid name"), Some("dropped")).await;
    assert_pending("the grant is not delivered", &mut waiting).await;
    assert!(!handle.is_leader());
    drop(campaign);
    fixture.wait_until_empty().await;
    assert!(poll!(&mut waiting).is_pending() && !handle.is_leader());
}

pub(super) async fn wait_until_leader_fails_on_shutdown(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    assert!(!coordinator.election("").is_leader());
    assert_fails(coordinator.election("").wait_until_leader().await, ErrorKind::InvalidName);
    let unrelated = coordinator.election("unrelated");
    let mut waiting = pin!(unrelated.wait_until_leader());
    assert!(poll!(&mut waiting).is_pending());
    let leadership = become_leader(&coordinator, "leader").await;
    let closing = coordinator.clone();
    let shutdown = spawn(async move { closing.shutdown(TEST_TIMEOUT).await });
    assert_fails(soon("the wait ends", waiting).await, ErrorKind::Closed);
    assert!(election(&coordinator).is_leader(), "the leadership lasts during the grace period");
    assert_fails(election(&coordinator).wait_until_leader().await, ErrorKind::Closed);
    leadership.release().await.expect("released");
    joined("the shutdown ends", shutdown).await.expect("nothing is held");
    fixture.wait_until_empty().await;
}
