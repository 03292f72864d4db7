//! The event for a change that reconciliation finds before its notification arrives.

use std::time::Duration;

use tokio::time::sleep;
use tracing::Level;

use crate::fixture::{TTL, TestService};

const EVENT: &str = "change reconciled";

#[tokio::test(start_paused = true)]
async fn a_missed_release_is_logged_but_a_notified_one_is_not() {
    let test_service = TestService::new();
    let link = test_service.service.backend();
    let holder = test_service.coordinator().await.mutex("cache/users");
    let waiter = test_service.connect(link.clone()).await.mutex("cache/users");
    let hand_over = async || {
        let guard = holder.lock().await.unwrap();
        let release = async {
            sleep(TTL).await;
            guard.release().await.unwrap();
        };
        let (next, ()) = tokio::join!(waiter.lock(), release);
        next.unwrap().release().await.unwrap();
        sleep(TTL).await;
    };

    hand_over().await;
    assert!(test_service.trace.events(EVENT).is_empty());

    link.drop_notifications();
    hand_over().await;

    let event = test_service.trace.event(EVENT);
    let fields = ["lock", "kind", "backend"].map(|field| &*event.fields[field]);
    assert_eq!((event.level, fields), (Level::DEBUG, ["cache/users", "locks", "memory"]));
}

#[tokio::test(start_paused = true)]
async fn a_missed_removal_of_a_held_entry_is_logged() {
    let test_service = TestService::new();
    let link = test_service.service.backend();
    let guard = test_service.connect(link.clone()).await.mutex("one").lock().await.unwrap();
    sleep(Duration::from_secs(2)).await;

    link.drop_notifications();
    test_service.remove_entries("one");
    guard.lost().await;

    assert_eq!(test_service.trace.event(EVENT).fields["lock"], "one");
}

#[tokio::test(start_paused = true)]
async fn waiters_that_every_round_wakes_are_not_logged() {
    let test_service = TestService::new();
    let holder = test_service.coordinator().await;
    let waiter = test_service.coordinator().await;
    let _permits = holder.semaphore("one", 2).acquire_many(2).await.unwrap();
    holder.barrier("one").set().await.unwrap();

    let semaphore = waiter.semaphore("one", 2);
    let barrier = waiter.barrier("one");
    let (acquired, passed) = tokio::join!(semaphore.try_acquire_for(TTL * 3), barrier.wait_for(TTL * 3));

    assert!(acquired.is_err() && passed.is_err());
    assert!(test_service.trace.events(EVENT).is_empty());
}
