//! The conformance suite for listing and deleting registers, counters, latches and barriers.
//!
//! The cases prove:
//!
//! * Stored names are listed by kind and prefix. Deleted names and refused writes leave no key.
//! * Waiters are notified of a deletion. Writes and deletions that expect an earlier version are
//!   rejected.
//! * Concurrent deletions never cause a counter increment to be lost or counted twice.
//! * A deletion is not fenced, but guarded writes stay fenced afterwards.
//! * A set barrier, a latch above zero and a double barrier with parties are not deleted.
//! * A slow waiter fails at a latch or barrier that was deleted, or deleted and created again.
//! * Damaged values and interrupted first writes can be deleted.

use futures::future::join_all;
use futures::{StreamExt, stream};
use leasehold_core::admin::Stored;
use leasehold_core::backend::KeyKind;
use leasehold_core::{Coordinator, Error, ErrorKind, OptionalExt};

use super::table;
use crate::fixture::{
    Fixture, assert_fails, assert_fails_for, granted, joined, next_matching, soon, spawn, wait_until,
    write_raw,
};

table! {
    stored_objects_can_be_listed_and_fully_deleted
    delete_wakes_watchers_and_invalidates_old_versions
    concurrent_deletes_do_not_lose_increments
    delete_needs_no_lock_but_stale_guarded_writes_still_fail
    a_rejected_first_write_does_not_create_a_key
    barriers_and_latches_in_use_are_not_deleted
    a_double_barrier_can_only_be_deleted_when_empty
    disconnected_waiters_fail_if_their_barrier_or_latch_is_deleted
    corrupt_values_and_placeholders_can_be_deleted
}

/// The kinds that [`delete`] supports.
const KINDS: [(Stored, KeyKind); 4] = [
    (Stored::Register, KeyKind::Register),
    (Stored::Barrier, KeyKind::Barrier),
    (Stored::Latch, KeyKind::Latch),
    (Stored::DoubleBarrier, KeyKind::DoubleBarrierRound),
];

/// Deletes a name from a listing without knowing its count or parties.
async fn delete(coordinator: &Coordinator, stored: Stored, name: &str) -> Result<bool, Error> {
    match stored {
        Stored::Barrier => coordinator.barrier(name).delete().await,
        Stored::Latch => coordinator.latch(name, 0).delete().await,
        Stored::DoubleBarrier => coordinator.double_barrier(name, 0).delete().await,
        _ => coordinator.register(name).delete().await,
    }
}

/// Asserts that the server has no key for any register.
async fn assert_nothing_stored(fixture: &Fixture, coordinator: &Coordinator) {
    let keys = fixture.service.list_keys(fixture.namespace.as_str()).await;
    for (stored, kind) in KINDS {
        assert_eq!(coordinator.admin().stored(stored, "").await.expect("listed"), [""; 0], "{stored}");
        let prefix = format!("{}/{}/", fixture.namespace.as_str(), kind.segment());
        assert!(!keys.iter().any(|key| key.contains(&prefix)), "{stored}: {keys:?}");
    }
}

async fn stored_objects_can_be_listed_and_fully_deleted(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let users: Vec<_> = (0..100).map(|user| format!("user/{user:02} ü%")).collect();

    let visits = stream::iter(&users).for_each_concurrent(10, async |user| {
        coordinator.counter(user).add(1).await.expect("added");
        coordinator.latch(user, 1).count_down().await.expect("counted");
        coordinator.barrier(user).set().await.expect("set");
        coordinator.barrier(user).lift().await.expect("lifted");
        coordinator.double_barrier(user, 1).enter().await.expect("entered").leave().await.expect("left");
    });
    soon("all users have stored data", visits).await;

    for (stored, _) in KINDS {
        let list = async |prefix| other.admin().stored(stored, prefix).await.expect("listed");
        assert_eq!(list("").await, users, "{stored}");
        assert_eq!(list("user/1").await, users[10..20], "{stored}");
        assert_eq!(list("users").await, [""; 0], "{stored}");

        let deletions = stream::iter(&users).for_each_concurrent(10, async |user| {
            assert!(delete(&other, stored, user).await.expect("deleted"), "{stored} {user}");
        });
        soon("all names are deleted", deletions).await;
        assert!(!delete(&coordinator, stored, &users[0]).await.expect("answered"), "{stored}");
        assert_fails_for(delete(&coordinator, stored, "").await, ErrorKind::InvalidName, "");
    }

    assert_nothing_stored(&fixture, &coordinator).await;
}

async fn delete_wakes_watchers_and_invalidates_old_versions(fixture: Fixture) {
    let (coordinator, calls) = fixture.counting_coordinator().await;
    let other = fixture.direct_coordinator().await;
    let mine = coordinator.register("one");
    let theirs = other.register("one");
    let mut watch = mine.watch().expect("a valid name");

    let mut versions = Vec::new();
    for is_conditional in [false, true, false] {
        let version = theirs.compare_and_set(0, "value").await.expect("no value");
        assert!(versions.iter().all(|old| *old < version), "{version} after {versions:?}");
        for old in versions.iter().chain(&[0]) {
            assert_fails(mine.compare_and_set(*old, "stale").await, ErrorKind::Conflict);
            assert_fails(mine.compare_and_delete(*old).await, ErrorKind::Conflict);
        }
        versions.push(version);

        let _ = next_matching(&mut watch, "the value", |seen| matches!(seen, Ok(Some(_)))).await;
        let waits = calls.register_waits();
        let register = mine.clone();
        let changed = spawn(async move { register.changed(version).await });
        wait_until("the wait has begun", async || calls.register_waits() > waits).await;

        if is_conditional {
            theirs.compare_and_delete(version).await.expect("deleted");
        } else {
            assert!(theirs.delete().await.expect("deleted"));
        }

        assert_eq!(granted("the deletion is reported", changed).await, None);
        assert_eq!(soon("the next item", watch.next()).await.expect("still open").expect("read"), None);
        assert_fails(mine.compare_and_set(version, "stale").await, ErrorKind::Conflict);
        assert_fails(mine.compare_and_delete(version).await, ErrorKind::Conflict);
        assert_nothing_stored(&fixture, &coordinator).await;
    }
}

async fn concurrent_deletes_do_not_lose_increments(fixture: Fixture) {
    const INCREMENTS: i64 = 15;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.direct_coordinator().await];

    let tasks = coordinators.iter().map(async |coordinator| {
        let register = coordinator.register("one");
        let mut taken = 0;
        for _ in 0..INCREMENTS {
            coordinator.counter("one").add(1).await.expect("added");
            let Some(seen) = register.read().await.expect("read") else { continue };
            let deleted = register.compare_and_delete(seen.version).await.optional().expect("answered");
            if deleted.is_some() {
                taken += String::from_utf8_lossy(&seen.value).parse::<i64>().expect("a number");
            }
        }
        taken
    });

    let taken: i64 = soon("all have counted", join_all(tasks)).await.into_iter().sum();
    let counter = coordinators[0].counter("one");
    assert_eq!((taken, counter.read().await.expect("read")), (3 * INCREMENTS, 0));

    assert_eq!(counter.add(5).await.expect("added"), 5);
    assert!(counter.delete().await.expect("deleted"));
    assert_eq!(counter.read().await.expect("read"), 0);
    assert_nothing_stored(&fixture, &coordinators[0]).await;
}

async fn delete_needs_no_lock_but_stale_guarded_writes_still_fail(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let register = coordinator.register("one");
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let stale = guard.held();
    let version = register.write_held(&stale, "first").await.expect("written");
    guard.release().await.expect("released");
    let next = other.mutex("one").lock().await.expect("locked");
    other.register("one").write_held(&next, "second").await.expect("written");
    assert_fails(register.compare_and_delete(version).await, ErrorKind::Conflict);
    assert!(register.delete().await.expect("deleted"));
    assert_fails(register.write_held(&stale, "late").await, ErrorKind::Lost);
    assert_fails(register.compare_and_set_held(&stale, 0, "late").await, ErrorKind::Lost);
    assert_nothing_stored(&fixture, &coordinator).await;
}

async fn a_rejected_first_write_does_not_create_a_key(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let register = coordinator.register("one");
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let large = || vec![b'x'; coordinator.capabilities().max_value_bytes];
    assert_fails(register.compare_and_set_held(&guard, 0, large()).await, ErrorKind::TooLarge);
    assert_nothing_stored(&fixture, &coordinator).await;
    assert_fails(register.update(|_| Some(large().into())).await, ErrorKind::TooLarge);
    assert_eq!(register.update(|_| None).await.expect("answered").written(), None);
    assert_fails(coordinator.counter("one").compare_and_set(1, 2).await, ErrorKind::Conflict);
    assert_eq!(coordinator.counter("one").add(0).await.expect("answered"), 0);
    assert!(!coordinator.latch("one", 1).reset().await.expect("answered"));
    assert_nothing_stored(&fixture, &coordinator).await;
}

async fn barriers_and_latches_in_use_are_not_deleted(fixture: Fixture) {
    let (coordinator, calls) = fixture.counting_coordinator().await;
    let other = fixture.direct_coordinator().await;
    let barrier = other.barrier("one");
    let latch = other.latch("one", 2);

    barrier.set().await.expect("set");
    assert_fails_for(barrier.delete().await, ErrorKind::InUse, "one");
    assert!(barrier.is_set().await.expect("read"));

    let waiter = coordinator.latch("one", 2);
    let waiting = spawn(async move { waiter.wait().await });
    wait_until("the waiter has created the latch", async || calls.register_waits() > 0).await;

    for remaining in [1, 0] {
        assert_fails_for(latch.delete().await, ErrorKind::InUse, "one");
        assert_fails_for(other.latch("one", 7).delete().await, ErrorKind::InUse, "one");
        assert!(!waiting.is_finished());
        assert_eq!(latch.count_down().await.expect("counted"), remaining);
    }

    granted("the waiter passes", waiting).await;
    assert!(latch.delete().await.expect("deleted"));
    assert_eq!(other.latch("one", 7).count_down().await.expect("a new latch"), 6);
}

async fn a_double_barrier_can_only_be_deleted_when_empty(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let barrier = coordinator.double_barrier("one", 2);
    let in_use = async || assert_fails_for(barrier.delete().await, ErrorKind::InUse, "one");

    for leaves in [true, false, true] {
        let party = barrier.clone();
        let first = spawn(async move { party.enter().await });
        observer.wait_for_len_of(KeyKind::DoubleBarrier, "one", 1).await;
        in_use().await;

        let second = soon("both enter", barrier.enter()).await.expect("entered");
        let first = granted("both enter", first).await;
        assert_eq!((first.round(), second.round()), (1, 1), "the numbers restart");
        in_use().await;

        if leaves {
            let leaving = spawn(first.leave());
            in_use().await;
            soon("both leave", second.leave()).await.expect("left");
            joined("both leave", leaving).await.expect("left");
        } else {
            drop((first, second));
        }

        observer.wait_for_len_of(KeyKind::DoubleBarrier, "one", 0).await;
        assert!(barrier.delete().await.expect("deleted"));
        assert_nothing_stored(&fixture, &coordinator).await;
    }
}

async fn disconnected_waiters_fail_if_their_barrier_or_latch_is_deleted(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let (coordinator, calls) = fixture.counting_coordinator().await;
    let other = fixture.direct_coordinator().await;
    let editor = fixture.direct_session().await;

    let mut waiting = Vec::new();
    for name in ["deleted", "recreated"] {
        other.barrier(name).set().await.expect("set");
        let barrier = coordinator.barrier(name);
        let latch = coordinator.latch(name, 1);
        waiting
            .extend([spawn(async move { barrier.wait().await }), spawn(async move { latch.wait().await })]);
    }
    wait_until("all waits have begun", async || calls.register_waits() >= 4).await;

    fixture.service.cut().await;
    // Simulate data loss: the registers vanish without ever opening.
    for name in ["deleted", "recreated"] {
        for path in [KeyKind::Barrier, KeyKind::Latch].map(|kind| fixture.path_of(kind, name)) {
            let version = editor.read(&path).await.expect("read").expect("stored").version;
            editor.delete(&path, version).await.expect("deleted");
        }
    }

    other.barrier("recreated").set().await.expect("set");
    other.latch("recreated", 3).count_down().await.expect("counted");
    fixture.service.heal().await;

    for waiting in waiting {
        assert_fails(joined("the wait ends", waiting).await, ErrorKind::Indeterminate);
    }
    for stored in [Stored::Barrier, Stored::Latch] {
        assert_eq!(other.admin().stored(stored, "").await.expect("listed"), ["recreated"]);
    }
}

async fn corrupt_values_and_placeholders_can_be_deleted(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let editor = fixture.direct_session().await;
    let placeholder = &b"leasehold/1 reserved\n"[..];
    for (stored, kind) in KINDS {
        for content in [&b""[..], b"\xff\n", b"leasehold/1\nround=x", placeholder] {
            write_raw(&editor, &fixture.path_of(kind, "one"), content).await;
            assert_eq!(coordinator.admin().stored(stored, "").await.expect("listed"), ["one"]);
            let had_value = delete(&coordinator, stored, "one").await.expect("deleted");
            assert_eq!(had_value, content != placeholder, "{stored}: {content:?}");
        }
    }
    assert_nothing_stored(&fixture, &coordinator).await;
    write_raw(&editor, &fixture.path_of(KeyKind::Register, "one"), placeholder).await;
    let register = coordinator.register("one");
    assert_eq!(register.read().await.expect("read"), None);
    register.compare_and_set(0, "first").await.expect("answered");
}
