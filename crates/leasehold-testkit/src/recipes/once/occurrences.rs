//! Cases for the occurrences of a name.

use futures::future::join_all;

use super::helpers::{expect_completed, run};
use crate::fixture::{Fixture, soon};

pub(super) async fn occurrences_do_not_block_each_other(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let job = coordinator.once("billing");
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

pub(super) async fn concurrently_completed_occurrences_are_all_recorded(fixture: Fixture) {
    let coordinators = [fixture.coordinator().await, fixture.direct_coordinator().await];
    let names: Vec<_> = (0..12).map(|number| format!("occurrence/{number}")).collect();
    let barrier = tokio::sync::Barrier::new(names.len());
    let all = names.iter().zip(coordinators.iter().cycle()).map(async |(name, coordinator)| {
        let work = async {
            barrier.wait().await;
            name.clone()
        };
        assert!(run(&coordinator.once("billing").occurrence(name), work).await.expect("done").ran_here());
    });
    soon("all are done", join_all(all)).await;
    for name in &names {
        assert_eq!(expect_completed(&coordinators[0].once("billing").occurrence(name)).await.result(), name);
    }
}
