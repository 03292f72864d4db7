//! Cases for cancellation and timeouts.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use leasehold_core::backend::KeyKind;
use tokio::task::JoinSet;

use super::sharing::{expect_granted, spawn_acquire, spawn_waiter};
use crate::contract::TestService;
use crate::fixture::{Fixture, SHORT_TIMEOUT, assert_timed_out, soon, spawn};
use crate::recipes::helpers;

pub(super) async fn a_cancelled_waiter_leaves_the_queue(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let semaphore = coordinator.semaphore("one", 3);
    let held = semaphore.acquire_many(2).await.expect("acquired");

    for _ in 0..5 {
        // Cancel both the first waiter and a later waiter.
        let first = spawn_waiter(&observer, &semaphore, 2, 2).await;
        let second = spawn_waiter(&observer, &semaphore, 3, 3).await;
        second.abort();
        observer.wait_for_len_of(KeyKind::Semaphore, "one", 2).await;
        first.abort();
        observer.wait_for_len_of(KeyKind::Semaphore, "one", 1).await;

        let one = semaphore.try_acquire().await.expect("no waiter remains");
        one.release().await.expect("released");
        observer.wait_for_len_of(KeyKind::Semaphore, "one", 1).await;
    }

    assert!(held.is_held());
    held.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_timed_out_waiter_leaves_the_queue(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let held = coordinator.semaphore("one", 3).acquire_many(2).await.expect("acquired");
    let semaphore = other.semaphore("one", 3);
    let waiting = spawn(async move { semaphore.try_acquire_many_for(3, SHORT_TIMEOUT).await });
    observer.wait_for_len_of(KeyKind::Semaphore, "one", 2).await;
    let behind = spawn_acquire(coordinator.semaphore("one", 3), 1);
    assert_timed_out(soon("the call times out", waiting).await.expect("no panic"));
    let behind = expect_granted("the next waiter is granted", behind).await;
    assert!(held.is_held() && behind.is_held());
    observer.wait_for_len_of(KeyKind::Semaphore, "one", 2).await;
    drop((held, behind));
    let free = other.semaphore("one", 3).try_acquire_for(Duration::from_secs(9)).await;
    free.expect("free").release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn timeouts_and_cancellations_leave_no_entries(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let mut workers = JoinSet::new();
    for process in 0..3 {
        let coordinator = fixture.coordinator().await;
        for task in 0..4 {
            let semaphore = coordinator.semaphore("one", 2);
            workers.spawn(async move {
                for round in 0..6_u64 {
                    let count = 1 + u32::try_from((process + task + round) % 2).expect("small");
                    let acquire_timeout = Duration::from_millis(3 * (1 + (task + round) % 5));
                    match (process + round) % 4 {
                        0 => drop(tokio::time::timeout(acquire_timeout, semaphore.acquire_many(count)).await),
                        1 => drop(semaphore.try_acquire_many_for(count, acquire_timeout).await),
                        2 => drop(semaphore.try_acquire_many(count).await),
                        _ => drop(
                            tokio::time::timeout(acquire_timeout, semaphore.with(|_held| async {})).await,
                        ),
                    }
                }
            });
        }
    }

    soon("all have ended", workers.join_all()).await;
    fixture.wait_until_empty().await;

    let all = fixture.coordinator().await.semaphore("one", 2).try_acquire_many(2).await;
    all.expect("everything is free").release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn acquire_can_be_dropped_at_every_poll(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let near = fixture.coordinator().await.semaphore("one", 4);
    let far = fixture.coordinator().await.semaphore("one", 4);
    let acquire = || {
        let near = near.clone();
        async move { near.acquire_many(3).await.expect("acquired") }.boxed()
    };
    let probe = || {
        let far = far.clone();
        async move { far.acquire_many(4).await.expect("acquired").release().await.expect("released") }.boxed()
    };
    let block = || {
        let far = far.clone();
        async move { far.acquire_many(2).await.expect("acquired") }.boxed()
    };
    helpers::assert_cancel_safe(&fixture, acquire, probe, block).await;
}
