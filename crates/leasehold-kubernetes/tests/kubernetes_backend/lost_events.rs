//! Watches that skip some events while they keep delivering others.

use leasehold::Coordinator;
use leasehold::admin::Recipe;
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_testkit::is_busy;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::fixture::*;

const MUTEXES: &str = "leasehold-locks-";

/// Waits until the session of `coordinator` has received or lost all earlier events.
async fn catch_up(coordinator: &Coordinator) {
    soon(coordinator.rw_lock("sync").write()).await.unwrap().release().await.unwrap();
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_lock_is_busy_even_if_the_watch_missed_its_holder() {
    let fixture = Fixture::new().await;
    let holder = fixture.coordinator().await;
    let contender = fixture.connect(fixture.via_gateway(), HOUR).await;
    let session = holder.status().borrow().session.clone().unwrap();
    fixture.gateway.drop_events_with(&[MUTEXES, &session]);

    let _first = holder.mutex("a").lock().await.unwrap();
    assert!(is_busy(contender.mutex("a").try_lock().await));

    let second = holder.mutex("b").lock().await.unwrap();
    let mut waiting = spawn_lock(contender.mutex("b"));
    until_queued(&holder, "b", 2).await;
    assert!(timeout(TTL / 2, &mut waiting).await.is_err(), "two holders");

    fixture.gateway.drop_events(false);
    let token = second.fencing_token();
    second.release().await.unwrap();
    assert!(granted(waiting).await.fencing_token() > token);
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_lock_is_free_even_if_the_watch_missed_its_release() {
    let fixture = Fixture::new().await;
    let holder = fixture.coordinator().await;
    let contender = fixture.connect(fixture.via_gateway(), HOUR).await;
    fixture.gateway.drop_events_with(&[MUTEXES, "DELETED"]);

    holder.mutex("a").lock().await.unwrap().release().await.unwrap();

    assert!(soon(contender.mutex("a").lock()).await.unwrap().is_held());
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn a_waiter_that_missed_its_own_removal_is_not_granted() {
    let fixture = Fixture::new().await;
    let holder = fixture.coordinator().await;
    let waiter = fixture.connect(fixture.via_gateway(), HOUR).await;
    let (guard, waiting) = busy_lock("a", &holder, &waiter).await;
    let is_stamped = |lease: &Value| lease.to_string().contains(r#"\"stamp\":{"#);
    until(async || fixture.leases("locks").await.iter().all(is_stamped)).await;
    let removed = fixture.leases("locks").await.remove(1);
    catch_up(&waiter).await;

    fixture.gateway.drop_events_with(&["DELETED", &path(&removed)[1..]]);
    fixture.delete(&removed).await;
    guard.release().await.unwrap();

    let next = granted(waiting).await;
    assert!(is_busy(holder.mutex("a").try_lock().await), "two holders");
    next.release().await.unwrap();
}

/// To the watch, such an entry looks like one that an edit has hidden for a while.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn an_entry_whose_creation_was_missed_is_not_removed() {
    let fixture = Fixture::new().await;
    let holder = fixture.coordinator().await;
    let observer = fixture.connect(fixture.via_gateway(), HOUR).await;
    fixture.gateway.drop_events_with(&[MUTEXES]);
    let _guard = holder.mutex("a").lock().await.unwrap();
    catch_up(&observer).await;

    fixture.gateway.drop_events(false);
    fixture.edit(&fixture.leases("locks").await[0], json!({"labels": {"team": "a"}})).await;

    // Listing the names also removes what is due for removal.
    assert_eq!(observer.admin().names(Recipe::Mutex, "").await.unwrap(), ["a"]);
    assert_eq!(fixture.leases("locks").await.len(), 1);
}
