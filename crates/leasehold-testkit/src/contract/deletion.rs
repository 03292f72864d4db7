//! Cases for deleting registers.
//!
//! An *incarnation* of a register lasts from when it is created until it is next deleted.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::{
    BackendErrorKind, DeleteOutcome, KeyKind, KeyPath, Mode, RegisterWrite, RegisterWriteOutcome, Session,
};
use leasehold_core::register::VersionedValue;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::guarded_writes::{guarded, place};
use super::queue_client::*;
use super::registers::{apply, put, read, wait_for_new_version};

pub(super) async fn try_delete(
    session: &Arc<dyn Session>,
    register: &KeyPath,
    version: u64,
) -> DeleteOutcome {
    soon("a deletion finishes", session.delete(register, version)).await.expect("the request succeeds")
}

pub(super) async fn delete(session: &Arc<dyn Session>, register: &KeyPath, version: u64) {
    assert_eq!(try_delete(session, register, version).await, DeleteOutcome::Deleted, "{register}");
}

/// Creates a register with two writes, and returns both versions.
async fn write_twice(session: &Arc<dyn Session>, register: &KeyPath) -> [u64; 2] {
    let first = apply(session, register, write("first", Some(0))).await;
    [first, apply(session, register, write("second", Some(first))).await]
}

pub(super) async fn delete_requires_the_current_version(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let absurd = [0, u64::from(u32::MAX), 1 << 32, 1 << 53, (1 << 63) - 1, 1 << 63, u64::MAX];

    for kind in KeyKind::REGISTERS {
        let register = fixture.path_of(kind, "r");
        for version in [0, 1, u64::MAX] {
            assert_eq!(try_delete(&session, &register, version).await, DeleteOutcome::VersionDiffers);
        }

        let [first, version] = write_twice(&session, &register).await;
        let near = [first, version + 1, version + (1 << 32)];
        for wrong in absurd.into_iter().chain(near) {
            assert_eq!(
                try_delete(&session, &register, wrong).await,
                DeleteOutcome::VersionDiffers,
                "{wrong}"
            );
        }
        assert_eq!(read(&session, &register).await, Some(VersionedValue { value: "second".into(), version }));

        // This session has never read the register.
        delete(&other, &register, version).await;
        for session in [&session, &other] {
            assert_eq!(try_delete(session, &register, version).await, DeleteOutcome::VersionDiffers);
            let late = put(session, &register, write("late", Some(version))).await;
            assert_eq!(late, RegisterWriteOutcome::VersionDiffers);
            assert_eq!(read(session, &register).await, None);
        }
    }
}

pub(super) async fn versions_increase_across_deletions(fixture: Fixture) {
    let sessions = [fixture.session().await, fixture.session().await];
    let register = fixture.register("r");

    let mut last = 0;
    for (round, writes) in [5, 1, 3, 1, 1, 2].into_iter().enumerate() {
        let session = &sessions[round % 2];
        for done in 0..writes {
            let if_version = (round % 3 == 0).then_some(if done == 0 { 0 } else { last });
            let version = apply(session, &register, write("value", if_version)).await;
            assert!(version > last, "{version} after {last}");
            last = version;
        }
        delete(&sessions[round / 3], &register, last).await;
    }

    for session in sessions {
        session.close().await;
    }
    let version = apply(&fixture.session().await, &register, write("value", Some(0))).await;
    assert!(version > last, "{version} after {last}, in a namespace without data");
}

/// Tries a deleted incarnation's versions on a new incarnation with the same number of writes. The
/// writes are based on `template`.
async fn assert_earlier_versions_fail(fixture: &Fixture, template: RegisterWrite) {
    let stale = fixture.session().await;
    let other = fixture.session().await;
    let stale_write = |version| RegisterWrite { if_version: Some(version), ..template.clone() };

    // A rejected request may refresh a session's cache, so each first request gets its own
    // register.
    for knowledge in ["written", "read", "watched", "deleted", "none"] {
        for deletes_first in [false, true] {
            let register = fixture.register(&format!("{knowledge} {deletes_first}"));
            let writer = if knowledge == "written" { &stale } else { &other };
            let [first, second] = write_twice(writer, &register).await;
            match knowledge {
                "read" => drop(read(&stale, &register).await),
                "watched" => assert_eq!(wait_for_new_version(&stale, &register, 0).await, second),
                _ => {}
            }

            delete(if knowledge == "deleted" { &stale } else { &other }, &register, second).await;
            let [_, version] = write_twice(&other, &register).await;

            for old in [second, first] {
                for deletes in [deletes_first, !deletes_first] {
                    let is_refused = match deletes {
                        true => try_delete(&stale, &register, old).await == DeleteOutcome::VersionDiffers,
                        false => {
                            let outcome = put(&stale, &register, stale_write(old)).await;
                            outcome == RegisterWriteOutcome::VersionDiffers
                        }
                    };
                    assert!(is_refused, "{register} accepts {old} at {version}; deletion: {deletes}");
                }
            }

            apply(&stale, &register, stale_write(version)).await;
        }
    }
}

pub(super) async fn a_recreated_register_rejects_old_versions(fixture: Fixture) {
    assert_earlier_versions_fail(&fixture, write("stale", None)).await;
}

pub(super) async fn a_recreated_register_rejects_stale_guarded_writes(fixture: Fixture) {
    let holder = fixture.client().await;
    let held = place(&fixture, &holder, new_attempt(), Mode::Exclusive).await;
    assert_earlier_versions_fail(&fixture, guarded(&held, None)).await;
    let register = fixture.register("r");
    let version = apply(&holder.session, &register, guarded(&held, Some(0))).await;
    delete(&holder.session, &register, version).await;
    holder.withdraw(held.attempt).await;
    for if_version in [None, Some(0), Some(version)] {
        let outcome = put(&holder.session, &register, guarded(&held, if_version)).await;
        assert_eq!(outcome, RegisterWriteOutcome::NotHeld, "with {if_version:?}");
    }
    assert_eq!(read(&holder.session, &register).await, None);
}

pub(super) async fn a_recreated_register_can_be_modified_without_reading_it(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let register = fixture.register("r");
    let recreate = async |version| {
        delete(&other, &register, version).await;
        write_twice(&other, &register).await[1]
    };
    let [_, version] = write_twice(&session, &register).await;
    let version = apply(&session, &register, write("conditional", Some(recreate(version).await))).await;
    recreate(version).await;
    let version = apply(&session, &register, write("unconditional", None)).await;
    let version = apply(&session, &register, write("conditional", Some(version))).await;
    delete(&session, &register, recreate(version).await).await;
}

pub(super) async fn waiters_are_notified_of_a_deletion(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let register = fixture.register("r");

    for (deleter, recreates) in [(&other, false), (&other, true), (&session, false), (&session, true)] {
        let seen = apply(&other, &register, write("value", Some(0))).await;
        // Otherwise a stale copy of the register could wake the waiters.
        assert_eq!(wait_for_new_version(&session, &register, 0).await, seen);

        let wait = || wait_for_new_version(&session, &register, seen);
        let (first, second, now) = futures::join!(wait(), wait(), async {
            sleep(QUIET_PERIOD / 10).await;
            delete(deleter, &register, seen).await;
            if recreates { apply(deleter, &register, write("value", Some(0))).await } else { 0 }
        });
        assert!([0, now].contains(&first) && [0, now].contains(&second), "{first}, {second}, {now}");
        assert_eq!(wait().await, now, "an earlier deletion is reported immediately");

        if recreates {
            delete(&other, &register, now).await;
        }
    }
}

pub(super) async fn a_deletion_while_disconnected_is_not_missed(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let session = fixture.session().await;
    let other = fixture.direct_session().await;
    let deleted = fixture.register("deleted");
    let recreated = fixture.register("recreated");
    let first = apply(&other, &deleted, write("value", Some(0))).await;
    let second = apply(&other, &recreated, write("value", Some(0))).await;

    let wait = async |register, seen| {
        let waited =
            soon("the waiter survives the disconnect", session.register_changed(register, seen)).await;
        waited.expect("the wait succeeds");
    };

    futures::join!(wait(&deleted, first), wait(&recreated, second), async {
        sleep(QUIET_PERIOD / 5).await;
        fixture.service.cut().await;
        delete(&other, &deleted, first).await;
        delete(&other, &recreated, second).await;
        apply(&other, &recreated, write("value", Some(0))).await;
        fixture.service.heal().await;
    });
}

pub(super) async fn concurrent_writes_and_deletes_do_not_lose_updates(fixture: Fixture) {
    const EACH: usize = 9;
    let sessions = join_all((0..4).map(|_| fixture.session())).await;
    let register = fixture.register("r");
    let deleted_bytes = Cell::new(0);
    let versions = RefCell::new(HashSet::new());

    join_all(sessions.iter().map(async |session| {
        let mut written = 0;
        while written < EACH {
            let seen = read(session, &register).await;
            let (value, seen) = seen.map_or((Bytes::new(), 0), |seen| (seen.value, seen.version));
            // Let the other sessions read in between, even if the backend never yields.
            yield_now().await;

            if value.len() >= 2 {
                if try_delete(session, &register, seen).await == DeleteOutcome::Deleted {
                    deleted_bytes.set(deleted_bytes.get() + value.len());
                }
                continue;
            }

            let new = write([&value[..], b"+"].concat(), Some(seen));
            if let RegisterWriteOutcome::Written { version } = put(session, &register, new).await {
                assert!(versions.borrow_mut().insert(version), "{version} was given twice");
                written += 1;
            }
        }
    }))
    .await;

    let left = read(&sessions[0], &register).await.map_or(0, |left| left.value.len());
    assert_eq!(deleted_bytes.get() + left, EACH * sessions.len());
}

pub(super) async fn unconditional_writes_succeed_despite_concurrent_deletes(fixture: Fixture) {
    let sessions = join_all((0..3).map(|_| fixture.session())).await;
    let register = fixture.path_of(KeyKind::Once, "r");
    join_all(sessions.iter().map(async |session| {
        let mut last = 0;
        for _ in 0..10 {
            let version = apply(session, &register, write("value", None)).await;
            assert!(version > last, "{version} after {last}");
            last = version;
            yield_now().await;
            try_delete(session, &register, version).await;
        }
    }))
    .await;
    assert_eq!(read(&sessions[0], &register).await, None, "the last writer has deleted its value");
}

pub(super) async fn a_deletion_leaves_no_data(fixture: Fixture) {
    let session = fixture.session().await;
    let stored = async || {
        let mut keys = fixture.service.list_keys(&format!("{}/", fixture.namespace.as_str())).await;
        // A service with directories may keep a directory per kind.
        let is_directory = |key: String| {
            KeyKind::REGISTERS.iter().any(|kind| KeyPath::prefix(&fixture.namespace, *kind) == key)
        };
        keys.retain(|key| !key.ends_with("/!format") && !is_directory(format!("{key}/")));
        keys
    };

    let registers = KeyKind::REGISTERS.map(|kind| ["a", "a/b"].map(|name| fixture.path_of(kind, name)));
    let registers = registers.as_flattened();
    let versions = join_all(registers.iter().map(|register| write_twice(&session, register))).await;
    assert!(stored().await.len() >= registers.len(), "the test service lists registers");

    for (register, [_, version]) in registers.iter().zip(versions) {
        delete(&session, register, version).await;
    }
    wait_until("no key is left", async || stored().await.is_empty()).await;
}

pub(super) async fn the_format_version_is_never_deleted(fixture: Fixture) {
    let session = fixture.session().await;
    let format = KeyPath::format_version(&fixture.namespace);
    let version = apply(&session, &format, write("value", None)).await;
    assert_fails(session.delete(&format, version).await, BackendErrorKind::Unsupported);
    assert_eq!(read(&session, &format).await.map(|stored| stored.version), Some(version));
    let namesake = fixture.register("!format");
    delete(&session, &namesake, apply(&session, &namesake, write("value", None)).await).await;
}
