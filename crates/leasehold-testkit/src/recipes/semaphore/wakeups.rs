//! Cases for wake-ups: a change wakes few waiters, and no waiter is missed.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_core::backend::{KeyKind, Mode};
use tokio::sync::mpsc;

use super::sharing::{expect_granted, spawn_waiter};
use crate::contract::TestService;
use crate::fixture::{Fixture, WATCH_SETUP_TIME, soon, spawn};
use crate::recipes::common::{ForeignEntry, assert_still_waiting};

pub(super) async fn a_release_wakes_two_at_most(service: Arc<dyn TestService>) {
    const WAITERS: usize = 50;
    const HANDOFFS: usize = 20;
    let fixture = Fixture::new(&service);
    let (node, counts) = fixture.counting_node().await;
    let semaphore = node.semaphore("one", 3);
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
        holders.push_back(soon("the next is granted", permits.recv()).await.expect("a permit"));
    }
    let woken = counts.wake_ups() - before;
    // A waiter that is still reading the queue at its turn needs no wake-up.
    assert!(woken > 0, "wake-ups are counted");
    // Only on ZooKeeper, an announcement replaces a node. On a busy machine, the next waiter is
    // notified while its replica still has the old node, and is woken again. Queue 4 allows this
    // early wake-up.
    let early = if service.name() == "zookeeper" { HANDOFFS } else { 0 };
    assert!(woken <= 2 * HANDOFFS + early, "only the granted waiter and its successor are woken: {woken}");
    drop((holders, permits));
    fixture.wait_until_empty().await;
}

pub(super) async fn new_waiters_wake_only_the_first_waiter(service: Arc<dyn TestService>) {
    const NEWCOMERS: usize = 20;
    let fixture = Fixture::new(&service);
    let (node, counts) = fixture.counting_node().await;
    let observer = fixture.observer().await;
    let semaphore = node.semaphore("one", 2);
    let held = semaphore.acquire_many(2).await.expect("acquired");
    let mut waiting = Vec::new();
    for waiter in 0..20 {
        waiting.push(spawn_waiter(&observer, &semaphore, 1, waiter + 2).await);
    }
    tokio::time::sleep(WATCH_SETUP_TIME).await;
    let before = counts.wake_ups();
    let others = fixture.node().await.semaphore("one", 2);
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

pub(super) async fn one_release_grants_several_waiters_in_order(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;
    let held = node.semaphore("one", 6).acquire_many(6).await.expect("acquired");
    let mut waiting = Vec::new();
    for (place, count) in [1, 2, 1, 1, 3, 1].into_iter().enumerate() {
        let from = if place % 2 == 0 { &node } else { &other };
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
        assert_still_waiting("more than fit are granted", waiter).await;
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

pub(super) async fn a_cancelled_waiter_does_not_block_later_waiters(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;
    let near = node.semaphore("one", 3);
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
    // `last` waits for the announcement of `middle`, and now gets a new predecessor.
    middle.abort();
    let last = expect_granted("the last waiter is granted", last).await;
    assert!(held.is_held() && first.is_held());
    drop((held, first, last));
    fixture.wait_until_empty().await;
}

pub(super) async fn a_frozen_predecessor_only_delays_the_grant(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    // A waiter reads the queue again within half of its TTL.
    let builder = fixture.builder().ttl(Duration::from_secs(15));
    let node = soon("a session is opened", builder.connect()).await.expect("the service is reached");
    let observer = fixture.observer().await;
    let semaphore = node.semaphore("one", 2);
    let held = semaphore.acquire_many(2).await.expect("acquired");
    // Simulate a process that freezes at its grant and never announces the grant.
    let mode = Mode::Permits { count: 1, limit: 2, granted: false };
    let frozen = ForeignEntry::enqueue(observer.queue_of(KeyKind::Semaphore, "one"), mode).await;
    let behind = spawn_waiter(&observer, &semaphore, 1, 3).await;
    tokio::time::sleep(WATCH_SETUP_TIME).await;
    held.release().await.expect("released");
    let behind = expect_granted("the waiter reads the queue again without a notification", behind).await;
    assert!(
        semaphore.try_acquire().await.expect("answered").is_none(),
        "the frozen contender also has a permit"
    );
    behind.release().await.expect("released");
    frozen.remove().await;
    drop(semaphore.try_acquire_many(2).await.expect("answered").expect("all permits are free"));
    fixture.wait_until_empty().await;
}

pub(super) async fn a_dead_predecessor_only_delays_the_grant(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_node().await;
    let semaphore = node.semaphore("one", 2);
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
