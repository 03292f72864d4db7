//! Cases with foreign data, mismatched party counts and cancellation.

use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_core::barrier::{DoubleBarrier, DoubleBarrierGuard};
use leasehold_core::{Error, ErrorKind};

use super::{KIND, abort_party, enter_all, expect_entered, leave_all, spawn_enter, spawn_leave};
use crate::fixture::{Fixture, assert_fails, assert_fails_for, joined, soon, spawn, wait_until, write_raw};
use crate::polls::{poll_counts, poll_times};

pub(super) async fn foreign_data_and_spurious_wake_ups_do_not_open_the_barrier(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    fixture.service.insert_foreign_data(&fixture.path_of(KIND, "one")).await;
    let foreign = fixture.list_keys().await;
    let first = spawn_enter(&coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 1).await;

    // Parties with a different count are refused, but each wakes the waiting party.
    for _ in 0..5 {
        assert_fails(other.double_barrier("one", 9).enter().await, ErrorKind::Mismatch);
    }
    assert!(!first.is_finished(), "no second party has arrived");

    let [first, second] = expect_entered([first, spawn_enter(&other, 2)]).await;
    let out = spawn_leave(first);
    for _ in 0..5 {
        assert_fails(other.double_barrier("one", 9).enter().await, ErrorKind::Mismatch);
    }
    assert!(!out.is_finished() && second.is_held(), "a party is still inside");

    joined("out", spawn_leave(second)).await.expect("left");
    joined("out", out).await.expect("left");
    wait_until("foreign data is unchanged", async || fixture.list_keys().await == foreign).await;
}

pub(super) async fn malformed_barrier_state_is_reported_as_corrupt(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let foreign_client = fixture.direct_session().await;
    let path = fixture.path_of(KeyKind::DoubleBarrierRound, "one");
    let write = |value: &'static str| write_raw(&foreign_client, &path, value.as_bytes());
    // The second value has a round number that cannot be incremented.
    for foreign in ["x", "round=18446744073709551615&phase=done&parties=", "round=1&phase=open&parties=me"] {
        write(foreign).await;
        assert_fails_for(
            joined("entering fails", spawn_enter(&coordinator, 1)).await,
            ErrorKind::Corrupt,
            "one",
        );
        fixture.wait_until_empty().await;
    }
    write("round=7&phase=done&parties=").await;
    let [inside] = enter_all([&coordinator]).await;
    assert_eq!(inside.round(), 8);
    write("x").await;
    assert_fails_for(joined("leaving fails", spawn_leave(inside)).await, ErrorKind::Corrupt, "one");
    fixture.wait_until_empty().await;
}

pub(super) async fn invalid_or_mismatched_party_counts_are_rejected(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    assert_fails_for(coordinator.double_barrier("one", 0).enter().await, ErrorKind::InvalidArgument, "one");
    assert_fails(coordinator.double_barrier("", 1).enter().await, ErrorKind::InvalidName);
    fixture.wait_until_empty().await;

    let first = spawn_enter(&coordinator, 3);
    observer.wait_for_len_of(KIND, "one", 1).await;
    let error = joined("refused", spawn_enter(&other, 2)).await.expect_err("another number");
    assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
    assert!(error.to_string().contains('3') && error.to_string().contains('2'), "{error}");
    observer.wait_for_len_of(KIND, "one", 1).await;
    assert!(!first.is_finished(), "the first party is not affected");

    abort_party(first);
    observer.wait_for_len_of(KIND, "one", 0).await;

    // A barrier for a single party works.
    let [alone] = enter_all([&coordinator]).await;
    leave_all([alone]).await;
    fixture.wait_until_empty().await;
}

/// Each dropped `enter` has a barrier of its own. Its entry is withdrawn in the background, and
/// could otherwise break the round of a later iteration.
pub(super) async fn enter_and_leave_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let poll_interval = Duration::from_micros(150);

    // Enter as the only party: raise the count until the future completes.
    for polls in poll_counts() {
        let barrier = coordinator.double_barrier(format!("alone-{polls}"), 1);
        if let Some(inside) = poll_times(barrier.enter(), polls, poll_interval).await {
            inside.expect("let in").leave().await.expect("left");
            break;
        }

        soon("a new party passes", pass_despite_one_lost_peer(barrier)).await;
    }
    fixture.wait_until_empty().await;

    // Enter with a peer. After a drop, the peer passes with a new party.
    for polls in (1..40).chain([80, 160, 320]) {
        let name = format!("pair-{polls}");
        let barrier = coordinator.double_barrier(&name, 2);
        let peer = spawn(pass_despite_one_lost_peer(other.double_barrier(&name, 2)));

        let entered = poll_times(barrier.enter(), polls, poll_interval).await;
        let round = match entered {
            Some(inside) => soon("out", leave_round(inside.expect("let in"))).await.expect("left"),
            None => soon("a new party passes", pass_despite_one_lost_peer(barrier)).await,
        };
        assert_eq!(joined("the peer passes", peer).await, round);
    }

    // Leaving continues after its future is dropped.
    for polls in 1..24 {
        let [a, b] = enter_all([&coordinator, &other]).await;
        if let Some(left) = poll_times(a.leave(), polls, poll_interval).await {
            panic!("left before its peers: {left:?}");
        }
        joined("all are out", spawn_leave(b)).await.expect("the peer has left");
    }
    fixture.wait_until_empty().await;
}

/// Enters and leaves, and returns the round's number. Tries again once after `PeerLost`, because a
/// dropped party breaks at most one round.
async fn pass_despite_one_lost_peer(barrier: DoubleBarrier) -> u64 {
    match pass(&barrier).await {
        Ok(round) => round,
        failed => {
            assert_fails_for(failed, ErrorKind::PeerLost, barrier.name());
            pass(&barrier).await.expect("no further party is lost")
        }
    }
}

/// Enters and leaves, and returns the round's number.
async fn pass(barrier: &DoubleBarrier) -> Result<u64, Error> {
    let inside = barrier.enter().await?;
    leave_round(inside).await
}

/// Leaves, and returns the round's number.
async fn leave_round(inside: DoubleBarrierGuard) -> Result<u64, Error> {
    let round = inside.round();
    inside.leave().await?;
    Ok(round)
}
