//! Cases with foreign data, mismatched party counts and cancellation.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Error, ErrorKind, Kind, RegisterWrite};
use tokio::time::{sleep, timeout};

use super::{
    KIND, abort_party, assert_peer_lost, enter_all, join_party, leave_all, spawn_enter, spawn_leave,
    wait_until_empty,
};
use crate::contract::TestService;
use crate::fixture::{Fixture, soon};
use crate::polls::{poll_counts, poll_times};

pub(super) async fn foreign_data_and_spurious_wake_ups_let_no_party_pass(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    service.insert_foreign_data(&fixture.path_of(KIND, "one")).await;
    let foreign = fixture.list_keys().await;
    let first = spawn_enter(&node, 2);
    observer.wait_for_len_of(KIND, "one", 1).await;
    // Parties with a different count are refused, but each wakes the waiting party.
    for _ in 0..5 {
        let error = other.double_barrier("one", 9).enter().await.expect_err("refused");
        assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
    }
    assert!(!first.is_finished(), "no second party has arrived");
    let second = spawn_enter(&other, 2);
    let [first, second] =
        [join_party("in", first).await, join_party("in", second).await].map(|party| party.expect("let in"));
    let out = spawn_leave(first);
    for _ in 0..5 {
        let error = other.double_barrier("one", 9).enter().await.expect_err("refused");
        assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
    }
    assert!(!out.is_finished() && second.is_held(), "a party is still inside");
    join_party("out", spawn_leave(second)).await.expect("left");
    join_party("out", out).await.expect("left");
    soon("foreign data is unchanged", async {
        while fixture.list_keys().await != foreign {
            sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

pub(super) async fn foreign_round_data_is_reported_as_corrupt(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, foreign_client) = (fixture.node().await, fixture.raw_session().await);
    let write = async |value: &'static str| {
        let write = RegisterWrite { value: value.into(), if_version: None, if_held: None };
        foreign_client
            .write(&fixture.path_of(Kind::DoubleBarrierRound, "one"), write)
            .await
            .expect("written");
    };
    let refused = |error: Error| {
        assert_eq!((error.kind(), error.name()), (ErrorKind::Corrupt, Some("one")), "{error}");
    };
    // The second value has a round number that cannot be incremented.
    for foreign in ["x", "round=18446744073709551615&phase=done&parties=", "round=1&phase=open&parties=me"] {
        write(foreign).await;
        refused(join_party("entering fails", spawn_enter(&node, 1)).await.expect_err("not a round"));
        wait_until_empty(&fixture).await;
    }
    write("round=7&phase=done&parties=").await;
    let [inside] = enter_all([&node]).await;
    assert_eq!(inside.round(), 8);
    write("x").await;
    refused(join_party("leaving fails", spawn_leave(inside)).await.expect_err("not a round"));
    wait_until_empty(&fixture).await;
}

pub(super) async fn invalid_or_differing_party_counts_are_refused(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    let error = node.double_barrier("one", 0).enter().await.expect_err("no parties");
    assert_eq!((error.kind(), error.name()), (ErrorKind::InvalidArgument, Some("one")), "{error}");
    let error = node.double_barrier("", 1).enter().await.expect_err("a bad name");
    assert_eq!(error.kind(), ErrorKind::InvalidName);
    wait_until_empty(&fixture).await;
    let first = spawn_enter(&node, 3);
    observer.wait_for_len_of(KIND, "one", 1).await;
    let error = join_party("refused", spawn_enter(&other, 2)).await.expect_err("another number");
    assert_eq!(error.kind(), ErrorKind::Mismatch, "{error}");
    assert!(error.to_string().contains('3') && error.to_string().contains('2'), "{error}");
    observer.wait_for_len_of(KIND, "one", 1).await;
    assert!(!first.is_finished(), "the first party is not affected");
    abort_party(first);
    observer.wait_for_len_of(KIND, "one", 0).await;
    // A barrier for a single party works.
    let [alone] = enter_all([&node]).await;
    leave_all([alone]).await;
    wait_until_empty(&fixture).await;
}

pub(super) async fn dropped_at_every_poll(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.node().await);
    let pace = Duration::from_micros(150);
    // Enter as the only party: raise the count until the future completes.
    for polls in poll_counts() {
        if let Some(inside) = poll_times(node.double_barrier("one", 1).enter(), polls, pace).await {
            inside.expect("let in").leave().await.expect("left");
            break;
        }
        if polls % 16 == 1 {
            wait_until_empty(&fixture).await;
        }
    }
    wait_until_empty(&fixture).await;
    // Enter with a second party. Either both pass, or the second party keeps waiting or gets
    // `PeerLost`. If it keeps waiting, it passes with a new partner.
    for polls in (1..40).chain([80, 160, 320]) {
        let waits = spawn_enter(&other, 2);
        match poll_times(node.double_barrier("one", 2).enter(), polls, pace).await {
            Some(inside) => {
                let pair = [inside.expect("let in"), join_party("in", waits).await.expect("let in")];
                leave_all(pair).await;
            }
            None => {
                let mut waits = waits;
                let partner = soon("the party fails or passes with a new partner", async {
                    tokio::select! {
                        outcome = &mut waits => outcome.expect("no panic"),
                        () = sleep(service.ttl() / 16) => {
                            let mut partner = spawn_enter(&node, 2);
                            match waits.await.expect("no panic") {
                                // The waiting party passed, normally with the new partner.
                                Ok(inside) => {
                                    match timeout(service.ttl(), &mut partner).await {
                                        Ok(partner) => {
                                            let partner = partner.expect("no panic").expect("let in");
                                            leave_all([inside, partner]).await;
                                        }
                                        // The party passed with the dropped party, but noticed
                                        // late. Leaving reports the lost peer, while the new
                                        // partner keeps waiting.
                                        Err(_) => {
                                            assert_peer_lost(join_party("an answer", spawn_leave(inside)).await);
                                            abort_party(partner);
                                            wait_until_empty(&fixture).await;
                                        }
                                    }
                                    return None;
                                }
                                Err(error) => {
                                    abort_party(partner);
                                    Err(error)
                                }
                            }
                        }
                    }
                    .into()
                })
                .await;
                match partner {
                    None => {}
                    // The party passed just as its peer was dropped.
                    Some(Ok(inside)) => assert_peer_lost(join_party("an answer", spawn_leave(inside)).await),
                    Some(Err(error)) => assert_eq!(error.kind(), ErrorKind::PeerLost, "{error}"),
                }
            }
        }
    }
    // Leaving continues after its future is dropped.
    for polls in 1..24 {
        let [a, b] = enter_all([&node, &other]).await;
        if let Some(left) = poll_times(a.leave(), polls, pace).await {
            panic!("out before all leave: {left:?}");
        }
        join_party("all are out", spawn_leave(b)).await.expect("the peer has left");
    }
    wait_until_empty(&fixture).await;
}
