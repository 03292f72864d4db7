//! Cases for a coordinator's knowledge of its own leadership.

use std::future::pending;
use std::pin::pin;

use futures::poll;
use leasehold_core::backend::KeyKind;
use leasehold_core::{Coordinator, ErrorKind, FencingToken, LossReason};

use super::helpers::*;
use crate::fixture::{Fixture, TEST_TIMEOUT, assert_fails, assert_pending, joined, soon, spawn};
use crate::is_busy;

/// Returns `node`'s leadership token, as reported by a new handle.
fn own_token(node: &Coordinator) -> Option<FencingToken> {
    election(node).held().map(|held| held.fencing_token())
}

pub(super) async fn every_handle_knows_the_leadership_of_its_coordinator(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let handle = election(&node);
    let unrelated = node.election("unrelated");

    for way in 0..3 {
        let mut waiting = pin!(handle.wait_until_leader());
        assert!(poll!(&mut waiting).is_pending() && !handle.is_leader());

        let leadership = match way {
            0 => handle.clone().campaign().await,
            1 => election(&node).try_campaign().await,
            _ => election(&node).try_campaign_for(TEST_TIMEOUT).await,
        };
        let leadership = leadership.expect("elected");

        assert!(handle.is_leader() && !unrelated.is_leader() && !election(&other).is_leader());
        assert_eq!(own_token(&node), Some(leadership.fencing_token()));
        let held = soon("the waiter is woken", waiting).await.expect("leads");
        assert_eq!(held.fencing_token(), leadership.fencing_token());

        // A failed campaign of the same coordinator changes nothing.
        assert!(is_busy(handle.try_campaign().await) && handle.is_leader());
        leadership.release().await.expect("released");
        assert_eq!(soon("the hold ends", held.lost()).await, LossReason::Released);
        fixture.wait_until_empty().await;
    }

    let leader = election(&node);
    let leading = spawn(async move { leader.lead(pending::<()>(), |_held| pending()).await });
    let held = soon("`lead` is elected", handle.wait_until_leader()).await.expect("leads");
    assert_eq!(own_token(&node), Some(held.fencing_token()));

    leading.abort();
    soon("the hold ends", held.lost()).await;
    assert!(!handle.is_leader());
    fixture.wait_until_empty().await;
}

pub(super) async fn a_lost_guard_does_not_hide_the_next_leadership(fixture: Fixture) {
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let handle = election(&node);
    let lost = become_leader(&node, "lost").await;
    wait_for_candidates(&observer, 1).await;
    fixture.service.remove_queue(&fixture.path_of(KeyKind::Election, NAME)).await;
    soon("the loss is noticed", lost.lost()).await;
    assert!(!handle.is_leader());
    assert_pending("a lost leadership ends no wait", handle.wait_until_leader()).await;
    let next = become_leader(&node, "next").await;
    assert_eq!(own_token(&node), Some(next.fencing_token()));
    drop(lost);
    assert_eq!(own_token(&node), Some(next.fencing_token()));
    drop(next);
    assert!(!handle.is_leader());
    fixture.wait_until_empty().await;
}

pub(super) async fn an_unfinished_campaign_does_not_lead(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;
    let handle = election(&node).value("dropped");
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

pub(super) async fn the_wait_for_the_leadership_ends_at_a_shutdown(fixture: Fixture) {
    let node = fixture.node().await;
    assert!(!node.election("").is_leader());
    assert_fails(node.election("").wait_until_leader().await, ErrorKind::InvalidName);
    let unrelated = node.election("unrelated");
    let mut waiting = pin!(unrelated.wait_until_leader());
    assert!(poll!(&mut waiting).is_pending());
    let leadership = become_leader(&node, "leader").await;
    let closing = node.clone();
    let shutdown = spawn(async move { closing.shutdown(TEST_TIMEOUT).await });
    assert_fails(soon("the wait ends", waiting).await, ErrorKind::Closed);
    assert!(election(&node).is_leader(), "the leadership lasts during the grace period");
    assert_fails(election(&node).wait_until_leader().await, ErrorKind::Closed);
    leadership.release().await.expect("released");
    joined("the shutdown ends", shutdown).await.expect("nothing is held");
    fixture.wait_until_empty().await;
}
