//! The costs of groups, elections, partitions and registers.

use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use futures::{Stream, StreamExt};
use leasehold_core::Coordinator;
use leasehold_core::backend::KeyKind;
use leasehold_core::group::OwnedItem;
use tokio_util::task::AbortOnDropHandle;

use super::growth::{Growth, Participants, assert_growth, large_value};
use crate::fixture::{Fixture, assert_timed_out, spawn};

pub(super) type Task = AbortOnDropHandle<()>;

pub(super) fn in_background(work: impl Future<Output: Send> + Send + 'static) -> Task {
    AbortOnDropHandle::new(spawn(async {
        let _kept = work.await;
        pending().await
    }))
}

pub(super) fn spawn_watcher(stream: impl Stream<Item: Send> + Send + 'static) -> Task {
    in_background(stream.for_each(async |_| ()))
}

/// Watches a register, and waits at a latch and at a barrier.
fn watch_registers(coordinator: &Coordinator) -> [Task; 3] {
    let latch = coordinator.latch("a", u32::MAX);
    let barrier = coordinator.barrier("a");
    [
        spawn_watcher(coordinator.register("a").watch().expect("a valid name")),
        in_background(async move { latch.wait().await }),
        in_background(async move { barrier.wait().await }),
    ]
}

/// Changes the registers that `watch_registers` watches, without letting any waiter finish.
async fn change_registers(coordinator: &Coordinator, round: usize) {
    coordinator.register("a").write(large_value(round)).await.expect("written");
    coordinator.latch("a", u32::MAX).count_down().await.expect("counted");
    coordinator.barrier("a").set().await.expect("set");
}

async fn join_and_leave(coordinator: &Coordinator, round: usize) {
    let membership = coordinator.group("a").join(large_value(round)).await.expect("joined");
    membership.set_value(large_value(round + 1)).await.expect("changed");
    membership.release().await.expect("left");
}

pub(super) async fn group_join_traffic_is_at_most_linear_in_member_count(fixture: Fixture) {
    let prepare = async |participants: &Participants| {
        let join = |coordinator: Coordinator| async move {
            let group = coordinator.group("a");
            (
                group.join(large_value(0)).await.expect("joined"),
                spawn_watcher(group.watch().expect("a valid name")),
            )
        };
        (
            participants.unmetered().await,
            join_all(participants.coordinators().await.into_iter().map(join)).await,
        )
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(coordinator, _), round| {
        join_and_leave(coordinator, round).await
    })
    .await;
}

pub(super) async fn election_traffic_is_at_most_linear_in_observer_count(fixture: Fixture) {
    let prepare = async |participants: &Participants| {
        let election = participants.unmetered().await.election("a");
        let leader = election.campaign().await.expect("elected");
        let campaign = |coordinator: Coordinator| {
            let election = coordinator.election("a");
            let observer = spawn_watcher(election.watch().expect("a valid name"));
            [observer, in_background(async move { election.clone().value(large_value(0)).campaign().await })]
        };
        let candidates: Vec<_> = participants.coordinators().await.into_iter().map(campaign).collect();
        participants
            .fixture
            .observer()
            .await
            .wait_for_len_of(KeyKind::Election, "a", participants.size + 1)
            .await;
        (election, leader, candidates)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(election, leader, _), round| {
        leader.set_value(round.to_string()).await.expect("changed");
        assert_timed_out(election.try_campaign_for(super::growth::QUIET_TIME).await);
    })
    .await;
}

pub(super) async fn write_traffic_is_at_most_linear_in_watcher_count(fixture: Fixture) {
    let prepare = async |participants: &Participants| {
        let writer = participants.unmetered().await;
        change_registers(&writer, 0).await;
        (writer, participants.coordinators().await.iter().map(watch_registers).collect::<Vec<_>>())
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(writer, _), round| {
        change_registers(writer, round + 1).await;
    })
    .await;
}

/// The newcomer takes no items, because all members read each change of claims.
pub(super) async fn partition_join_traffic_is_at_most_linear_in_member_count(fixture: Fixture) {
    let prepare = async |participants: &Participants| {
        let run = |coordinator: Coordinator| {
            let items = (0..2 * participants.size).map(|item| item.to_string());
            let partition =
                coordinator.group("a").partition(items).expect("valid items").settling_time(Duration::ZERO);
            let work = async |item: OwnedItem| item.unless_stopped(pending()).await?;
            in_background(async move { partition.run(pending::<()>(), work).await })
        };
        let members: Vec<_> = participants.coordinators().await.into_iter().map(run).collect();
        participants.fixture.observer().await.wait_for_len_of(KeyKind::Group, "a", participants.size).await;
        (participants.unmetered().await, members)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(coordinator, _), round| {
        join_and_leave(coordinator, round).await
    })
    .await;
}

pub(super) async fn watch_traffic_is_independent_of_local_watcher_count(fixture: Fixture) {
    let prepare = async |participants: &Participants| {
        let writer = participants.unmetered().await;
        let coordinator = participants.coordinator().await;
        change_registers(&writer, 0).await;
        let leader = writer.election("a").campaign().await.expect("elected");
        let watch_all = |_| {
            let members = spawn_watcher(coordinator.group("a").watch().expect("a valid name"));
            (
                members,
                spawn_watcher(coordinator.election("a").watch().expect("a valid name")),
                watch_registers(&coordinator),
            )
        };
        (writer, leader, (0..participants.size).map(watch_all).collect::<Vec<_>>())
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |(writer, leader, _), round| {
        change_registers(writer, round + 1).await;
        join_and_leave(writer, round).await;
        leader.set_value(large_value(round)).await.expect("changed");
    })
    .await;
}

pub(super) async fn counter_traffic_is_at_most_linear_in_task_count(fixture: Fixture) {
    let prepare =
        async |participants: &Participants| (participants.coordinator().await, 3 * participants.size);
    assert_growth(&fixture, Growth::Linear, prepare, async |(coordinator, tasks), round| {
        let sums =
            join_all((0..*tasks).map(async |_| coordinator.counter("a").add(1).await.expect("added"))).await;
        assert_eq!(sums.into_iter().max(), Some((*tasks * (round + 1)) as i64));
    })
    .await;
}
