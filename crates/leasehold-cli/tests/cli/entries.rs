//! `ask` and `force-release` for a single holder or member.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use leasehold::Coordinator;
use leasehold::admin::Recipe;
use leasehold_fixtures::until;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::cron::database;
use crate::fixture::{check, json_output, output, spawn_holder, wait_for_exit_code};

const ITEMS: [&str; 4] = ["a", "b", "c", "d"];

const UNKNOWN_ENTRY: &str = "00000000000000010000000000000001";

/// Returns the ids in the queue of `name`.
async fn entries(url: &str, name: &str) -> Vec<String> {
    let who = json_output(url, &["who", name, "--json"]).await;
    who["queue"].as_array().unwrap().iter().map(|entry| entry["entry"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_selects_one_of_several_holders() {
    let (_directory, url) = &database();
    let mut readers = Vec::new();
    for _ in 0..4 {
        readers.push(spawn_holder(url, "a", &["--shared", "--ttl", "10m"]).await.0);
    }
    let ids = entries(url, "a").await;
    assert!(check(url, "who a", 0).await.contains(&ids[0]));

    check(url, &format!("ask a --entry {}", ids[0]), 0).await;
    wait_for_exit_code(&mut readers[0]).await;
    check(url, &format!("force-release a --entry {} --yes --grace 0s", ids[1]), 0).await;
    wait_for_exit_code(&mut readers[1]).await;

    assert_eq!(entries(url, "a").await, ids[2..]);
    check(url, &format!("ask a --entry {UNKNOWN_ENTRY}"), 1).await;
    check(url, &format!("force-release a --entry {UNKNOWN_ENTRY} --yes"), 1).await;
    check(url, "ask a --entry 7", 64).await;
    let printed = check(url, "force-release a --yes", 0).await;
    assert!(printed.contains("2 holders will be evicted"), "{printed}");
}

/// Runs a member of the partition until `stop` completes.
async fn run_member(coordinator: &Coordinator, value: &'static str, stop: impl Future<Output = ()>) {
    let partition = coordinator.group("store").partition(ITEMS).unwrap();
    let partition = partition.value(value).settling_time(Duration::ZERO);
    partition.run(stop, async |item| item.unless_stopped(pending()).await?).await.unwrap();
}

/// Returns the names of the items that a coordinator with this purpose holds.
async fn items_of(coordinator: &Coordinator, purpose: &str) -> BTreeSet<String> {
    let mut queues = coordinator.admin().queues(Recipe::Partition, "store/").await.unwrap();
    queues.retain(|queue| {
        let holder = queue.contenders.iter().flatten().find(|contender| contender.holds());
        holder
            .and_then(|holder| holder.details.as_ref())
            .is_some_and(|details| details.holder.purpose == purpose)
    });
    queues.into_iter().map(|queue| queue.name).collect()
}

async fn connect(url: &str, purpose: &str) -> Coordinator {
    let holder = leasehold::config::HolderInfo::this_process().with_purpose(purpose);
    leasehold::builder(url).unwrap().holder(holder).ttl(Duration::from_mins(10)).connect().await.unwrap()
}

/// Starts a member on a runtime of its own. The first channel blocks that runtime, until the second
/// is dropped.
async fn start_blockable_member(url: &str) -> (oneshot::Sender<oneshot::Sender<()>>, mpsc::Sender<()>) {
    let coordinator = connect(url, "stuck").await;
    let (block, blocking) = oneshot::channel::<oneshot::Sender<()>>();
    let (unblock, unblocked) = mpsc::channel();

    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run_member(&coordinator, "10.0.0.1:80", async {
            blocking.await.unwrap().send(()).unwrap();
            let _ = unblocked.recv();
        }));
    });
    (block, unblock)
}

async fn block_runtime(block: oneshot::Sender<oneshot::Sender<()>>) {
    let (confirm, confirmed) = oneshot::channel();
    block.send(confirm).unwrap();
    confirmed.await.unwrap();
}

/// Returns the names of the items that have a waiter.
async fn moving_items(coordinator: &Coordinator) -> Vec<String> {
    let mut queues = coordinator.admin().queues(Recipe::Partition, "store/").await.unwrap();
    queues.retain(|queue| queue.contenders.iter().flatten().any(|contender| !contender.holds()));
    queues.into_iter().map(|queue| queue.name).collect()
}

/// Starts a member that holds every item and never gives one up, and a blocked member that waits
/// for two of them. The latter stays blocked until the channel is dropped.
async fn start_stalled_handover(url: &str) -> (Coordinator, mpsc::Sender<()>) {
    let slow = connect(url, "slow").await;
    let partition = slow.group("store").partition(ITEMS).unwrap().grace(Duration::from_hours(1));
    let partition = partition.settling_time(Duration::ZERO);
    tokio::spawn(async move { partition.run(pending::<()>(), async |_| pending().await).await });
    until(async || items_of(&slow, "slow").await.len() == ITEMS.len()).await;

    let (block, unblock) = start_blockable_member(url).await;
    until(async || moving_items(&slow).await.len() == 2).await;
    block_runtime(block).await;
    (slow, unblock)
}

#[tokio::test(flavor = "multi_thread")]
async fn evicting_a_blocked_member_frees_its_items() {
    let (_directory, url) = &database();
    let healthy = connect(url, "healthy").await;
    let (block, _unblock) = start_blockable_member(url).await;
    until(async || items_of(&healthy, "stuck").await.len() == ITEMS.len()).await;
    let stuck_entry = &entries(url, "store").await[0];

    let operate = async {
        until(async || items_of(&healthy, "healthy").await.len() == 2).await;
        block_runtime(block).await;
        let item = items_of(&healthy, "stuck").await.pop_first().unwrap();
        assert!(check(url, "who store", 0).await.contains("10.0.0.1:80"));
        assert!(check(url, "ask store", 64).await.contains("would move no items"));

        // Freeing the item isn't enough, so each command names its claimant.
        let advice = format!("force-release --entry {stuck_entry} store");
        for (line, status) in [("force-release --yes --grace 0s", 0), ("who", 1), ("why", 1)] {
            let printed = check(url, &format!("{line} {item}"), status).await;
            assert!(printed.contains(&advice), "{line}: {printed}");
        }

        for (command, list) in [("who", "queue"), ("why", "chain")] {
            let printed = output(url, &[command, &item, "--json"]).await;
            let document: Value = serde_json::from_slice(&printed.stdout).unwrap();
            assert_eq!(document[list], json!([]), "{document}");
            assert_eq!(document["claimed_by"]["entry"], *stuck_entry, "{document}");
        }

        let printed = check(url, &format!("{advice} --yes"), 0).await;
        assert!(printed.contains("may still be working"), "{printed}");
        until(async || items_of(&healthy, "healthy").await.len() == ITEMS.len()).await;
        assert!(!check(url, &format!("who {item}"), 0).await.contains("still claims"));
        check(url, &format!("{advice} --yes"), 1).await;
    };
    run_member(&healthy, "10.0.0.2:80", operate).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claimant_that_waits_for_its_item_is_not_blamed() {
    let (_directory, url) = &database();
    let (slow, _unblock) = start_stalled_handover(url).await;
    let item = &moving_items(&slow).await[0];

    for line in ["who", "why", "force-release --yes --grace 0s"] {
        let printed = check(url, &format!("{line} {item}"), 0).await;

        assert!(!printed.contains("still claims"), "{line}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicting_a_whole_group_frees_the_items_of_a_blocked_member() {
    let (_directory, url) = &database();
    let observer = connect(url, "observer").await;
    let (block, _unblock) = start_blockable_member(url).await;
    until(async || items_of(&observer, "stuck").await.len() == ITEMS.len()).await;
    block_runtime(block).await;

    let printed = check(url, "force-release store --yes", 0).await;

    assert!(printed.contains("items were freed (4)"), "{printed}");
    assert_eq!(items_of(&observer, "stuck").await, BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_member_stops_waiting_for_items_once_it_has_lost_its_membership() {
    let (_directory, url) = &database();
    let (slow, _unblock) = start_stalled_handover(url).await;
    let admin = slow.admin().grace(Duration::ZERO);
    let stuck = admin.contenders(Recipe::Group, "store").await.unwrap()[1].entry;

    admin.force_release_entry(Recipe::Group, "store", stuck, "test").await.unwrap();

    until(async || moving_items(&slow).await.is_empty()).await;
}
