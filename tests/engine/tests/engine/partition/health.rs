//! Work that fails on some members, or on all.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use leasehold::group::OwnedItem;
use leasehold_fixtures::fleet::{Replica, Work};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::fixture::{few_or_all, millis, secs, setup};

const FAILS: Work = Work::FailsAfter(0);

#[tokio::test(start_paused = true)]
async fn unhealthy_member_causes_only_seconds_of_downtime_per_hour() {
    let fleet = Fleet::settled(&[100; 5]).await;
    fleet.replica(1).set_work(FAILS);

    let figures = fleet.run_for(3_600).await;
    println!("{figures:?}");
    assert!(figures.worst_idle < secs(10), "{figures:?}");
    assert_eq!(fleet.shares(), [25, 0, 25, 25, 25]);

    // Each of five probes moves an item there and back.
    assert_eq!(figures.moves, 20 + 2 * 5);
}

#[tokio::test(start_paused = true)]
async fn member_sheds_items_after_three_failures_then_probes_with_one() {
    for (work, run_time) in [(FAILS, 0), (Work::Panics, 0), (Work::FailsAfter(30), 30)] {
        let fleet = Fleet::settled(&[10; 2]).await;
        let unhealthy = fleet.replica(0);
        unhealthy.set_work(work);
        assert_eq!(fleet.run_for(3 * run_time).await.moves, 0, "{work:?}");

        fleet.run_for(3).await;
        assert_eq!(fleet.shares(), [0, 10], "{work:?}");
        assert!(unhealthy.status().offering_members == 1 && unhealthy.status().is_healthy());

        unhealthy.set_work(Work::Healthy);
        fleet.run_for(60).await;
        assert_eq!(fleet.shares(), [1, 9], "{work:?}");
        assert_eq!(members_in(&fleet, MemberState::Probing).await, 1);

        fleet.run_for(2 * run_time + 7).await;
        assert_eq!(fleet.shares(), [5, 5], "{work:?}");
        assert_eq!(unhealthy.status().offering_members, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn standby_takes_over_the_only_item_from_a_failing_member() {
    let fleet = Fleet::settled(&[1; 3]).await;
    for _ in 0..2 {
        let owner = fleet.shares().iter().position(|share| *share == 1).unwrap();
        fleet.replica(owner).set_work(FAILS);

        assert_eq!(fleet.run_for(3).await.moves, 1);
        assert_eq!(progressing(&fleet), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn one_failure_per_item_does_not_stop_members_from_taking_over() {
    let fleet = Fleet::settled(&[30; 3]).await;
    fleet.set_work(Work::ResetAt(Instant::now()));
    fleet.run_for(5).await;

    fleet.replica(0).set_work(FAILS);
    fleet.run_for(10).await;

    assert_eq!(fleet.shares(), [0, 15, 15]);
}

#[tokio::test(start_paused = true)]
async fn unhealthy_member_keeps_retrying_items_no_one_else_lists() {
    let fleet = Fleet::settled(&[30, 20, 1, 1]).await;
    fleet.replica(0).set_work(FAILS);
    fleet.run_for(10).await;
    assert_eq!(progressing(&fleet), 20);

    let figures = fleet.run_for(120).await;
    assert!(figures.starts >= 40 && figures.claim_writes == 0, "{figures:?}");
    assert_eq!(claim_counts(&fleet).await.iter().sum::<usize>(), 30);
}

#[tokio::test(start_paused = true)]
async fn a_healthy_minority_takes_all_items_after_a_minute() {
    let fleet = Fleet::settled(&[20; 5]).await;
    for replica in 0..3 {
        fleet.replica(replica).set_work(FAILS);
    }

    fleet.run_for(80).await;
    assert_eq!(fleet.shares(), [0, 0, 0, 10, 10]);
}

#[tokio::test(start_paused = true)]
async fn assignment_stays_even_and_stable_if_work_fails_everywhere() {
    let sizes = few_or_all(vec![(6, 2), (3, 2)], vec![(6, 1), (6, 2), (12, 5), (3, 2), (5, 4)]);
    for work in [FAILS, Work::FailsAfter(31)] {
        for &(items, members) in &sizes {
            let mut fleet = Fleet::settled(&vec![items; members]).await;
            for _ in 0..2 {
                fleet.set_work(work);
                fleet.run_for(400).await;

                let figures = fleet.run_for(400).await;
                assert!(figures.starts >= 10 * items && figures.claim_writes == 0, "{work:?}: {figures:?}");
                assert_even(&claim_counts(&fleet).await, items);
                fleet.start(items);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_members_back_off_if_the_work_fails_everywhere() {
    for (items, members) in few_or_all(vec![(1, 3)], vec![(1, 2), (1, 3), (2, 4)]) {
        let fleet = Fleet::settled(&vec![items; members]).await;
        fleet.set_work(FAILS);
        fleet.run_for(3_600).await;

        // Each member probes at most once in 32 minutes, which moves an item there and back.
        let figures = fleet.run_for(32 * 60).await;
        assert!((1..=2 * members).contains(&figures.moves), "{items} items on {members}: {figures:?}");
        assert_even(&claim_counts(&fleet).await, items);
    }
}

#[tokio::test(start_paused = true)]
async fn item_moves_off_the_only_member_that_is_still_failing() {
    let fleet = Fleet::settled(&[1; 3]).await;
    fleet.set_work(FAILS);
    fleet.run_for(20).await;
    assert_eq!(members_in(&fleet, MemberState::Offering).await, 3);

    let last_failure = |replica: &&Replica| replica.status().last_failure.as_ref().unwrap().time;
    let owner = fleet.replicas.values().max_by_key(last_failure).unwrap();
    fleet.set_work(Work::Healthy);
    owner.set_work(FAILS);
    fleet.run_for(30).await;
    assert_eq!(progressing(&fleet), 0);

    fleet.run_for(30).await;
    assert_eq!(progressing(&fleet), 1);
}

#[tokio::test(start_paused = true)]
async fn past_outages_do_not_delay_failover() {
    for outages in [&[1_000][..], &[20; 4]] {
        let fleet = Fleet::settled(&[1; 3]).await;
        for &seconds in outages {
            fleet.run_for(200).await;
            fleet.set_work(FAILS);
            fleet.run_for(seconds).await;
            fleet.set_work(Work::Healthy);
            fleet.run_for(100).await;
        }

        let owner = fleet.shares().iter().position(|share| *share == 1).unwrap();
        fleet.replica(owner).set_work(FAILS);
        fleet.run_for(5).await;
        assert_eq!(progressing(&fleet), 1, "after outages of {outages:?} s");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_failing_probes_do_not_starve_the_only_healthy_member() {
    let fleet = Fleet::settled(&[1; 3]).await;
    fleet.set_work(Work::FailsAfter(127));
    fleet.run_for(1_500).await;
    fleet.replica(2).set_work(Work::Healthy);
    fleet.run_for(2_000).await;

    assert_eq!(fleet.run_for(300).await.moves, 0);
    assert_eq!(fleet.shares(), [0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn fleet_wide_outage_causes_bounded_rebalancing_and_no_overload() {
    for (delay, max_moves) in [(0, 0), (5, 100)] {
        let fleet = Fleet::settled(&[100; 5]).await;
        for replica in fleet.replicas.values() {
            replica.set_work(FAILS);
            sleep(secs(delay)).await;
            assert!(claim_counts(&fleet).await.iter().all(|count| *count <= 40));
        }
        sleep(secs(60)).await;
        fleet.set_work(Work::Healthy);

        let figures = fleet.run_for(40).await;
        assert!(figures.moves <= max_moves, "noticed {delay} s apart: {figures:?}");
        assert_even(&fleet.shares(), 100);
        assert_stable(&fleet).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outage_soon_after_a_connection_reset_causes_no_rebalancing() {
    for gap in [45, 150] {
        let mut fleet = Fleet::new(0);
        for _ in 0..4 {
            fleet.start(20);
            sleep(millis(250)).await;
        }
        fleet.run_for(100).await;

        for (work, seconds) in [(Work::ResetAt(Instant::now()), gap), (FAILS, 20), (Work::Healthy, 40)] {
            fleet.set_work(work);
            assert_eq!(fleet.run_for(seconds).await.moves, 0, "{work:?}, with a gap of {gap} s");
        }
        assert_eq!(members_in(&fleet, MemberState::Healthy).await, 4);
    }
}

#[tokio::test(start_paused = true)]
async fn new_member_takes_only_its_share_if_work_times_out_everywhere() {
    let mut fleet = Fleet::settled(&[9; 2]).await;
    fleet.set_work(Work::FailsAfter(127));
    fleet.run_for(600).await;
    assert_eq!(members_in(&fleet, MemberState::Offering).await, 2);

    fleet.start(9);
    fleet.set_work(Work::FailsAfter(127));
    assert_eq!(fleet.run_for(600).await.moves, 3);
}

#[tokio::test(start_paused = true)]
async fn poison_items_do_not_cause_endless_rebalancing() {
    for broken in few_or_all(vec![30], vec![1, 20, 30, 40]) {
        let fleet = Fleet::settled(&[60; 4]).await;
        fleet.set_work(Work::BrokenItems(broken));
        fleet.run_for(500).await;

        assert_eq!(fleet.run_for(300).await.moves, 0, "{broken} broken items");
        assert_eq!(progressing(&fleet), 60 - broken);
    }
}

#[derive(Debug, Clone, Copy)]
enum Run {
    Fails,
    FailsAfter(u64),
    Succeeds,
    IsStopped,
    IsLost,
}

/// Returns `true` if a member with one item offers. The item hangs after these `runs`.
async fn offers_after(runs: &'static [Run]) -> bool {
    let (_service, [coordinator, operator]) = setup().await;
    let admin = operator.admin().grace(Duration::ZERO);
    let started = Arc::new(AtomicUsize::new(0));

    let work = async move |item: OwnedItem| {
        match runs.get(started.fetch_add(1, Ordering::SeqCst)) {
            Some(Run::Succeeds) => return Ok(()),
            Some(Run::Fails) => return Err("broken".into()),
            Some(Run::FailsAfter(seconds)) => return timeout(secs(*seconds), pending()).await?,
            Some(Run::IsStopped) => {
                admin.ask_to_release(Recipe::Partition, item.name(), "ops").await?;
            }
            Some(Run::IsLost) => {
                tokio::spawn(async move { admin.force_release(Recipe::Partition, "one/a", "ops").await });
            }
            None => {}
        }
        item.unless_stopped(pending()).await?
    };

    let mut status = coordinator.status();
    let offered = status.wait_for(|status| status.offering_members == 1);
    let partition = coordinator.group("one").partition(["a"]).unwrap();
    timeout(secs(1_000), partition.run(offered, work)).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn failure_count_ignores_interruptions_and_resets_on_success() {
    use Run::*;

    assert!(offers_after(&[Fails, Fails, Fails]).await);
    assert!(offers_after(&[Fails, IsStopped, Fails, IsLost, Fails]).await);

    assert!(!offers_after(&[Fails, Fails, IsStopped, IsLost]).await);
    assert!(!offers_after(&[Fails, Fails, Succeeds, Fails, Fails]).await);
    assert!(!offers_after(&[Fails, Fails, FailsAfter(71), Fails]).await);
}

#[tokio::test(start_paused = true)]
async fn slow_failures_count_against_health_only_if_they_resemble_timeouts() {
    use Run::*;

    assert!(offers_after(&[FailsAfter(400), FailsAfter(60), FailsAfter(5)]).await);
    assert!(offers_after(&[FailsAfter(127), FailsAfter(130), FailsAfter(127)]).await);

    assert!(!offers_after(&[FailsAfter(200), FailsAfter(90), FailsAfter(150)]).await);
    assert!(!offers_after(&[FailsAfter(301); 3]).await);
}
