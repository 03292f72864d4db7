//! Cases for the occurrences of a name and their retention.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::{expect_completed, run};
use crate::fixture::{Fixture, soon};

pub(super) async fn occurrences_do_not_block_each_other(fixture: Fixture) {
    let (node, other) = (fixture.node().await, fixture.node().await);
    let job = node.once("billing");
    let (first, second) = (job.occurrence("1"), other.once("billing").occurrence("2"));
    let outer = run(&first, async {
        let inner = run(&second, async { "inner" });
        soon("another occurrence runs", inner).await.expect("done").result().clone()
    });
    let outer = soon("the outer occurrence runs", outer).await.expect("done");
    assert!(outer.ran_here());
    assert_eq!(outer.result(), "inner");
    assert_eq!(expect_completed(&job.occurrence("2")).await.result(), "inner");
}

pub(super) async fn occurrences_completed_together_are_all_recorded(fixture: Fixture) {
    let nodes = [fixture.node().await, fixture.direct_node().await];
    let names: Vec<_> = (0..12).map(|number| format!("occurrence/{number}")).collect();
    let barrier = tokio::sync::Barrier::new(names.len());
    let all = names.iter().zip(nodes.iter().cycle()).map(async |(name, node)| {
        let work = async {
            barrier.wait().await;
            name.clone()
        };
        assert!(run(&node.once("billing").occurrence(name), work).await.expect("done").ran_here());
    });
    soon("all are done", join_all(all)).await;
    for name in &names {
        assert_eq!(expect_completed(&nodes[0].once("billing").occurrence(name)).await.result(), name);
    }
}

pub(super) async fn old_occurrences_are_forgotten(fixture: Fixture) {
    const KEPT: usize = 10;
    let node = fixture.node().await;
    let job = node.once("billing");
    run(&job, async { "for ever" }).await.expect("done");
    let remembering = |keep: Duration| {
        let job = job.clone();
        move |number: usize| job.occurrence(format!("{number:03}")).retention(keep)
    };
    let (long, short) = (remembering(Duration::from_secs(3600)), remembering(Duration::ZERO));
    for number in 0..15 {
        assert!(run(&long(number), async { "" }).await.expect("done").ran_here());
        // Completion times are in milliseconds and must differ.
        sleep(Duration::from_millis(3)).await;
    }
    expect_completed(&long(0)).await;
    for number in 15..18 {
        assert!(run(&short(number), async { "" }).await.expect("done").ran_here());
        sleep(Duration::from_millis(3)).await;
    }
    // The last run kept its own occurrence and the `KEPT` newest earlier occurrences.
    for number in (17 - KEPT)..18 {
        expect_completed(&long(number)).await;
    }
    for number in 0..17 - KEPT {
        assert_eq!(long(number).completion().await.expect("read"), None, "{number} is forgotten");
    }
    assert!(run(&long(0), async { "" }).await.expect("done").ran_here(), "a forgotten occurrence runs again");
    assert_eq!(expect_completed(&job).await.result(), "for ever");
}
