//! Cases for the number of permits held at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::{Semaphore, SemaphorePermit};
use tokio::task::{JoinHandle, JoinSet};

use crate::contract::TestService;
use crate::fixture::{Fixture, Observer, soon, spawn};
use crate::is_busy;
use crate::recipes::helpers::ConcurrencyCounter;

pub(super) fn spawn_acquire(semaphore: Semaphore, count: u32) -> JoinHandle<SemaphorePermit> {
    spawn(async move { semaphore.acquire_many(count).await.expect("acquired") })
}

/// Spawns an acquisition, and waits until the queue has `queue_len` entries.
pub(super) async fn spawn_waiter(
    observer: &Observer,
    semaphore: &Semaphore,
    count: u32,
    queue_len: usize,
) -> JoinHandle<SemaphorePermit> {
    let waiting = spawn_acquire(semaphore.clone(), count);
    observer.wait_for_len_of(KeyKind::Semaphore, semaphore.name(), queue_len).await;
    waiting
}

/// Waits for a spawned acquisition and returns its permit.
pub(super) async fn expect_granted(what: &str, waiting: JoinHandle<SemaphorePermit>) -> SemaphorePermit {
    soon(what, waiting).await.expect("no panic")
}

pub(super) async fn the_limit_is_reached_and_never_exceeded(service: Arc<dyn TestService>) {
    const LIMIT: u32 = 3;
    let fixture = Fixture::new(&service);
    let concurrency = ConcurrencyCounter::new(LIMIT);

    let mut workers = JoinSet::new();
    for _ in 0..3 {
        let coordinator = fixture.coordinator().await;
        for _ in 0..4 {
            let semaphore = coordinator.semaphore("one", LIMIT);
            let concurrency = concurrency.clone();
            workers.spawn(async move {
                for _ in 0..5 {
                    let permit = semaphore.acquire().await.expect("acquired");
                    let inside = concurrency.enter(&permit, permit.count());
                    tokio::time::sleep(Duration::from_millis(3)).await;
                    // The first holders stay until the limit is reached. Later holders do not wait.
                    while concurrency.peak() < LIMIT {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    drop(inside);
                    permit.release().await.expect("released");
                }
            });
        }
    }

    soon("the limit is reached, and all have held", workers.join_all()).await;
    assert_eq!(concurrency.peak(), LIMIT);

    // Reach the limit again with `try_acquire`.
    let semaphore = fixture.coordinator().await.semaphore("one", LIMIT);
    let mut permits = Vec::new();
    for _ in 0..LIMIT {
        permits.push(semaphore.try_acquire().await.expect("free"));
    }
    assert!(is_busy(semaphore.try_acquire().await));

    let mut tokens: Vec<_> = permits.iter().map(|permit| permit.fencing_token()).collect();
    tokens.dedup();
    assert!(tokens.len() == permits.len() && tokens.is_sorted(), "{tokens:?}");
    drop(permits);

    let sum = semaphore.with(|held| async move { u32::from(held.is_held()) + 1 }).await.expect("done");
    assert_eq!(sum, 2);
    fixture.wait_until_empty().await;
}

/// Runs weighted requests on a coordinator per limit. Panics if the limit of any holder is
/// exceeded.
async fn contend_with_limits(fixture: &Fixture, limits: [u32; 3]) {
    let holders = Arc::new(Mutex::new(BTreeMap::new()));
    let mut workers = JoinSet::new();
    for (process, limit) in (0..).zip(limits) {
        let coordinator = fixture.coordinator().await;
        for task in 0..4 {
            let semaphore = coordinator.semaphore("one", limit);
            let holders = holders.clone();
            workers.spawn(async move {
                for round in 0..5 {
                    let count = 1 + (process * 2 + task * 3 + round) % limit;
                    let permit = semaphore.acquire_many(count).await.expect("acquired");
                    assert_eq!((permit.count(), permit.is_held()), (count, true));

                    {
                        let mut holders = holders.lock();
                        holders.insert((process, task), (count, limit));
                        let total: u32 = holders.values().map(|(count, _)| count).sum();
                        assert!(holders.values().all(|(_, limit)| total <= *limit), "{:?}", *holders);
                    }

                    tokio::time::sleep(Duration::from_millis(2)).await;
                    holders.lock().remove(&(process, task));
                    permit.release().await.expect("released");
                }
            });
        }
    }

    soon("all workers finish", workers.join_all()).await;
}

pub(super) async fn the_smallest_limit_applies_when_holders_disagree(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    contend_with_limits(&fixture, [2, 3, 5]).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn weighted_permits_never_exceed_the_limit(service: Arc<dyn TestService>) {
    const LIMIT: u32 = 5;
    let fixture = Fixture::new(&service);
    contend_with_limits(&fixture, [LIMIT; 3]).await;
    // A request for exactly the remaining permits is granted.
    let one = fixture.coordinator().await.semaphore("one", LIMIT);
    let other = fixture.coordinator().await.semaphore("one", LIMIT);
    let two = soon("free", one.acquire_many(2)).await.expect("acquired");
    let three = soon("the remaining permits are granted", other.acquire_many(3)).await.expect("acquired");
    assert!(two.is_held() && three.is_held());
    assert!(is_busy(one.try_acquire().await), "the limit is reached");
    drop((two, three));
    fixture.wait_until_empty().await;
}
