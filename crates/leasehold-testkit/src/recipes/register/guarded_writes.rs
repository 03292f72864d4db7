//! Cases for writes that require a held lock.

use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_core::register::VersionedValue;
use tokio::time::sleep;

use crate::fixture::{Fixture, QUIET_PERIOD, TEST_TIMEOUT, assert_fails, granted, joined, soon, spawn};
use crate::recipes::helpers::spawn_lock;

pub(super) async fn a_guarded_write_requires_holding_the_lock(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let register = coordinator.register("one");

    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let version = register.write_held(&guard, "held").await.expect("written");
    let next = register.compare_and_set_held(&guard, version, "still held").await.expect("written");
    assert_fails(register.compare_and_set_held(&guard, version, "stale").await, ErrorKind::Conflict);

    let expected = Some(VersionedValue { value: "still held".into(), version: next });
    // `before` lists the errors that are allowed until the holder learns of the loss.
    let refused = async |held: &leasehold_core::Held, before: &[ErrorKind]| {
        for write in 0..3 {
            let error = loop {
                let outcome = match write {
                    0 => register.write_held(held, "late").await.map(drop),
                    1 => register.compare_and_set_held(held, next, "late").await.map(drop),
                    _ => register.compare_and_set_held(held, 0, "late").await.map(drop),
                };
                let error = outcome.expect_err("lost");
                if !before.contains(&error.kind()) {
                    break error;
                }
            };
            assert_eq!((error.kind(), error.name()), (ErrorKind::Lost, Some("one")), "{error}");
            assert!(error.loss_reason().is_some(), "{error}");
        }
        assert_eq!(register.read().await.expect("read"), expected);
    };

    // The guard belongs to another coordinator.
    let foreign = other.mutex("theirs").lock().await.expect("locked");
    assert_fails(register.write_held(&foreign, "foreign").await, ErrorKind::InvalidArgument);
    assert_eq!(register.read().await.expect("read"), expected);

    // An administrator removes the entry. The holder may not have noticed yet.
    fixture.service.remove_queue(&fixture.path("one")).await;
    refused(&guard, &[]).await;

    // The lock is released.
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let held = guard.held();
    guard.release().await.expect("released");
    refused(&held, &[]).await;

    // The session ends. The holder may not have noticed yet. If the service also closes the
    // connection, a write in flight is indeterminate.
    let guard = coordinator.rw_lock("one").read().await.expect("locked");
    fixture.expire(&coordinator).await;
    refused(&guard, &[ErrorKind::Indeterminate]).await;
}

/// A holder writes in a loop and loses the lock. Then the next holder writes.
pub(super) async fn a_stale_holder_cannot_overwrite_a_newer_value(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;

    for round in 0..5_u32 {
        let guard = coordinator.mutex("one").lock().await.expect("locked");
        let register = coordinator.register("one");
        let held = guard.held();
        let writing = spawn(async move {
            loop {
                if let Err(error) = register.write_held(&held, "first").await {
                    return error;
                }
            }
        });

        let next = spawn_lock(other.mutex("one"));
        fixture.observer().await.wait_for_len("one", 2).await;
        sleep(Duration::from_millis(u64::from(round) * 3)).await;

        fixture.expire(&coordinator).await;
        let next = granted("the next waiter acquires", next).await;
        let version = other.register("one").write_held(&next, "second").await.expect("written");

        let error = joined("the first is refused", writing).await;
        // A reply may be lost with the session. If the write was applied, it came before the next
        // holder's write.
        assert!(matches!(error.kind(), ErrorKind::Lost | ErrorKind::Indeterminate), "{error}");

        sleep(QUIET_PERIOD / 10).await;
        let seen = other.register("one").read().await.expect("read");
        assert_eq!(seen, Some(VersionedValue { value: "second".into(), version }));
        next.release().await.expect("released");
    }
}

pub(super) async fn a_holder_can_write_during_a_shutdown(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");

    let waiting = spawn({
        let register = coordinator.register("two");
        async move { register.changed(0).await }
    });
    let working = spawn({
        let register = coordinator.register("one");
        async move {
            guard.cancellation_token().cancelled().await;
            register.write_held(&guard, "last word").await.expect("written");
            let seen = register.read().await.expect("read");
            guard.release().await.expect("released");
            seen
        }
    });

    soon("the shutdown waits for the work", coordinator.shutdown(TEST_TIMEOUT))
        .await
        .expect("the work has ended");
    let seen = working.await.expect("no panic").expect("written");
    assert_eq!(seen.value, "last word");
    assert_fails(waiting.await.expect("no panic"), ErrorKind::Closed);
    assert_fails(coordinator.register("one").write("too late").await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}
