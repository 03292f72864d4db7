//! Rebalancing when healthy members join, leave, crash or list different items.

use leasehold::admin::Mode;
use leasehold_fixtures::fleet::{TTL, Work, group_path};
use tokio::time::{sleep, timeout};

use super::*;
use crate::fixture::{millis, secs};

#[tokio::test(start_paused = true)]
async fn assignment_converges_to_even_shares() {
    for (items, members) in [(8, 1), (2, 5), (3, 3), (16, 16), (33, 8), (160, 20)] {
        let fleet = Fleet::settled(&vec![items; members]).await;
        assert_even(&fleet.shares(), items);
        assert_stable(&fleet).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cold_start_needs_no_settling_time() {
    let mut fleet = Fleet::new(0);
    for _ in 0..5 {
        fleet.start(100);
        fleet.run_for(1).await;
        assert_even(&fleet.shares(), 100);
    }
}

#[tokio::test(start_paused = true)]
async fn every_item_runs_even_if_members_list_different_items() {
    for lists in [[20, 20, 20, 30], [20, 30, 30, 30], [0, 0, 0, 30], [1, 2, 10, 30]] {
        let fleet = Fleet::settled(&lists).await;
        assert_eq!(progressing(&fleet), 30, "{lists:?}");
        assert_stable(&fleet).await;
    }
}

#[tokio::test(start_paused = true)]
async fn member_with_no_items_does_not_skew_the_balance() {
    let fleet = Fleet::settled(&[30, 0, 30, 30]).await;
    assert_eq!(fleet.shares(), [10, 0, 10, 10]);
    assert_eq!(members_in(&fleet, MemberState::Empty).await, 1);
}

#[tokio::test(start_paused = true)]
async fn items_added_by_a_canary_start_within_five_seconds() {
    let fleet = Fleet::settled(&[100; 5]).await;
    fleet.replica(1).set_items(150);

    assert_eq!(fleet.run_for(5).await.moves, 0);
    assert_eq!(progressing(&fleet), 150);
}

#[tokio::test(start_paused = true)]
async fn a_removed_item_runs_until_the_last_member_drops_it() {
    let fleet = Fleet::settled(&[12; 3]).await;
    for (replica, expected) in [12, 12, 6].into_iter().enumerate() {
        fleet.replica(replica).set_items(6);
        fleet.run_for(5).await;
        assert_eq!(progressing(&fleet), expected);
    }
    assert_even(&fleet.shares(), 6);
}

#[tokio::test(start_paused = true)]
async fn a_newcomer_takes_running_items_only_after_the_settling_time() {
    let mut fleet = Fleet::settled(&[30; 2]).await;
    fleet.start(30);
    assert_eq!(fleet.run_for(29).await.starts, 0);
    assert!(claims(&fleet).await[2].is_new);

    assert_eq!(fleet.run_for(3).await.starts, 10);
    assert_eq!(fleet.shares(), [10; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_surge_deploy_moves_each_item_once() {
    let mut fleet = Fleet::settled(&[100; 5]).await;
    for old in 0..5 {
        fleet.start(100);
        sleep(secs(10)).await;
        fleet.stop(old);
        sleep(secs(2)).await;
    }

    let figures = fleet.run_for(60).await;
    assert!(figures.starts == 100 && figures.worst_idle < millis(200), "{figures:?}");
    assert_even(&fleet.shares(), 100);
}

#[tokio::test(start_paused = true)]
async fn crash_looping_member_causes_no_downtime_after_the_first_minute() {
    for (life, work) in [(2, Work::Healthy), (2, Work::Panics), (25, Work::Healthy)] {
        let mut fleet = Fleet::settled(&[100; 5]).await;
        let mut victim = 1;
        let mut crash_for = async |seconds| {
            for _ in 0..seconds / (life + 1) {
                fleet.kill(victim);
                sleep(secs(1)).await;
                victim = fleet.start(100);
                fleet.replica(victim).set_work(work);
                sleep(secs(life)).await;
            }
            fleet.run_for(0).await
        };

        // The next process can get the items of the first crash.
        let first = crash_for(60).await;
        println!("lives of {life} s, {work:?}: {first:?}");
        assert!(first.idle <= 2 * 20 * TTL, "{first:?}");
        assert_eq!(crash_for(120).await.idle, secs(0), "lives of {life} s, {work:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn dead_member_delays_reassignment_only_briefly() {
    let mut fleet = Fleet::settled(&[30; 3]).await;
    fleet.kill(0);
    fleet.stop(1);

    fleet.run_for(3).await;
    assert_eq!(fleet.shares(), [20]);
}

async fn assert_leaving_moves_one_share(items: usize, members: usize) {
    let mut fleet = Fleet::settled(&vec![items; members]).await;
    fleet.stop(1);

    let figures = fleet.run_for(40).await;
    println!("{figures:?}");
    assert_eq!(figures.starts, items / members);
    assert_eq!(figures.writes, 2 * figures.moves + members);
    assert_even(&fleet.shares(), items);
}

#[tokio::test(start_paused = true)]
async fn departure_moves_only_the_leavers_items_with_one_write_per_member() {
    assert_leaving_moves_one_share(200, 10).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "takes minutes"]
async fn departure_moves_only_the_leavers_share_of_ten_thousand_items() {
    assert_leaving_moves_one_share(10_000, 100).await;
}

#[tokio::test(start_paused = true)]
async fn expired_member_rejoins_without_its_old_claims() {
    let fleet = Fleet::settled(&[20; 2]).await;
    fleet.replica(0).link.cut();
    fleet.run_for(TTL.as_secs() + 1).await;
    assert_eq!(fleet.shares(), [0, 20]);

    fleet.replica(0).link.heal();
    assert_eq!(fleet.run_for(20).await.starts, 0);
    assert_eq!(claim_counts(&fleet).await, [20, 0]);

    fleet.run_for(30).await;
    assert_eq!(fleet.shares(), [10, 10]);
}

#[tokio::test(start_paused = true)]
async fn a_fleet_recovers_from_the_removal_of_its_group() {
    let fleet = Fleet::settled(&[30; 3]).await;
    fleet.service.remove_queue(&group_path());

    fleet.run_for(2).await;
    assert_even(&fleet.shares(), 30);
}

#[tokio::test(start_paused = true)]
async fn assignment_converges_despite_lost_notifications() {
    let mut fleet = Fleet::settled(&[40; 4]).await;
    fleet.replica(0).link.drop_notifications();
    fleet.replica(2).link.drop_notifications();
    fleet.stop(1);
    fleet.start(40);

    fleet.run_for(300).await;
    assert_even(&fleet.shares(), 40);
    assert_stable(&fleet).await;
}

#[tokio::test(start_paused = true)]
async fn claim_changes_do_not_notify_group_watchers() {
    let fleet = Fleet::settled(&[10; 2]).await;
    let mut members = fleet.replica(0).coordinator.group(GROUP).watch().unwrap();
    assert_eq!(members.next().await.unwrap().len(), 2);

    fleet.replica(1).set_items(0);
    timeout(secs(10), members.next()).await.unwrap_err();
    assert_eq!(fleet.shares(), [10, 0]);
}

/// The mode is part of the stored format.
#[tokio::test(start_paused = true)]
async fn members_join_in_shared_mode() {
    let fleet = Fleet::settled(&[1]).await;
    assert_eq!(fleet.service.entries(&group_path())[0].mode, Mode::Shared);
}
