//! The conformance suite for partitions, which divide items among the members of a group.
//!
//! The cases prove:
//!
//! * As members join, leave and die, every item eventually has an owner and never has two.
//! * A new member takes an even share of the items, and no other items move.
//! * Each item that any member lists gets an owner.
//! * If a member's tasks fail, its items move to a healthy member, and the listing reflects this.
//! * Unreadable claims are treated as empty.
//! * An item only moves after its task has stopped.
//! * The set of items can change during a run. Invalid items are refused.
//! * A lost session drops the work, which restarts with a higher fencing token.
//! * Rebalancing doesn't restart the tasks of items that stay where they are.
//! * Members that only joined the group get no items.
//! * Any client can look up the member that has an item.
//! * Shutting down the coordinator or dropping the run leaves no entries.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::time::Duration;

use leasehold_core::admin::{MemberState, Recipe};
use leasehold_core::backend::{KeyKind, UpdateEntry};
use leasehold_core::group::{Assignment, OwnedItem, Partition};
use leasehold_core::{Coordinator, Error, ErrorKind, FencingToken};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::table;
use crate::fixture::{Fixture, TEST_TIMEOUT, assert_fails, joined, next_matching, soon, spawn, wait_until};

table! {
    every_item_has_one_owner [63]
    rebalancing_moves_items_only_to_the_new_member
    every_item_is_assigned_even_if_members_list_different_items
    an_unhealthy_member_hands_off_its_items
    a_member_with_corrupt_metadata_does_not_block_item_assignment
    an_item_is_handed_off_only_after_its_work_stops
    items_can_be_added_and_removed_during_a_run
    lost_items_are_acquired_again
    a_non_worker_joining_the_group_does_not_restart_work
    non_worker_members_are_not_assigned_items
    the_assignment_leads_to_the_owner_of_each_item
    shutdown_stops_the_member_and_reassigns_its_items
}

/// The owners of all items, as reported by the work. Detects items with two owners and fencing
/// tokens that do not increase.
#[derive(Clone, Default)]
struct OwnershipTracker(watch::Sender<Owners>);

#[derive(Default)]
struct Owners {
    current: BTreeMap<String, &'static str>,
    tokens: BTreeMap<String, FencingToken>,
    /// The tokens that ask the owners to give up their items.
    stops: BTreeMap<String, CancellationToken>,
    acquisitions: usize,
    /// The violations detected so far. Panicking inside a task would only kill that task, not fail
    /// the case.
    violations: Vec<String>,
}

/// The ownership of an item, which ends when the work returns or is dropped.
struct OwnershipGuard(OwnershipTracker, String);

impl OwnershipTracker {
    fn record_owner(&self, owner: &'static str, item: &OwnedItem) -> OwnershipGuard {
        let name = item.item().to_owned();
        let token = item.held().fencing_token();
        self.0.send_modify(|owners| {
            if let Some(other) = owners.current.insert(name.clone(), owner) {
                owners.violations.push(format!("{name} belongs to {other} and to {owner}"));
            }
            if owners.tokens.insert(name.clone(), token).is_some_and(|last| last >= token) {
                owners.violations.push(format!("the token of {name} did not increase"));
            }
            owners.stops.insert(name.clone(), item.cancellation_token());
            owners.acquisitions += 1;
        });
        OwnershipGuard(self.clone(), name)
    }

    /// Waits until the owners satisfy `predicate`.
    async fn wait_for_owners(
        &self,
        what: &str,
        predicate: impl Fn(&BTreeMap<String, &'static str>) -> bool + Sync,
    ) {
        self.wait_for_state(what, |owners| predicate(&owners.current)).await;
    }

    async fn wait_for_state(&self, what: &str, predicate: impl Fn(&Owners) -> bool + Sync) {
        let mut owners = self.0.subscribe();
        let happens = owners.wait_for(|owners| !owners.violations.is_empty() || predicate(owners));
        let wrong = soon(what, happens).await.expect("the tracker has the sender").violations.clone();
        assert!(wrong.is_empty(), "{wrong:?}");
    }

    /// Waits until the members in `among` own even shares of all items, and give up none.
    async fn wait_until_balanced(&self, items: usize, among: &[&'static str]) {
        let even = items / among.len()..=items.div_ceil(among.len());
        self.wait_for_state(&format!("{items} items are divided among {among:?}"), |owners| {
            let now = &owners.current;
            now.len() == items
                && now.values().all(|owner| among.contains(owner))
                && among
                    .iter()
                    .all(|member| even.contains(&now.values().filter(|owner| *owner == member).count()))
                && owners.stops.values().all(|stop| !stop.is_cancelled())
        })
        .await;
    }

    fn current_owners(&self) -> BTreeMap<String, &'static str> {
        self.0.borrow().current.clone()
    }

    fn tokens(&self) -> BTreeMap<String, FencingToken> {
        self.0.borrow().tokens.clone()
    }

    /// Waits until each lost item has an owner with a new fencing token. `record_owner` checks that
    /// the tokens increase.
    async fn wait_until_reacquired(&self, lost: &BTreeMap<String, FencingToken>) {
        self.wait_for_state("the lost items are acquired again", |owners| {
            lost.iter().all(|(item, token)| {
                owners.current.contains_key(item) && owners.tokens.get(item).is_some_and(|now| now != token)
            })
        })
        .await;
    }

    fn acquisitions(&self) -> usize {
        self.0.borrow().acquisitions
    }
}

impl Drop for OwnershipGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|owners| {
            owners.current.remove(&self.1);
            owners.stops.remove(&self.1);
        });
    }
}

/// A spawned run of a partition.
struct PartitionTask {
    stop: CancellationToken,
    task: JoinHandle<Result<(), Error>>,
}

impl PartitionTask {
    async fn stop(self) -> Result<(), Error> {
        self.stop.cancel();
        joined("the run ends", self.task).await
    }
}

fn items(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("item {number}")).collect()
}

/// Spawns a run that keeps each item until asked to give it up.
fn run(
    coordinator: &Coordinator,
    name: &'static str,
    count: usize,
    tracker: &OwnershipTracker,
) -> PartitionTask {
    let partition = coordinator.group("one").partition(items(count)).expect("valid names").value(name);
    run_until(partition, name, tracker, watch::channel(true).1)
}

/// Like `run`, but gives an item up only once `allowed` is `true`.
fn run_until(
    partition: Partition,
    name: &'static str,
    tracker: &OwnershipTracker,
    allowed: watch::Receiver<bool>,
) -> PartitionTask {
    let stop = CancellationToken::new();
    let shutdown = stop.clone().cancelled_owned();
    let tracker = tracker.clone();

    let task = spawn(async move {
        let work = move |item: OwnedItem| {
            let tracker = tracker.clone();
            let mut allowed = allowed.clone();
            async move {
                let _tenure = tracker.record_owner(name, &item);
                item.cancellation_token().cancelled().await;
                // The channel keeps its last value after the sender is dropped.
                let _ = allowed.wait_for(|allowed| *allowed).await;
                Ok(())
            }
        };
        partition.grace(Duration::MAX).settling_time(Duration::ZERO).run(shutdown, work).await
    });

    PartitionTask { stop, task }
}

async fn every_item_has_one_owner(fixture: Fixture) {
    const ITEMS: usize = 40;
    let fixture = fixture.with_session_kills();
    let first = fixture.coordinator().await;
    let second = fixture.coordinator().await;
    let third = fixture.coordinator().await;
    let tracker = OwnershipTracker::default();

    let a = run(&first, "a", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    let b = run(&second, "b", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a", "b"]).await;

    let mut killable = fixture.killable_coordinator().await;
    let dying = run(&killable.coordinator, "dying", ITEMS, &tracker);
    // During the rebalancing, `c` joins and `a` leaves.
    let c = run(&third, "c", ITEMS, &tracker);
    a.stop().await.expect("stopped");
    tracker.wait_until_balanced(ITEMS, &["b", "c", "dying"]).await;

    killable.kill();
    assert_fails(joined("the run fails", dying.task).await, ErrorKind::DriverGone);
    tracker.wait_until_balanced(ITEMS, &["b", "c"]).await;

    // Two runs of one process are two members.
    let d = run(&third, "d", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["b", "c", "d"]).await;

    for run in [b, c, d] {
        run.stop().await.expect("stopped");
    }
    tracker.wait_for_owners("no item has an owner", BTreeMap::is_empty).await;
    fixture.wait_until_empty().await;
}

async fn rebalancing_moves_items_only_to_the_new_member(fixture: Fixture) {
    const ITEMS: usize = 90;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let tracker = OwnershipTracker::default();
    let _a = run(&coordinators[0], "a", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    let _b = run(&coordinators[1], "b", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a", "b"]).await;

    // On a busy machine, a member with a stale view can adopt extra items.
    wait_until("a join restarts only the newcomer's items", async || {
        let before = tracker.acquisitions();
        let c = run(&coordinators[2], "c", ITEMS, &tracker);
        tracker.wait_until_balanced(ITEMS, &["a", "b", "c"]).await;
        let restarts = tracker.acquisitions() - before;

        c.stop().await.expect("stopped");
        tracker.wait_until_balanced(ITEMS, &["a", "b"]).await;
        restarts == ITEMS / 3
    })
    .await;
}

async fn every_item_is_assigned_even_if_members_list_different_items(fixture: Fixture) {
    let tracker = OwnershipTracker::default();
    let mut runs = Vec::new();
    for (name, count) in [("empty", 0), ("old", 4), ("canary", 12)] {
        runs.push(run(&fixture.coordinator().await, name, count, &tracker));
        tracker.wait_for_owners("each listed item has an owner", |now| now.len() == count).await;
    }

    for run in runs {
        run.stop().await.expect("stopped");
    }
    fixture.wait_until_empty().await;
}

async fn an_unhealthy_member_hands_off_its_items(fixture: Fixture) {
    const ITEMS: usize = 4;
    let coordinator = fixture.coordinator().await;
    let wait_for_claims = async |expected: &[(MemberState, usize)]| {
        wait_until(&format!("the listing shows {expected:?}"), async || {
            let members = coordinator.admin().contenders(Recipe::Group, "one").await.expect("answered");
            let claims = members.into_iter().filter_map(|member| member.details?.claims);
            claims.map(|claims| (claims.state, claims.count)).eq(expected.iter().copied())
        })
        .await;
    };

    let partition = coordinator.group("one").partition(items(ITEMS)).expect("valid names");
    let unhealthy =
        spawn(async move { partition.run(pending::<()>(), async |_| Err("no database".into())).await });
    wait_for_claims(&[(MemberState::Offering, ITEMS)]).await;

    let tracker = OwnershipTracker::default();
    let healthy = run(&fixture.coordinator().await, "healthy", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["healthy"]).await;
    wait_for_claims(&[(MemberState::Offering, 0), (MemberState::Healthy, ITEMS)]).await;

    unhealthy.abort();
    healthy.stop().await.expect("stopped");
    fixture.wait_until_empty().await;
}

async fn a_member_with_corrupt_metadata_does_not_block_item_assignment(fixture: Fixture) {
    const ITEMS: usize = 4;
    let coordinator = fixture.coordinator().await;
    let damaged = coordinator.group("one").join("damaged").await.expect("joined");

    let observer = fixture.observer().await;
    observer.wait_for_len_of(KeyKind::Group, "one", 1).await;
    let queue = observer.queue_of(KeyKind::Group, "one");
    let entry = queue.entries().await.expect("answered").remove(0);
    let value = [&entry.value[..], b"&claims=%FF"].concat().into();
    let update = UpdateEntry { attempt: entry.attempt, mode: entry.mode, value, if_version: None };
    queue.update_entry(update).await.expect("changed");

    let tracker = OwnershipTracker::default();
    let a = run(&coordinator, "a", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    assert_eq!(coordinator.group("one").members().await.expect("answered")[0].value(), "damaged");

    a.stop().await.expect("stopped");
    drop(damaged);
    fixture.wait_until_empty().await;
}

async fn an_item_is_handed_off_only_after_its_work_stops(fixture: Fixture) {
    const ITEMS: usize = 24;
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let tracker = OwnershipTracker::default();

    let (allow, allowed) = watch::channel(false);
    let partition = coordinator.group("one").partition(items(ITEMS)).expect("valid names").value("slow");
    let slow = run_until(partition, "slow", &tracker, allowed);
    tracker.wait_until_balanced(ITEMS, &["slow"]).await;
    let before = tracker.current_owners();

    let quick = run(&other, "quick", ITEMS, &tracker);
    // The new member waits for its share of the items.
    let waited_for = wait_for_contended_item(&fixture, ITEMS).await;
    sleep(fixture.service.ttl() / 4).await;
    assert_eq!(tracker.current_owners(), before, "{waited_for} does not move while its work runs");

    allow.send_replace(true);
    tracker.wait_until_balanced(ITEMS, &["slow", "quick"]).await;
    let moved = |now: &BTreeMap<String, &str>| now.get(&waited_for) == Some(&"quick") && now.len() == ITEMS;
    tracker.wait_for_owners("the new member gets the item", moved).await;

    slow.stop().await.expect("stopped");
    tracker.wait_until_balanced(ITEMS, &["quick"]).await;
    quick.stop().await.expect("stopped");
    fixture.wait_until_empty().await;
}

/// Waits until an item has both an owner and a waiter, and returns the item.
async fn wait_for_contended_item(fixture: &Fixture, count: usize) -> String {
    let observer = fixture.observer().await;
    let waits = items(count).into_iter().map(async |item| {
        observer.wait_for_len_of(KeyKind::Partition, &format!("one/{item}"), 2).await;
        item
    });
    futures::future::select_all(waits.map(Box::pin)).await.0
}

async fn items_can_be_added_and_removed_during_a_run(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let tracker = OwnershipTracker::default();
    let partition = coordinator.group("one").partition(["a", "b/c", ""]).expect("valid names");
    let running = run_until(partition.clone(), "it", &tracker, watch::channel(true).1).task;
    let are = async |expected: &[&str]| {
        let what = format!("the items are {expected:?}");
        tracker.wait_for_owners(&what, |now| now.keys().eq(expected)).await;
    };

    are(&["", "a", "b/c"]).await;
    partition.set_items(["a", "d", "d"]).expect("valid names");
    are(&["a", "d"]).await;

    for bad in ["\n", &"x".repeat(253)] {
        assert_fails(partition.set_items(["e", bad]), ErrorKind::InvalidName);
        assert_fails(coordinator.group("one").partition([bad]), ErrorKind::InvalidName);
    }
    are(&["a", "d"]).await;

    let nothing: [&str; 0] = [];
    partition.set_items(nothing).expect("valid names");
    are(&[]).await;
    partition.set_items(["a"]).expect("valid names");
    are(&["a"]).await;

    running.abort();
    are(&[]).await;
    fixture.wait_until_empty().await;

    let bad = coordinator.group("\n").partition(nothing).expect("no item is refused");
    assert_fails(bad.run(pending::<()>(), |_| pending()).await, ErrorKind::InvalidName);
}

async fn lost_items_are_acquired_again(fixture: Fixture) {
    const ITEMS: usize = 6;
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let tracker = OwnershipTracker::default();
    let a = run(&coordinator, "a", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    let lost = tracker.tokens();
    fixture.expire(&coordinator).await;
    tracker.wait_until_reacquired(&lost).await;
    // An administrator removes the entry of a single item.
    let mut lost = tracker.tokens();
    lost.retain(|item, _| item == "item 0");
    fixture.service.remove_queue(&fixture.path_of(KeyKind::Partition, "one/item 0")).await;
    tracker.wait_until_reacquired(&lost).await;
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    a.stop().await.expect("stopped");
    fixture.wait_until_empty().await;
}

async fn a_non_worker_joining_the_group_does_not_restart_work(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let (begun, mut times) = watch::channel(0);
    let (stop, stopped) = oneshot::channel::<()>();
    let partition = coordinator.group("one").partition(["a"]).expect("valid names");
    let running = spawn(async move {
        let work = async move |item: OwnedItem| {
            begun.send_modify(|times| *times += 1);
            item.unless_stopped(pending()).await?
        };
        partition.run(async { stopped.await.expect("the case stops it") }, work).await
    });
    soon("the work begins", times.wait_for(|times| *times == 1)).await.expect("the run is alive");

    // Each change of the group makes the run check its items again.
    for _ in 0..3 {
        let member = other.group("one").join("b").await.expect("joined");
        observer.wait_for_len_of(KeyKind::Group, "one", 2).await;
        member.release().await.expect("released");
        observer.wait_for_len_of(KeyKind::Group, "one", 1).await;
    }
    observer.wait_for_len_of(KeyKind::Partition, "one/a", 1).await;
    assert_eq!(*times.borrow(), 1);

    stop.send(()).expect("the run is alive");
    joined("the run ends", running).await.expect("stopped");
    fixture.wait_until_empty().await;
}

async fn non_worker_members_are_not_assigned_items(fixture: Fixture) {
    const ITEMS: usize = 8;
    let coordinator = fixture.coordinator().await;
    let mut plain = Vec::new();
    for _ in 0..4 {
        plain.push(coordinator.group("one").join("plain").await.expect("joined"));
    }
    let tracker = OwnershipTracker::default();
    let a = run(&coordinator, "a", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    let members = coordinator.group("one").members().await.expect("answered");
    assert!(members.len() == 5 && members[4].value() == "a", "the run is listed as a member");
    a.stop().await.expect("stopped");
    drop(plain);
    fixture.wait_until_empty().await;
}

async fn the_assignment_leads_to_the_owner_of_each_item(fixture: Fixture) {
    const ITEMS: usize = 10;
    let coordinator = fixture.coordinator().await;
    let router = fixture.coordinator().await.group("one");
    let _plain = router.join("plain").await.expect("joined");
    let tracker = OwnershipTracker::default();
    let mut assignments = router.watch_assignment().expect("a valid name");
    let is_right = |assignment: &Assignment| {
        let owners = tracker.current_owners();
        items(ITEMS + 1).iter().all(|item| {
            let routed = assignment.member_for(item).map(|member| &member.value()[..]);
            routed == owners.get(item).map(|owner| owner.as_bytes())
        })
    };
    next_matching(&mut assignments, "no item has a member", is_right).await;

    let a = run(&coordinator, "a", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a"]).await;
    next_matching(&mut assignments, "all items lead to the only worker", is_right).await;

    let b = run(&coordinator, "b", ITEMS, &tracker);
    tracker.wait_until_balanced(ITEMS, &["a", "b"]).await;
    let watched = next_matching(&mut assignments, "half of the items have moved", is_right).await;
    let read = router.assignment().await.expect("read");
    assert!(is_right(&read), "{read:?} instead of {watched:?}");

    a.stop().await.expect("stopped");
    b.stop().await.expect("stopped");
    next_matching(&mut assignments, "the items have no member again", is_right).await;
}

async fn shutdown_stops_the_member_and_reassigns_its_items(fixture: Fixture) {
    const ITEMS: usize = 4;
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let tracker = OwnershipTracker::default();

    let a = run(&coordinator, "a", ITEMS, &tracker);
    let b = run(&other, "b", ITEMS, &tracker);
    tracker.wait_for_owners("all are owned", |now| now.len() == ITEMS).await;

    coordinator.shutdown(TEST_TIMEOUT).await.expect("the work ends when asked to stop");
    joined("the run ends", a.task).await.expect("shutting down is not an error");
    tracker.wait_until_balanced(ITEMS, &["b"]).await;

    // Drop the run together with its work.
    b.task.abort();
    tracker.wait_for_owners("no item has an owner", BTreeMap::is_empty).await;
    fixture.wait_until_empty().await;

    // A run that is stopped before it starts does not join the group.
    let partition = other.group("one").partition(["a"]).expect("valid names");
    partition.run(ready(()), |_| pending()).await.expect("stopped");
    fixture.wait_until_empty().await;
}
