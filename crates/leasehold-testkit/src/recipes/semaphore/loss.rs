//! Cases with lost sessions and service outages.

use std::sync::Arc;

use leasehold_core::backend::KeyKind;
use leasehold_core::{ErrorKind, LossReason};

use super::sharing::{expect_granted, spawn_acquire, spawn_waiter};
use crate::contract::TestService;
use crate::fixture::{Fixture, TEST_TIMEOUT, soon, spawn};
use crate::is_busy;
use crate::recipes::helpers::{ConcurrencyCounter, assert_still_waiting};

pub(super) async fn a_lost_session_returns_its_permits(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let lost =
        [coordinator.semaphore("one", 3).acquire().await, coordinator.semaphore("one", 3).acquire().await];
    let lost = lost.map(|permit| permit.expect("acquired"));
    let kept = other.semaphore("one", 3).acquire().await.expect("acquired");
    let waiting = spawn_waiter(&observer, &other.semaphore("one", 3), 2, 4).await;

    fixture.expire(&coordinator).await;
    let waited = expect_granted("both permits came back", waiting).await;
    assert!(kept.is_held() && waited.is_held());
    for permit in lost {
        soon("the loss is reported", permit.lost()).await;
        assert!(!permit.is_held());
        assert!(permit.release().await.expect_err("lost").loss_reason().is_some());
    }

    drop((kept, waited));
    fixture.wait_until_empty().await;
}

pub(super) async fn permits_are_freed_after_their_holder_crashes(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let mut killable = fixture.killable_coordinator().await;
    let dead = killable.coordinator.semaphore("one", 3).acquire_many(2).await.expect("acquired");
    let waiting = spawn_waiter(&observer, &coordinator.semaphore("one", 3), 3, 2).await;
    killable.kill();
    assert_eq!(soon("the loss is reported", dead.lost()).await, LossReason::DriverGone);
    let all = expect_granted("the service frees the permits", waiting).await;
    assert!(all.fencing_token() > dead.fencing_token());
    all.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_waiter_requeues_after_its_session_expires(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let observer = fixture.observer().await;
    let holder = fixture.coordinator().await;
    let loser = fixture.coordinator().await;
    let later = fixture.coordinator().await;

    let held = holder.semaphore("one", 2).acquire_many(2).await.expect("acquired");
    let losing = spawn_waiter(&observer, &loser.semaphore("one", 2), 1, 2).await;
    let behind = spawn_waiter(&observer, &later.semaphore("one", 2), 2, 3).await;

    let mut sessions = loser.status();
    let lost = sessions.borrow_and_update().session.clone();
    fixture.expire(&loser).await;
    soon("the next session", sessions.wait_for(|s| s.session.is_some() && s.session != lost))
        .await
        .expect("open");
    observer.wait_for_len_of(KeyKind::Semaphore, "one", 3).await;

    held.release().await.expect("released");
    let behind = expect_granted("the next waiter is granted", behind).await;
    assert!(!losing.is_finished(), "the waiter lost its position");

    behind.release().await.expect("released");
    let last = expect_granted("the waiter eventually acquires", losing).await;
    assert!(last.is_held());
    last.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn permits_can_be_acquired_after_a_long_outage(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_expiry();
    let coordinator = fixture.coordinator().await;
    let semaphore = coordinator.semaphore("one", 2);
    let held = semaphore.acquire().await.expect("acquired");
    service.cut().await;
    assert_eq!(soon("the local deadline", held.lost()).await, LossReason::DeadlinePassed);
    let during = semaphore.try_acquire_for(service.ttl() / 4).await.expect_err("no reply");
    assert_eq!(during.kind(), ErrorKind::Unavailable, "{during}");
    // Start acquiring during the partition.
    let waiting = spawn_acquire(semaphore.clone(), 2);
    service.heal().await;
    let all = expect_granted("in the next session", waiting).await;
    assert!(all.is_held() && all.fencing_token() > held.fencing_token());
    all.release().await.expect("released");
    assert!(held.release().await.expect_err("lost").loss_reason().is_some());
    fixture.wait_until_empty().await;
}

pub(super) async fn waiters_survive_a_server_restart(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_disconnects();
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let concurrency = ConcurrencyCounter::new(3);

    let held = coordinators[0].semaphore("one", 3).acquire_many(3).await.expect("acquired");
    let waiting: Vec<_> = (0..6)
        .map(|waiter| {
            let semaphore = coordinators[waiter % 3].semaphore("one", 3);
            let concurrency = concurrency.clone();
            let count = 1 + waiter as u32 % 3;
            spawn(async move {
                let permit = semaphore.acquire_many(count).await.expect("acquired");
                drop(concurrency.enter(&permit, count));
                // The restart may end the session. Only progress matters here.
                let _ = permit.release().await;
            })
        })
        .collect();
    fixture.observer().await.wait_for_len_of(KeyKind::Semaphore, "one", 7).await;

    service.restart().await;
    let _ = held.release().await;
    for waiter in waiting {
        soon("every waiter is granted", waiter).await.expect("no panic");
    }

    let all =
        soon("free again", coordinators[0].semaphore("one", 3).acquire_many(3)).await.expect("acquired");
    all.release().await.expect("released");
    for coordinator in &coordinators {
        coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn a_permit_is_never_returned_twice(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let near = coordinator.semaphore("one", 3);
    let far = other.semaphore("one", 3);

    // Release a permit after losing it.
    let lost = near.acquire().await.expect("acquired");
    let kept = far.acquire_many(2).await.expect("acquired");
    fixture.expire(&coordinator).await;
    soon("the loss is reported", lost.lost()).await;
    let third = soon("the lost permit is free again", far.acquire()).await.expect("acquired");
    assert!(lost.release().await.expect_err("lost").loss_reason().is_some());

    let mut waiting = spawn_acquire(near.clone(), 1);
    assert_still_waiting("a lost permit was given back twice", &mut waiting).await;
    third.release().await.expect("released");
    let released = expect_granted("given back once", waiting).await;
    released.release().await.expect("released");

    // Drop a permit after losing it.
    let dropped = near.acquire().await.expect("acquired");
    fixture.expire(&coordinator).await;
    soon("the loss is reported", dropped.lost()).await;
    drop(dropped);
    let again = soon("a permit is free", near.acquire()).await.expect("acquired");
    assert!(is_busy(far.try_acquire().await), "no second permit is free");
    assert!(kept.is_held() && again.is_held());

    kept.release().await.expect("released");
    assert!(is_busy(far.try_acquire_many(3).await), "two are free, and not three");
    drop(again);
    drop(soon("all are free", far.acquire_many(3)).await.expect("acquired"));
    fixture.wait_until_empty().await;
}
