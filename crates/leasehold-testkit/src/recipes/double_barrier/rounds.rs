//! Cases for entering and leaving over several rounds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::{Error, ErrorKind};
use tokio::time::sleep;

use super::{KIND, abort_party, join_party, leave_all, spawn_enter, spawn_leave, wait_until_empty};
use crate::contract::TestService;
use crate::fixture::{Fixture, soon, spawn};

pub(super) async fn parties_enter_and_leave_together_in_every_round(service: Arc<dyn TestService>) {
    const PARTIES: usize = 3;
    const ROUNDS: usize = 12;
    let fixture = Fixture::new(&service);
    let nodes = [fixture.node().await, fixture.node().await];
    let (come, out) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let parties: Vec<_> = (0..PARTIES)
        .map(|party| {
            // Two of the parties share a session.
            let barrier = nodes[party % 2].double_barrier("one", PARTIES as u32);
            let (come, out) = (come.clone(), out.clone());
            spawn(async move {
                let mut last = 0;
                for round in 1..=ROUNDS {
                    come.fetch_add(1, Ordering::SeqCst);
                    let inside = barrier.enter().await.expect("let in");
                    assert!(come.load(Ordering::SeqCst) >= round * PARTIES, "let in before all have come");
                    assert!(inside.round() > last && inside.is_held());
                    last = inside.round();
                    if party == 0 {
                        sleep(Duration::from_millis(3)).await;
                    }
                    out.fetch_add(1, Ordering::SeqCst);
                    inside.leave().await.expect("left");
                    assert!(out.load(Ordering::SeqCst) >= round * PARTIES, "out before all leave");
                }
                last
            })
        })
        .collect();
    for party in parties {
        assert_eq!(soon("all rounds", party).await.expect("no panic"), ROUNDS as u64);
    }
    wait_until_empty(&fixture).await;
}

pub(super) async fn a_restart_while_waiting(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_cuts();
    let (node, other) = (fixture.node().await, fixture.node().await);
    let mut passed = 0;
    for round in 0..2 {
        // Use a new observer, because the restart may also end its session.
        let observer = fixture.observer().await;
        let first = spawn_enter(&node, 2);
        observer.wait_for_len_of(KIND, "one", 1).await;
        if round == 0 {
            service.restart().await;
        }
        let mut second = spawn_enter(&other, 2);
        // The restart may end the sessions. The round then fails, but no party may hang.
        let told_of_loss = |error: Error| {
            let lost = [ErrorKind::Lost, ErrorKind::PeerLost].contains(&error.kind());
            assert!(round == 0 && lost, "{error}");
        };
        match join_party("an answer", first).await {
            Ok(first) => {
                let mut leaving_first = spawn_leave(first);
                if round == 0 {
                    service.restart().await;
                }
                // The second party may lose its session at two points:
                // 1. Before its enqueue returns. The first party passes with the orphaned entry and
                //    is notified of its loss. The second party enqueues for the next round.
                // 2. Before learning that it has passed. Both parties are notified.
                let second_in = async {
                    let assert_left_alone = |left: Result<Result<(), Error>, _>| {
                        told_of_loss(left.expect("no panic").expect_err("the peer is lost"));
                    };
                    tokio::select! {
                        second = &mut second => match second.expect("no panic") {
                            Ok(second) => return Some(second),
                            Err(error) => {
                                told_of_loss(error);
                                assert_left_alone((&mut leaving_first).await);
                            }
                        },
                        left = &mut leaving_first => assert_left_alone(left),
                    }
                    None
                };
                match soon("the second party passes or is lost", second_in).await {
                    Some(second) => {
                        let outcomes = [
                            join_party("out", spawn_leave(second)).await,
                            join_party("out", leaving_first).await,
                        ];
                        outcomes.into_iter().filter_map(Result::err).for_each(told_of_loss);
                        passed += 1;
                    }
                    None => abort_party(second),
                }
            }
            Err(error) => {
                told_of_loss(error);
                // The second party now waits alone, or has failed too.
                abort_party(second);
            }
        }
        wait_until_empty(&fixture).await;
    }
    assert!(passed >= 1);
}

pub(super) async fn extra_parties_wait_for_the_next_round(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    let first = spawn_enter(&node, 2);
    observer.wait_for_len_of(KIND, "one", 1).await;
    let second = spawn_enter(&other, 2);
    let [first, second] =
        [join_party("in", first).await, join_party("in", second).await].map(|party| party.expect("let in"));
    // Three more parties arrive while the first two are inside.
    let third = spawn_enter(&node, 2);
    observer.wait_for_len_of(KIND, "one", 3).await;
    let fourth = spawn_enter(&other, 2);
    observer.wait_for_len_of(KIND, "one", 4).await;
    let fifth = spawn_enter(&node, 2);
    observer.wait_for_len_of(KIND, "one", 5).await;
    sleep(service.ttl() / 4).await;
    assert!(!third.is_finished() && !fourth.is_finished() && !fifth.is_finished(), "the round is not over");
    let round = first.round();
    let out = spawn_leave(first);
    sleep(service.ttl() / 8).await;
    assert!(!out.is_finished() && !third.is_finished(), "a party is still inside");
    join_party("out", spawn_leave(second)).await.expect("left");
    join_party("out", out).await.expect("left");
    let [third, fourth] =
        [join_party("in", third).await, join_party("in", fourth).await].map(|party| party.expect("let in"));
    assert!(third.round() == fourth.round() && third.round() > round);
    assert!(!fifth.is_finished(), "the fifth party waits for the next round");
    leave_all([third, fourth]).await;
    observer.wait_for_len_of(KIND, "one", 1).await;
    let sixth = spawn_enter(&other, 2);
    let [fifth, sixth] =
        [join_party("in", fifth).await, join_party("in", sixth).await].map(|party| party.expect("let in"));
    leave_all([fifth, sixth]).await;
    // Eight at once: four rounds of two.
    let crowd: Vec<_> = (0..8).map(|number| spawn_enter([&node, &other][number % 2], 2)).collect();
    let mut rounds = Vec::new();
    let crowd: Vec<_> = crowd
        .into_iter()
        .map(|task| {
            spawn(async move {
                let inside = task.await.expect("no panic")?;
                let round = inside.round();
                inside.leave().await?;
                Ok(round)
            })
        })
        .collect();
    for party in crowd {
        rounds.push(join_party("in and out", party).await.expect("passed"));
    }
    rounds.sort_unstable();
    assert!(rounds.chunks(2).all(|pair| pair[0] == pair[1]), "{rounds:?}");
    rounds.dedup();
    assert_eq!(rounds.len(), 4, "exactly two parties per round");
    wait_until_empty(&fixture).await;
}
