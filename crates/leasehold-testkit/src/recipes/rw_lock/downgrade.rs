//! Cases for downgrades and fencing.

use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_core::fencing::Fence;
use leasehold_core::{ErrorKind, LossReason};

use crate::fixture::{Fixture, acquire_and_release, granted, joined, release_when_granted, soon, spawn};
use crate::is_busy;
use crate::recipes::helpers::{assert_still_waiting, spawn_read, spawn_write};

pub(super) async fn downgrade_keeps_the_lock_and_admits_waiting_readers(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let writer = coordinator.rw_lock("one").write().await.expect("locked");
    let reader = spawn_read(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let mut next_writer = spawn_write(coordinator.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    let mut last_reader = spawn_read(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 4).await;

    let held = writer.held();
    let token = writer.fencing_token();
    let downgraded = soon("the service answers", writer.downgrade()).await.expect("still held");
    assert!(held.is_held() && downgraded.fencing_token() == token, "the downgrade keeps the hold");

    let reader = granted("the reader behind comes in", reader).await;
    assert!(downgraded.is_held());
    assert_still_waiting("a writer overlaps with readers", &mut next_writer).await;
    assert_still_waiting("a reader that overtook a writer", &mut last_reader).await;

    downgraded.release().await.expect("released");
    assert!(!held.is_held());
    assert_still_waiting("a writer overlaps with a reader", &mut next_writer).await;

    reader.release().await.expect("released");
    let next_writer = granted("the writer is next", next_writer).await;
    assert_still_waiting("a reader overlaps with a writer", &mut last_reader).await;

    next_writer.release().await.expect("released");
    release_when_granted("and the reader is last", last_reader).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn downgrade_does_not_admit_a_waiting_writer(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    for round in 0..10 {
        let name = format!("round {round}");
        let writer = coordinator.rw_lock(&name).write().await.expect("locked");
        let mut next = spawn_write(other.rw_lock(&name));
        observer.wait_for_len_of(KeyKind::RwLock, &name, 2).await;

        let reader = writer.downgrade().await.expect("still held");
        // Give a wrongly granted writer time to finish.
        let early = tokio::time::timeout(Duration::from_millis(20), &mut next);
        assert!(early.await.is_err(), "a writer overlaps with a reader");

        let token = reader.fencing_token();
        reader.release().await.expect("released");
        let next = granted("the writer is next", next).await;
        assert!(next.fencing_token() > token);
        next.release().await.expect("released");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn downgrade_succeeds_despite_a_lost_reply(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let writer = coordinator.rw_lock("one").write().await.expect("locked");
    let held = writer.held();
    fixture.service.cut_replies().await;
    let downgrading = spawn(writer.downgrade());
    tokio::time::sleep(fixture.service.ttl() / 8).await;
    fixture.service.heal().await;
    let reader = joined("the downgrade is confirmed", downgrading).await.expect("still held");
    assert!(held.is_held());
    let other = fixture.coordinator().await;
    let beside = soon("readers come in", other.rw_lock("one").read()).await.expect("locked");
    assert!(is_busy(other.rw_lock("one").try_write().await));
    beside.release().await.expect("released");
    reader.release().await.expect("released");
    fixture.shut_down_and_wait_until_empty(&coordinator).await;
}

pub(super) async fn downgrading_a_lost_lock_fails(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;

    let writer = coordinator.rw_lock("one").write().await.expect("locked");
    fixture.expire(&coordinator).await;
    soon("the loss is reported", writer.lost()).await;
    let error = soon("an answer", writer.downgrade()).await.expect_err("lost");
    assert_eq!((error.kind(), error.name()), (ErrorKind::Lost, Some("one")), "{error}");
    assert!(error.loss_reason().is_some() && error.to_string().starts_with("downgrade"), "{error}");

    // An administrator removes the entry. Either the downgrade or the watch detects the removal.
    let writer = soon("granted", other.rw_lock("one").write()).await.expect("locked");
    fixture.observer().await.wait_for_len_of(KeyKind::RwLock, "one", 1).await;
    fixture.service.remove_queue(&fixture.path_of(KeyKind::RwLock, "one")).await;
    let held = writer.held();
    let error = soon("an answer", writer.downgrade()).await.expect_err("removed");
    assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved), "{error}");
    assert!(!held.is_held());

    acquire_and_release("the lock is available", other.rw_lock("one").write()).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_fence_rejects_only_stale_read_and_write_tokens(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let mut resource = Fence::new();

    let early = coordinator.rw_lock("one").read().await.expect("locked");
    let late = other.rw_lock("one").read().await.expect("locked");
    assert!(late.fencing_token() > early.fencing_token());
    // Concurrent readers are accepted in any order.
    assert!(resource.check_shared(late.fencing_token()).is_ok());
    assert!(resource.check_shared(early.fencing_token()).is_ok());

    // Both lose their sessions, and do not notice.
    for coordinator in [&coordinator, &other] {
        fixture.expire(coordinator).await;
    }

    let writer = soon("granted", fixture.coordinator().await.rw_lock("one").write()).await.expect("locked");
    let written = writer.fencing_token();
    assert!(resource.check_exclusive(written).is_ok());
    for stale in [early.fencing_token(), late.fencing_token()] {
        assert!(resource.check_shared(stale).is_err(), "a later writer makes the token stale");
    }

    let behind = spawn_read(coordinator.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let downgraded = writer.downgrade().await.expect("still held");
    let behind = granted("the reader comes in", behind).await;
    assert!(resource.check_shared(behind.fencing_token()).is_ok());
    assert!(resource.check_shared(downgraded.fencing_token()).is_ok());
    assert!(resource.check_exclusive(written).is_err(), "a later reader makes the write token stale");

    behind.release().await.expect("released");
    downgraded.release().await.expect("released");
    let last = soon("granted", other.rw_lock("one").write()).await.expect("locked");
    assert!(resource.check_exclusive(last.fencing_token()).is_ok());
    last.release().await.expect("released");
    fixture.wait_until_empty().await;
}
