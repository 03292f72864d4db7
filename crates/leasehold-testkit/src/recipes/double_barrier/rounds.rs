//! Parties that come and leave, round after round.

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
            // Two of them share a session.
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
        // The session of an observer may be lost to a restart as well.
        let observer = fixture.observer().await;
        let first = spawn_enter(&node, 2);
        observer.wait_for_len_of(KIND, "one", 1).await;
        if round == 0 {
            service.restart().await;
        }
        let mut second = spawn_enter(&other, 2);
        // The sessions may be lost to the restart: then the round is broken, and nobody hangs.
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
                // If the second one's session was lost with an entry that it knew nothing of, the first one is inside with that, and
                // hears of its end; the second one came again, for the next round. If it was lost before the second one heard that it
                // was let in, both hear of that.
                let second_in = async {
                    let nobody_else = |left: Result<Result<(), Error>, _>| {
                        told_of_loss(left.expect("no panic").expect_err("nobody else was inside"));
                    };
                    tokio::select! {
                        second = &mut second => match second.expect("no panic") {
                            Ok(second) => return Some(second),
                            Err(error) => {
                                told_of_loss(error);
                                nobody_else((&mut leaving_first).await);
                            }
                        },
                        left = &mut leaving_first => nobody_else(left),
                    }
                    None
                };
                match soon("the other is in, or gone", second_in).await {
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
                // The other one waits alone now, or was told.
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
    // Three more, while the first two are inside.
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
    assert!(!out.is_finished() && !third.is_finished(), "one is still inside");
    join_party("out", spawn_leave(second)).await.expect("left");
    join_party("out", out).await.expect("left");
    let [third, fourth] =
        [join_party("in", third).await, join_party("in", fourth).await].map(|party| party.expect("let in"));
    assert!(third.round() == fourth.round() && third.round() > round);
    assert!(!fifth.is_finished(), "the last one is a round's first");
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
    assert_eq!(rounds.len(), 4, "exactly two a round");
    wait_until_empty(&fixture).await;
}
