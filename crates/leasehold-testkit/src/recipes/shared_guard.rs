//! The conformance suite for shared guards.
//!
//! The cases prove:
//!
//! * The lock is released exactly once, when the last share is released or dropped. This also holds
//!   for concurrent releases.
//! * The only remaining share can be unwrapped into the guard.
//! * If the lock is lost, every share sees it and every release reports it.
//! * Sharing does not make the lock reentrant.
//! * Read guards, write guards and multi-lock guards can be shared too.

use std::sync::Arc;

use leasehold_core::composite::MultiLock;
use leasehold_core::{Guard, MutexGuard, SharedGuard};

use super::table;
use crate::fixture::{Fixture, soon, spawn};
use crate::is_busy;

table! {
    releasing_the_last_clone_frees_the_lock
    dropping_the_last_clone_frees_the_lock
    releasing_all_clones_concurrently_frees_the_lock
    try_unwrap_succeeds_only_for_the_last_clone
    lock_loss_is_reported_to_all_clones
    sharing_a_guard_does_not_make_the_lock_reentrant
    read_write_and_multi_lock_guards_can_be_shared
}

async fn releasing_the_last_clone_frees_the_lock(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let first = coordinator.mutex("one").lock().await.expect("locked").share();
    let second = first.clone();
    let third = first.clone();
    let held = third.held();
    assert!(first.fencing_token() == second.fencing_token() && third.name() == "one");
    first.release().await.expect("two shares remain");
    third.with(async |_| ()).await.expect("a share remains");
    assert!(second.is_held() && held.is_held());
    assert!(is_busy(other.mutex("one").try_lock().await));
    second.release().await.expect("released");
    assert!(!held.is_held());
    assert!(!is_busy(other.mutex("one").try_lock().await), "the lock is free after the release");
    fixture.wait_until_empty().await;
}

async fn dropping_the_last_clone_frees_the_lock(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let first = coordinator.mutex("one").lock().await.expect("locked").share();
    let second = first.clone();
    drop(first);
    // Dropping the unpolled future drops the share.
    let third = second.clone();
    drop(third.release());
    assert!(second.is_held());
    let held = second.held();
    drop(second);
    assert!(!held.is_held());
    fixture.wait_until_empty().await;
}

async fn releasing_all_clones_concurrently_frees_the_lock(fixture: Fixture) {
    const SHARES: usize = 8;
    let mutex = fixture.coordinator().await.mutex("one");

    for _ in 0..20 {
        let shared = soon("the round before has ended", mutex.lock()).await.expect("locked").share();
        let start = Arc::new(tokio::sync::Barrier::new(SHARES + 1));
        let tasks: Vec<_> = (0..SHARES)
            .map(|_| {
                let shared = shared.clone();
                let start = start.clone();
                spawn(async move {
                    start.wait().await;
                    shared.release().await.expect("nothing was lost")
                })
            })
            .collect();

        // Drop before the tasks start. Otherwise this share could be the last.
        drop(shared);
        start.wait().await;
        for task in tasks {
            task.await.expect("no panic");
        }
        assert!(fixture.list_keys().await.is_empty(), "the last release waits for the service");
    }
}

async fn try_unwrap_succeeds_only_for_the_last_clone(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let first = coordinator.mutex("one").lock().await.expect("locked").share();
    let second = first.clone();
    let first = first.try_unwrap().expect_err("another share exists");
    drop(second);
    let guard: MutexGuard = first.try_unwrap().expect("alone");
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}

async fn lock_loss_is_reported_to_all_clones(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let first = coordinator.mutex("one").lock().await.expect("locked").share();
    let second = first.clone();
    fixture.expire(&coordinator).await;
    soon("the loss is reported", second.lost()).await;
    assert!(!first.is_held() && !second.is_held() && !first.clone().is_held());
    assert!(first.release().await.expect_err("lost").loss_reason().is_some());
    assert!(second.release().await.expect_err("lost").loss_reason().is_some());
    fixture.wait_until_empty().await;
}

async fn sharing_a_guard_does_not_make_the_lock_reentrant(fixture: Fixture) {
    let mutex = fixture.coordinator().await.mutex("one");
    let shared = mutex.lock().await.expect("locked").share();
    let share = shared.clone();
    assert!(is_busy(mutex.try_lock().await), "the lock is not reentrant");
    drop((shared, share));
    fixture.wait_until_empty().await;
}

async fn read_write_and_multi_lock_guards_can_be_shared(fixture: Fixture) {
    /// Clones, unwraps and releases a share of any guard type.
    async fn pass_around<G: Guard>(shared: SharedGuard<G>) {
        let passed = shared.clone();
        let shared = shared.try_unwrap().expect_err("another share exists");
        spawn(async { drop(passed) }).await.expect("no panic");
        let Ok(guard) = shared.try_unwrap() else { panic!("alone") };
        guard.release().await.expect("released");
    }

    let coordinator = fixture.coordinator().await;
    let lock = coordinator.rw_lock("one");
    pass_around(lock.read().await.expect("locked").share()).await;
    pass_around(lock.write().await.expect("locked").share()).await;

    let multi = MultiLock::new().member("a", coordinator.mutex("one")).member("a", coordinator.mutex("two"));
    let shared = multi.lock().await.expect("locked").share();
    assert_eq!(shared.members().len(), 2);
    let held = shared.held();
    pass_around(shared).await;
    assert!(!held.is_held());
    fixture.wait_until_empty().await;
}
