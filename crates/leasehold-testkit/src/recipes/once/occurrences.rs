//! Cases for the occurrences of a name.

use futures::future::join_all;

use super::helpers::{expect_completed, run};
use crate::fixture::{Fixture, soon};

pub(super) async fn occurrences_do_not_block_each_other(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let job = node.once("billing");
    let first = job.occurrence("1");
    let second = other.once("billing").occurrence("2");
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
