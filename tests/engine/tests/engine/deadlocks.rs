//! The difference between a deadlock and a healthy system, for `Admin::why`.

use std::time::Duration;

use leasehold::Coordinator;
use leasehold::admin::Recipe;
use leasehold::config::HolderInfo;
use leasehold::memory::MemoryService;
use leasehold_testkit::is_busy;
use tokio::time::sleep;

use crate::fixture::{SeededRng, TICK, builder_for};

/// Connects coordinators that count as separate processes.
async fn processes<const N: usize>() -> [Coordinator; N] {
    let service = MemoryService::with_tokio_time();
    let mut coordinators = Vec::new();
    for pid in 0..N as u32 {
        let holder = HolderInfo::new(HolderInfo::this_process().host, pid);
        coordinators.push(builder_for(service.backend()).holder(holder).connect().await.unwrap());
    }
    coordinators.try_into().unwrap()
}

/// Starts a task with `wait`, and lets it reach its queue.
async fn start<T: Send + 'static>(wait: impl Future<Output = T> + Send + 'static) {
    tokio::spawn(wait);
    sleep(TICK).await;
}

async fn deadlock(coordinator: &Coordinator, recipe: Recipe, name: &str) -> Vec<String> {
    coordinator.admin().why(recipe, name).await.unwrap().deadlock.into_iter().map(|link| link.name).collect()
}

#[tokio::test(start_paused = true)]
async fn transient_cycles_are_not_reported_as_deadlocks() {
    let coordinators = processes::<4>().await;
    for (seed, coordinator) in coordinators.iter().cycle().take(24).cloned().enumerate() {
        tokio::spawn(async move {
            let random = SeededRng::new(seed as u64);
            loop {
                let name = random.below(3).to_string();
                let millis = random.below(1_900);
                coordinator
                    .mutex(name)
                    .with(async |_| sleep(Duration::from_millis(millis)).await)
                    .await
                    .unwrap();
            }
        });
    }

    let mut cycles = 0;
    for _ in 0..100 {
        sleep(Duration::from_millis(333)).await;
        let chain = coordinators[0].admin().why(Recipe::Mutex, "0").await.unwrap();
        assert!(chain.deadlock.is_empty(), "{chain:?}");
        cycles += usize::from(chain.links.iter().any(|link| link.is_repeated));
    }

    assert!(cycles > 50, "{cycles}");
}

#[tokio::test(start_paused = true)]
async fn leaders_waiting_in_each_others_elections_are_not_a_deadlock() {
    let [one, two] = processes().await;
    let _leading = (one.election("a").campaign().await.unwrap(), two.election("b").campaign().await.unwrap());
    for election in [one.election("b"), two.election("a")] {
        start(async move { election.campaign().await }).await;
    }
    assert_eq!(one.admin().why(Recipe::Election, "a").await.unwrap().links.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn semaphore_cycle_is_a_deadlock_only_if_all_holders_are_blocked() {
    let [one, two, three] = processes().await;
    let _permits =
        (one.semaphore("s", 2).acquire().await.unwrap(), two.semaphore("s", 2).acquire().await.unwrap());
    let _guard = three.mutex("m").lock().await.unwrap();
    let semaphore = three.semaphore("s", 2);
    start(async move { semaphore.acquire().await }).await;
    for (mutex, expected) in [(one.mutex("m"), &[][..]), (two.mutex("m"), &["m", "s"])] {
        start(async move { mutex.lock().await }).await;
        assert_eq!(deadlock(&one, Recipe::Mutex, "m").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn detects_a_deadlock_through_a_reader_queued_behind_a_writer() {
    let [reader, writer, late] = processes().await;
    let _guards = (reader.rw_lock("rw").read().await.unwrap(), late.mutex("m").lock().await.unwrap());
    let writing = writer.rw_lock("rw");
    let reading = late.rw_lock("rw");
    let locking = reader.mutex("m");
    start(async move { writing.write().await }).await;
    start(async move { reading.read().await }).await;
    start(async move { locking.lock().await }).await;
    assert_eq!(deadlock(&writer, Recipe::RwLock, "rw").await, ["rw", "m"]);
}

#[tokio::test(start_paused = true)]
async fn in_process_contention_neither_mimics_nor_masks_a_deadlock() {
    let [one, two, busy] = processes().await;
    let _guards = (
        one.mutex("a").lock().await.unwrap(),
        two.mutex("z").lock().await.unwrap(),
        busy.mutex("h").lock().await.unwrap(),
    );
    for mutex in [busy.mutex("h"), one.mutex("h"), one.mutex("z"), two.mutex("a")] {
        start(async move { mutex.lock().await }).await;
    }
    assert!(deadlock(&one, Recipe::Mutex, "h").await.is_empty());
    assert_eq!(deadlock(&one, Recipe::Mutex, "a").await, ["a", "z"]);
}

#[tokio::test(start_paused = true)]
async fn detects_a_deadlock_between_retry_loops() {
    let [one, two] = processes().await;
    let _guards = (one.mutex("a").lock().await.unwrap(), two.mutex("b").lock().await.unwrap());
    for mutex in [one.mutex("b"), two.mutex("a")] {
        start(async move { while is_busy(mutex.try_lock_for(Duration::from_millis(700)).await) {} }).await;
    }
    assert_eq!(deadlock(&one, Recipe::Mutex, "b").await, ["b", "a"]);
}
