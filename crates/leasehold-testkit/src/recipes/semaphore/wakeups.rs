//! Cases for wake-ups: a change wakes few waiters, and no waiter is missed.

use std::sync::Arc;

use leasehold_core::ErrorKind;
use leasehold_core::backend::{EnqueueStatus, KeyKind, Mode};
use tokio::sync::mpsc;

use super::sharing::{expect_granted, spawn_waiter};
use crate::contract::TestService;
use crate::fixture::{Fixture, WATCH_SETUP_TIME, soon, spawn, wait_until};
use crate::is_busy;
use crate::recipes::helpers::{ForeignEntry, assert_still_waiting};

pub(super) async fn a_release_wakes_at_most_two_waiters(service: Arc<dyn TestService>) {
    const WAITERS: usize = 50;
    const HANDOFFS: usize = 20;
    let fixture = Fixture::new(&service);
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let semaphore = coordinator.semaphore("one", 3);

    let mut holders = std::collections::VecDeque::new();
    for _ in 0..3 {
        holders.push_back(semaphore.acquire().await.expect("acquired"));
    }

    let (entered, mut permits) = mpsc::unbounded_channel();
    for _ in 0..WAITERS {
        let semaphore = semaphore.clone();
        let entered = entered.clone();
        spawn(async move {
            // After the last round, the receiver is closed and the permit is dropped.
            let _ = entered.send(semaphore.acquire().await.expect("acquired"));
        });
    }
    fixture.observer().await.wait_for_len_of(KeyKind::Semaphore, "one", WAITERS + 3).await;
    tokio::time::sleep(WATCH_SETUP_TIME).await;

    let before = counts.wake_ups();
    for _ in 0..HANDOFFS {
        let holder = holders.pop_front().expect("three hold");
        holder.release().await.expect("released");
        holders.push_back(soon("the next waiter acquires", permits.recv()).await.expect("a permit"));
    }

    let woken = counts.wake_ups() - before;
    // A waiter that is still reading the queue at its turn needs no wake-up.
    assert!(woken > 0, "wake-ups are counted");
    assert!(woken <= 2 * HANDOFFS, "only the follower of the queue is woken: {woken}");

    drop((holders, permits));
    fixture.wait_until_empty().await;
}

pub(super) async fn new_waiters_wake_only_the_first_waiter(service: Arc<dyn TestService>) {
    const NEWCOMERS: usize = 20;
    let fixture = Fixture::new(&service);
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let observer = fixture.observer().await;
    let semaphore = coordinator.semaphore("one", 2);

    let held = semaphore.acquire_many(2).await.expect("acquired");
    let mut waiting = Vec::new();
    for waiter in 0..20 {
        waiting.push(spawn_waiter(&observer, &semaphore, 1, waiter + 2).await);
    }
    tokio::time::sleep(WATCH_SETUP_TIME).await;

    let before = counts.wake_ups();
    let others = fixture.coordinator().await.semaphore("one", 2);
    for newcomer in 0..NEWCOMERS {
        waiting.push(spawn_waiter(&observer, &others, 1, newcomer + 22).await);
    }

    // Allow time for any further wake-ups.
    tokio::time::sleep(WATCH_SETUP_TIME).await;
    let woken = counts.wake_ups() - before;
    assert!(woken <= NEWCOMERS, "at most one wake-up per new waiter: {woken}");

    held.release().await.expect("released");
    for waiter in waiting {
        drop(expect_granted("all are granted", waiter).await);
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn one_release_admits_several_waiters_in_order(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let held = coordinator.semaphore("one", 6).acquire_many(6).await.expect("acquired");
    let mut waiting = Vec::new();
    for (place, count) in [1, 2, 1, 1, 3, 1].into_iter().enumerate() {
        let from = if place % 2 == 0 { &coordinator } else { &other };
        waiting.push(spawn_waiter(&observer, &from.semaphore("one", 6), count, place + 2).await);
    }

    held.release().await.expect("released");
    let mut permits = Vec::new();
    let mut rest = waiting.split_off(4);
    for waiter in waiting {
        permits.push(expect_granted("as many as fit are granted", waiter).await);
    }
    assert!(permits.iter().all(|permit| permit.is_held()));
    for waiter in &mut rest {
        assert_still_waiting("the limit was exceeded", waiter).await;
    }

    // The next waiter needs two more permits, which leaves none for the last waiter.
    permits.remove(1).release().await.expect("released");
    let last = rest.pop().expect("two wait");
    let large = expect_granted("the next in line fits", rest.pop().expect("two wait")).await;
    assert_eq!(large.count(), 3);

    large.release().await.expect("released");
    drop(expect_granted("the last waiter is granted", last).await);
    drop(permits);
    fixture.wait_until_empty().await;
}

pub(super) async fn one_release_admits_all_eligible_waiters_without_extra_writes(
    service: Arc<dyn TestService>,
) {
    const LIMIT: usize = 12;
    let fixture = Fixture::new(&service);
    let observer = fixture.observer().await;
    let queue = observer.queue_of(KeyKind::Semaphore, "one");
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let semaphores = coordinators.each_ref().map(|coordinator| coordinator.semaphore("one", LIMIT as u32));

    let held = semaphores[0].acquire_many(LIMIT as u32).await.expect("acquired");
    let mut waiting = Vec::new();
    for place in 0..=LIMIT {
        waiting.push(spawn_waiter(&observer, &semaphores[place % coordinators.len()], 1, place + 2).await);
    }
    let mut last = waiting.pop().expect("one waiter does not fit");
    let before = queue.entries().await.expect("listed");

    held.release().await.expect("released");
    let mut permits = Vec::new();
    for waiter in waiting {
        permits.push(expect_granted("each waiter that fits is granted", waiter).await);
    }
    assert_still_waiting("the limit was exceeded", &mut last).await;

    // Each write gives an entry a new version.
    observer.wait_for_len_of(KeyKind::Semaphore, "one", LIMIT + 1).await;
    assert_eq!(queue.entries().await.expect("listed"), before[1..], "no entry was written");

    drop(permits);
    drop(expect_granted("the last waiter is granted", last).await);
    fixture.wait_until_empty().await;
}

/// Only the earliest waiter of a session follows the queue, so the next must take over.
pub(super) async fn cancelled_or_evicted_waiters_do_not_stall_other_local_waiters(
    service: Arc<dyn TestService>,
) {
    let fixture = Fixture::new(&service);
    let observer = fixture.observer().await;
    let queue = observer.queue_of(KeyKind::Semaphore, "one");
    let holder = fixture.coordinator().await.semaphore("one", 1);
    let semaphore = fixture.coordinator().await.semaphore("one", 1);
    let held = holder.acquire().await.expect("acquired");

    let cancelled = spawn_waiter(&observer, &semaphore, 1, 2).await;
    let removed_first = spawn_waiter(&observer, &semaphore, 1, 3).await;
    let next = spawn_waiter(&observer, &semaphore, 1, 4).await;
    let removed_later = spawn_waiter(&observer, &semaphore, 1, 5).await;
    let entries = queue.entries().await.expect("listed");

    cancelled.abort();
    observer.wait_for_len_of(KeyKind::Semaphore, "one", 4).await;

    // Each waiter notices its own removal, and enqueues again.
    for removed in [&entries[2], &entries[4]] {
        queue.withdraw(removed.attempt, EnqueueStatus::Confirmed).await.expect("removed");
        let has_returned = async || {
            let now = queue.entries().await.expect("listed");
            now.len() == 4 && now.iter().all(|entry| entry.attempt != removed.attempt)
        };
        wait_until("the removed waiter enqueues again", has_returned).await;
    }

    held.release().await.expect("released");
    for waiter in [next, removed_first, removed_later] {
        drop(expect_granted("the waiters are granted in their new order", waiter).await);
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn a_cancelled_waiter_does_not_block_later_waiters(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let near = coordinator.semaphore("one", 3);
    let far = other.semaphore("one", 3);
    let held = near.acquire().await.expect("acquired");

    // The first waiter requests too many permits, and blocks smaller requests behind it.
    let large = spawn_waiter(&observer, &far, 3, 2).await;
    let first = spawn_waiter(&observer, &near, 1, 3).await;
    let middle = spawn_waiter(&observer, &far, 3, 4).await;
    let last = spawn_waiter(&observer, &near, 1, 5).await;

    large.abort();
    let first = expect_granted("the next waiter is granted", first).await;
    assert!(held.is_held() && !middle.is_finished() && !last.is_finished());

    middle.abort();
    let last = expect_granted("the last waiter is granted", last).await;
    assert!(held.is_held() && first.is_held());

    drop((held, first, last));
    fixture.wait_until_empty().await;
}

pub(super) async fn a_frozen_waiter_ties_up_only_its_own_permits(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let semaphore = coordinator.semaphore("one", 2);
    let held = semaphore.acquire_many(2).await.expect("acquired");
    // Simulate a frozen process whose entry is marked.
    let mode = Mode::Permits { count: 1, limit: 2, marked: true };
    let frozen = ForeignEntry::enqueue(observer.queue_of(KeyKind::Semaphore, "one"), mode).await;
    let behind = spawn_waiter(&observer, &semaphore, 1, 3).await;
    tokio::time::sleep(WATCH_SETUP_TIME).await;
    held.release().await.expect("released");
    let behind = expect_granted("the waiter does not depend on its predecessor", behind).await;
    assert!(is_busy(semaphore.try_acquire().await), "the frozen contender also has a permit");
    behind.release().await.expect("released");
    frozen.remove().await;
    drop(semaphore.try_acquire_many(2).await.expect("all permits are free"));
    fixture.wait_until_empty().await;
}

pub(super) async fn a_crashed_waiter_blocks_the_queue_only_until_it_expires(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_coordinator().await;
    let semaphore = coordinator.semaphore("one", 2);

    let held = semaphore.acquire_many(2).await.expect("acquired");
    let dying = killable.coordinator.semaphore("one", 2);
    let dead = spawn(async move { dying.acquire_many(2).await });
    observer.wait_for_len_of(KeyKind::Semaphore, "one", 2).await;
    let behind = spawn_waiter(&observer, &semaphore, 2, 3).await;

    killable.kill();
    let error = soon("the dead waiter's call fails", dead)
        .await
        .expect("no panic")
        .expect_err("the driver has stopped");
    assert_eq!(error.kind(), ErrorKind::DriverGone);

    held.release().await.expect("released");
    let behind = expect_granted("granted after the dead waiter expires", behind).await;
    behind.release().await.expect("released");
    fixture.wait_until_empty().await;
}
