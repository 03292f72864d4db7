//! Cases for FIFO order with different permit counts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::OptionalExt;
use leasehold_core::backend::KeyKind;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::sharing::{expect_granted, spawn_waiter};
use crate::contract::TestService;
use crate::fixture::{Fixture, soon, spawn};
use crate::is_busy;
use crate::recipes::helpers::assert_still_waiting;

pub(super) async fn waiters_acquire_in_fifo_order(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let observer = fixture.observer().await;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let held = coordinators[0].semaphore("one", 3).acquire_many(3).await.expect("acquired");

    let (entered, mut order) = mpsc::unbounded_channel();
    // No two neighbours fit within the limit together, so the grants are sequential.
    let counts = [2, 2, 3, 1, 3, 2, 2, 3, 1];
    for (place, count) in counts.into_iter().enumerate() {
        let semaphore = coordinators[place % 3].semaphore("one", 3);
        let entered = entered.clone();
        spawn(async move {
            let permit = semaphore.acquire_many(count).await.expect("acquired");
            entered.send(place).expect("the receiver is alive");
            permit.release().await.expect("released");
        });
        observer.wait_for_len_of(KeyKind::Semaphore, "one", place + 2).await;
    }

    held.release().await.expect("released");
    for place in 0..counts.len() {
        assert_eq!(soon("the next waiter acquires", order.recv()).await, Some(place));
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn a_large_request_is_not_overtaken(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let near = coordinator.semaphore("one", 3);
    let far = other.semaphore("one", 3);

    let held = near.acquire().await.expect("acquired");
    let mut large = spawn_waiter(&observer, &far, 3, 2).await;
    let mut small = spawn_waiter(&observer, &near, 1, 3).await;
    let mut last = spawn_waiter(&observer, &far, 2, 4).await;

    // Two permits are free, but the large request is first in the queue.
    for semaphore in [&near, &far] {
        assert!(is_busy(semaphore.try_acquire().await));
    }
    assert_still_waiting("a small request overtook a large one", &mut small).await;
    assert!(!large.is_finished());

    held.release().await.expect("released");
    let large_permit = soon("the large request is granted first", &mut large).await.expect("no panic");
    assert_still_waiting("granted without a free permit", &mut small).await;
    assert_still_waiting("granted without a free permit", &mut last).await;

    large_permit.release().await.expect("released");
    let small = expect_granted("both fit", small).await;
    let last = expect_granted("both fit", last).await;
    assert!(small.is_held() && last.is_held() && small.fencing_token() < last.fencing_token());
    drop((small, last));
    fixture.wait_until_empty().await;
}

pub(super) async fn small_requests_do_not_starve_a_large_one(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let done = Arc::new(AtomicBool::new(false));

    let mut workers = JoinSet::new();
    for _ in 0..2 {
        let coordinator = fixture.coordinator().await;
        for _ in 0..3 {
            let semaphore = coordinator.semaphore("one", 4);
            let done = done.clone();
            workers.spawn(async move {
                let mut tokens = Vec::new();
                while !done.load(Ordering::SeqCst) {
                    let permit = semaphore.acquire().await.expect("acquired");
                    tokens.push((permit.fencing_token(), done.load(Ordering::SeqCst)));
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    permit.release().await.expect("released");
                }
                tokens
            });
        }
    }

    // This permit blocks the large request until all workers wait behind it.
    let first = coordinator.semaphore("one", 4).acquire().await.expect("acquired");
    let large = spawn_waiter(&observer, &coordinator.semaphore("one", 4), 4, 8).await;

    first.release().await.expect("released");
    let large = expect_granted("the large request is granted", large).await;
    done.store(true, Ordering::SeqCst);
    let token = large.fencing_token();
    large.release().await.expect("released");

    for tokens in soon("the small requests continue", workers.join_all()).await {
        for (small, after) in tokens {
            assert_eq!(small > token, after, "{small:?} and {token:?} were not granted in token order");
        }
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn try_acquire_returns_busy_when_permits_run_out(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];

    for round in 0..10 {
        let name = format!("round {round}");
        // Six concurrent calls each request two of the four permits.
        let tries = [&coordinators[..], &coordinators[..]].concat().into_iter().map(|coordinator| {
            let semaphore = coordinator.semaphore(&name, 4);
            spawn(async move { semaphore.try_acquire_many(2).await })
        });
        let mut permits = Vec::new();
        for tried in tries.collect::<Vec<_>>() {
            permits.extend(
                soon("`try_acquire_many` returns", tried)
                    .await
                    .expect("no panic")
                    .optional()
                    .expect("answered"),
            );
        }
        assert_eq!(permits.len(), 2, "the limit is reached and not exceeded");

        let before = fixture.list_keys().await.len();
        for coordinator in &coordinators {
            assert!(is_busy(coordinator.semaphore(&name, 4).try_acquire().await));
            let acquire_timeout = Duration::ZERO;
            assert!(is_busy(coordinator.semaphore(&name, 4).try_acquire_for(acquire_timeout).await));
        }
        assert_eq!(fixture.list_keys().await.len(), before, "a `Busy` result leaves no entry");

        for permit in permits {
            permit.release().await.expect("released");
        }
        let all = coordinators[1].semaphore(&name, 4).try_acquire_many(4).await;
        all.expect("everything is free again").release().await.expect("released");
    }

    fixture.wait_until_empty().await;
}
