//! Cases for entering and leaving over several rounds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::{Error, ErrorKind};
use tokio::time::sleep;

use super::{KIND, abort_party, expect_entered, leave_all, spawn_enter, spawn_leave};
use crate::fixture::{Fixture, joined, soon, spawn};

pub(super) async fn parties_enter_and_leave_together_in_every_round(fixture: Fixture) {
    const PARTIES: usize = 3;
    const ROUNDS: usize = 12;
    let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
    let arrived = Arc::new(AtomicUsize::new(0));
    let out = Arc::new(AtomicUsize::new(0));

    let parties: Vec<_> = (0..PARTIES)
        .map(|party| {
            // Two of the parties share a session.
            let barrier = coordinators[party % 2].double_barrier("one", PARTIES as u32);
            let arrived = arrived.clone();
            let out = out.clone();

            spawn(async move {
                let mut last = 0;
                for round in 1..=ROUNDS {
                    arrived.fetch_add(1, Ordering::SeqCst);
                    let inside = barrier.enter().await.expect("let in");
                    assert!(
                        arrived.load(Ordering::SeqCst) >= round * PARTIES,
                        "entered before all parties arrived"
                    );
                    assert!(inside.round() > last && inside.is_held());
                    last = inside.round();

                    if party == 0 {
                        sleep(Duration::from_millis(3)).await;
                    }
                    out.fetch_add(1, Ordering::SeqCst);
                    inside.leave().await.expect("left");
                    assert!(out.load(Ordering::SeqCst) >= round * PARTIES, "left before its peers");
                }
                last
            })
        })
        .collect();

    for party in parties {
        assert_eq!(joined("all rounds", party).await, ROUNDS as u64);
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn parties_do_not_hang_after_a_server_restart(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;

    let mut passed = 0;
    for round in 0..2 {
        // Use a new observer, because the restart may also end its session.
        let observer = fixture.observer().await;
        let first = spawn_enter(&coordinator, 2);
        observer.wait_for_len_of(KIND, "one", 1).await;

        if round == 0 {
            fixture.service.restart().await;
        }
        let mut second = spawn_enter(&other, 2);

        // The restart may end the sessions. The round then fails, but no party may hang.
        let assert_peer_lost = |error: Error| {
            let lost = [ErrorKind::Lost, ErrorKind::PeerLost].contains(&error.kind());
            assert!(round == 0 && lost, "{error}");
        };

        match joined("an answer", first).await {
            Ok(first) => {
                let mut leaving_first = spawn_leave(first);
                if round == 0 {
                    fixture.service.restart().await;
                }

                // The second party may lose its session at two points:
                // 1. Before its enqueue returns. The first party passes with the orphaned entry and
                //    is notified of its loss. The second party enqueues for the next round.
                // 2. Before learning that it has passed. Both parties are notified.
                let second_in = async {
                    let assert_left_alone = |left: Result<Result<(), Error>, _>| {
                        assert_peer_lost(left.expect("no panic").expect_err("the peer is lost"));
                    };
                    tokio::select! {
                        second = &mut second => match second.expect("no panic") {
                            Ok(second) => return Some(second),
                            Err(error) => {
                                assert_peer_lost(error);
                                assert_left_alone((&mut leaving_first).await);
                            }
                        },
                        left = &mut leaving_first => assert_left_alone(left),
                    }
                    None
                };

                match soon("the second party passes or is lost", second_in).await {
                    Some(second) => {
                        let outcomes =
                            [joined("out", spawn_leave(second)).await, joined("out", leaving_first).await];
                        outcomes.into_iter().filter_map(Result::err).for_each(assert_peer_lost);
                        passed += 1;
                    }
                    None => abort_party(second),
                }
            }
            Err(error) => {
                assert_peer_lost(error);
                // The second party now waits alone, or has failed too.
                abort_party(second);
            }
        }

        fixture.wait_until_empty().await;
    }

    assert!(passed >= 1);
}

pub(super) async fn extra_parties_wait_for_the_next_round(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let first = spawn_enter(&coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 1).await;
    let [first, second] = expect_entered([first, spawn_enter(&other, 2)]).await;

    // Three more parties arrive while the first two are inside.
    let third = spawn_enter(&coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 3).await;
    let fourth = spawn_enter(&other, 2);
    observer.wait_for_len_of(KIND, "one", 4).await;
    let fifth = spawn_enter(&coordinator, 2);
    observer.wait_for_len_of(KIND, "one", 5).await;
    sleep(fixture.service.ttl() / 4).await;
    assert!(!third.is_finished() && !fourth.is_finished() && !fifth.is_finished(), "the round is not over");

    let round = first.round();
    let out = spawn_leave(first);
    sleep(fixture.service.ttl() / 8).await;
    assert!(!out.is_finished() && !third.is_finished(), "a party is still inside");

    joined("out", spawn_leave(second)).await.expect("left");
    joined("out", out).await.expect("left");
    let [third, fourth] = expect_entered([third, fourth]).await;
    assert!(third.round() == fourth.round() && third.round() > round);
    assert!(!fifth.is_finished(), "the fifth party waits for the next round");

    leave_all([third, fourth]).await;
    observer.wait_for_len_of(KIND, "one", 1).await;
    leave_all(expect_entered([fifth, spawn_enter(&other, 2)]).await).await;

    // Eight at once: four rounds of two.
    let crowd = [[&coordinator, &other]; 4].concat().into_iter().map(|coordinator| {
        let barrier = coordinator.double_barrier("one", 2);
        spawn(async move {
            let inside = barrier.enter().await?;
            let round = inside.round();
            inside.leave().await.map(|()| round)
        })
    });
    let mut rounds = Vec::new();
    for party in crowd.collect::<Vec<_>>() {
        rounds.push(joined("in and out", party).await.expect("passed"));
    }

    rounds.sort_unstable();
    assert!(rounds.chunks(2).all(|pair| pair[0] == pair[1]), "{rounds:?}");
    rounds.dedup();
    assert_eq!(rounds.len(), 4, "exactly two parties per round");
    fixture.wait_until_empty().await;
}
