//! Cases with foreign data, mismatched party counts and cancellation.

use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_core::backend::KeyKind;
use tokio::time::timeout;

use super::{
    KIND, abort_party, assert_peer_lost, enter_all, expect_let_in, leave_all, spawn_enter, spawn_leave,
};
use crate::fixture::{Fixture, assert_fails, assert_fails_for, granted, joined, wait_until, write_raw};
use crate::polls::{poll_counts, poll_times};

pub(super) async fn foreign_data_and_spurious_wake_ups_let_no_party_pass(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;

    fixture.service.insert_foreign_data(&fixture.path_of(KIND, "one")).await;
    let foreign = fixture.list_keys().await;
    let first = spawn_enter(&node, 2);
    observer.wait_for_len_of(KIND, "one", 1).await;

    // Parties with a different count are refused, but each wakes the waiting party.
    for _ in 0..5 {
        assert_fails(other.double_barrier("one", 9).enter().await, ErrorKind::Mismatch);
    }
    assert!(!first.is_finished(), "no second party has arrived");

    let [first, second] = expect_let_in([first, spawn_enter(&other, 2)]).await;
    let out = spawn_leave(first);
    for _ in 0..5 {
        assert_fails(other.double_barrier("one", 9).enter().await, ErrorKind::Mismatch);
    }
    assert!(!out.is_finished() && second.is_held(), "a party is still inside");

    joined("out", spawn_leave(second)).await.expect("left");
    joined("out", out).await.expect("left");
    wait_until("foreign data is unchanged", async || fixture.list_keys().await == foreign).await;
}

pub(super) async fn foreign_round_data_is_reported_as_corrupt(fixture: Fixture) {
    let node = fixture.node().await;
    let foreign_client = fixture.direct_session().await;
    let path = fixture.path_of(KeyKind::DoubleBarrierRound, "one");
    let write = |value: &'static str| write_raw(&foreign_client, &path, value.as_bytes());
    // The second value has a round number that cannot be incremented.
    for foreign in ["x", "round=18446744073709551615&phase=done&parties=", "round=1&phase=open&parties=me"] {
        write(foreign).await;
        assert_fails_for(joined("entering fails", spawn_enter(&node, 1)).await, ErrorKind::Corrupt, "one");
        fixture.wait_until_empty().await;
    }
    write("round=7&phase=done&parties=").await;
    let [inside] = enter_all([&node]).await;
    assert_eq!(inside.round(), 8);
    write("x").await;
    assert_fails_for(joined("leaving fails", spawn_leave(inside)).await, ErrorKind::Corrupt, "one");
    fixture.wait_until_empty().await;
}

pub(super) async fn invalid_or_differing_party_counts_are_refused(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;

    assert_fails_for(node.double_barrier("one", 0).enter().await, ErrorKind::InvalidArgument, "one");
    assert_fails(node.double_barrier("", 1).enter().await, ErrorKind::InvalidName);
    fixture.wait_until_empty().await;

    let first = spawn_enter(&node, 3);
    observer.wait_for_len_of(KIND, "one", 1).await;
    let error = joined("refused", spawn_enter(&other, 2)).await.expect_err("another number");
    assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
    assert!(error.to_string().contains('3') && error.to_string().contains('2'), "{error}");
    observer.wait_for_len_of(KIND, "one", 1).await;
    assert!(!first.is_finished(), "the first party is not affected");

    abort_party(first);
    observer.wait_for_len_of(KIND, "one", 0).await;

    // A barrier for a single party works.
    let [alone] = enter_all([&node]).await;
    leave_all([alone]).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn dropped_at_every_poll(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let pace = Duration::from_micros(150);

    // Enter as the only party: raise the count until the future completes.
    for polls in poll_counts() {
        if let Some(inside) = poll_times(node.double_barrier("one", 1).enter(), polls, pace).await {
            inside.expect("let in").leave().await.expect("left");
            break;
        }
        if polls % 16 == 1 {
            fixture.wait_until_empty().await;
        }
    }
    fixture.wait_until_empty().await;

    // Enter with a second party. Either both pass, or the second party keeps waiting or gets
    // `PeerLost`. If it keeps waiting, it passes with a new partner.
    for polls in (1..40).chain([80, 160, 320]) {
        let mut waits = spawn_enter(&other, 2);
        if let Some(inside) = poll_times(node.double_barrier("one", 2).enter(), polls, pace).await {
            leave_all([inside.expect("let in"), granted("in", waits).await]).await;
            continue;
        }

        if let Ok(outcome) = timeout(fixture.service.ttl() / 16, &mut waits).await {
            match outcome.expect("no panic") {
                // The party passed just as its peer was dropped.
                Ok(inside) => assert_peer_lost(joined("an answer", spawn_leave(inside)).await),
                failed => assert_fails(failed, ErrorKind::PeerLost),
            }
            continue;
        }

        let mut partner = spawn_enter(&node, 2);
        match joined("the party fails or passes with a new partner", waits).await {
            // The waiting party passed, normally with the new partner.
            Ok(inside) => match timeout(fixture.service.ttl(), &mut partner).await {
                Ok(partner) => leave_all([inside, partner.expect("no panic").expect("let in")]).await,
                // The party passed with the dropped party, but noticed late. Leaving reports the
                // lost peer, while the new partner keeps waiting.
                Err(_) => {
                    assert_peer_lost(joined("an answer", spawn_leave(inside)).await);
                    abort_party(partner);
                    fixture.wait_until_empty().await;
                }
            },
            failed => {
                abort_party(partner);
                assert_fails(failed, ErrorKind::PeerLost);
            }
        }
    }

    // Leaving continues after its future is dropped.
    for polls in 1..24 {
        let [a, b] = enter_all([&node, &other]).await;
        if let Some(left) = poll_times(a.leave(), polls, pace).await {
            panic!("out before all leave: {left:?}");
        }
        joined("all are out", spawn_leave(b)).await.expect("the peer has left");
    }
    fixture.wait_until_empty().await;
}
