//! The costs of groups, elections, partitions and registers.

use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use futures::{Stream, StreamExt};
use leasehold_core::Coordinator;
use leasehold_core::backend::KeyKind;
use leasehold_core::group::OwnedItem;
use tokio_util::task::AbortOnDropHandle;

use super::{Crowd, Growth, assert_growth, large_value};
use crate::fixture::{Fixture, assert_timed_out, spawn};

type Task = AbortOnDropHandle<()>;

fn in_background(work: impl Future<Output: Send> + Send + 'static) -> Task {
    AbortOnDropHandle::new(spawn(async {
        let _kept = work.await;
        pending().await
    }))
}

fn follow(stream: impl Stream<Item: Send> + Send + 'static) -> Task {
    in_background(stream.for_each(async |_| ()))
}

/// Watches a register, and waits at a latch and at a barrier.
fn follow_registers(node: &Coordinator) -> [Task; 3] {
    let latch = node.latch("a", u32::MAX);
    let barrier = node.barrier("a");
    [
        follow(node.register("a").watch().expect("a valid name")),
        in_background(async move { latch.wait().await }),
        in_background(async move { barrier.wait().await }),
    ]
}

/// Changes the registers that `follow_registers` watches, without letting any waiter finish.
async fn change_registers(node: &Coordinator, round: usize) {
    node.register("a").write(large_value(round)).await.expect("written");
    node.latch("a", u32::MAX).count_down().await.expect("counted");
    node.barrier("a").set().await.expect("set");
}

async fn visit_group(node: &Coordinator, round: usize) {
    let membership = node.group("a").join(large_value(round)).await.expect("joined");
    membership.set_value(large_value(round + 1)).await.expect("changed");
    membership.release().await.expect("left");
}

pub(super) async fn a_join_costs_each_member_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let join = |node: Coordinator| async move {
            let group = node.group("a");
            (group.join(large_value(0)).await.expect("joined"), follow(group.watch().expect("a valid name")))
        };
        (crowd.outsider().await, join_all(crowd.nodes().await.into_iter().map(join)).await)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(node, _), round| visit_group(node, round).await)
        .await;
}

pub(super) async fn a_candidate_costs_each_observer_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let election = crowd.outsider().await.election("a");
        let leader = election.campaign().await.expect("elected");
        let stand = |node: Coordinator| {
            let election = node.election("a");
            let observer = follow(election.watch().expect("a valid name"));
            [observer, in_background(async move { election.clone().value(large_value(0)).campaign().await })]
        };
        let candidates: Vec<_> = crowd.nodes().await.into_iter().map(stand).collect();
        crowd.fixture.observer().await.wait_for_len_of(KeyKind::Election, "a", crowd.size + 1).await;
        (election, leader, candidates)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(election, leader, _), round| {
        leader.set_value(round.to_string()).await.expect("changed");
        assert_timed_out(election.try_campaign_for(super::QUIET_TIME).await);
    })
    .await;
}

pub(super) async fn a_write_costs_each_watcher_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let writer = crowd.outsider().await;
        change_registers(&writer, 0).await;
        (writer, crowd.nodes().await.iter().map(follow_registers).collect::<Vec<_>>())
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(writer, _), round| {
        change_registers(writer, round + 1).await;
    })
    .await;
}

/// The newcomer takes no items, because all members read each change of claims.
pub(super) async fn a_newcomer_costs_each_member_of_a_partition_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let run = |node: Coordinator| {
            let items = (0..2 * crowd.size).map(|item| item.to_string());
            let partition =
                node.group("a").partition(items).expect("valid items").settling_time(Duration::ZERO);
            let work = async |item: OwnedItem| item.unless_stopped(pending()).await?;
            in_background(async move { partition.run(pending::<()>(), work).await })
        };
        let members: Vec<_> = crowd.nodes().await.into_iter().map(run).collect();
        crowd.fixture.observer().await.wait_for_len_of(KeyKind::Group, "a", crowd.size).await;
        (crowd.outsider().await, members)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(node, _), round| visit_group(node, round).await)
        .await;
}

pub(super) async fn tasks_share_the_views_of_their_coordinator(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let writer = crowd.outsider().await;
        let node = crowd.node().await;
        change_registers(&writer, 0).await;
        let leader = writer.election("a").campaign().await.expect("elected");
        let follow_all = |_| {
            let members = follow(node.group("a").watch().expect("a valid name"));
            (members, follow(node.election("a").watch().expect("a valid name")), follow_registers(&node))
        };
        (writer, leader, (0..crowd.size).map(follow_all).collect::<Vec<_>>())
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |(writer, leader, _), round| {
        change_registers(writer, round + 1).await;
        visit_group(writer, round).await;
        leader.set_value(large_value(round)).await.expect("changed");
    })
    .await;
}

pub(super) async fn an_addition_costs_each_task_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| (crowd.node().await, 3 * crowd.size);
    assert_growth(&fixture, Growth::Linear, prepare, async |(node, tasks), round| {
        let sums = join_all((0..*tasks).map(async |_| node.counter("a").add(1).await.expect("added"))).await;
        assert_eq!(sums.into_iter().max(), Some((*tasks * (round + 1)) as i64));
    })
    .await;
}
