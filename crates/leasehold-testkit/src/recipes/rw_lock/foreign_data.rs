//! Cases with foreign data and invalid names.

use leasehold_core::ErrorKind;
use leasehold_core::backend::{KeyKind, Mode};

use crate::fixture::{Fixture, assert_fails_for, granted, release_when_granted};
use crate::is_busy;
use crate::recipes::helpers::{ForeignEntry, assert_still_waiting, spawn_read, spawn_write};

pub(super) async fn an_entry_with_an_incompatible_mode_blocks_later_waiters(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let lock = coordinator.rw_lock("one");

    for announced in [false, true] {
        let mode = Mode::Permits { count: 1, limit: 9, marked: announced };
        let foreign = ForeignEntry::enqueue(observer.queue_of(KeyKind::RwLock, "one"), mode).await;
        assert!(is_busy(lock.try_read().await));
        assert!(is_busy(lock.try_write().await));

        let mut reader = spawn_read(lock.clone());
        observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
        let mut writer = spawn_write(lock.clone());
        observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
        assert_still_waiting("a reader was granted behind an entry of another mode", &mut reader).await;

        foreign.remove().await;
        let reader = granted("the reader is granted after the removal", reader).await;
        assert_still_waiting("a writer overlaps with a reader", &mut writer).await;

        reader.release().await.expect("released");
        release_when_granted("the writer is granted", writer).await;
        observer.wait_for_len_of(KeyKind::RwLock, "one", 0).await;
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn foreign_data_is_ignored(fixture: Fixture) {
    let lock = fixture.coordinator().await.rw_lock("one");
    fixture.service.insert_foreign_data(&fixture.path_of(KeyKind::RwLock, "one")).await;
    let foreign = fixture.list_keys().await;
    let tried = lock.try_write().await.expect("foreign data holds no lock");
    let reader = tried.downgrade().await.expect("still held");
    let beside = lock.try_read().await.expect("foreign data does not block readers");
    reader.release().await.expect("released");
    beside.release().await.expect("released");
    assert_eq!(fixture.list_keys().await, foreign, "foreign data is unchanged");
}

pub(super) async fn invalid_names_are_rejected(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let too_long = "n".repeat(256);
    for bad in ["", &too_long, "a\0b", "a\nb"] {
        let lock = coordinator.rw_lock(bad);
        assert_fails_for(lock.read().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.write().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.try_read().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.try_write().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.with_write(|_held| async {}).await, ErrorKind::InvalidName, bad);
    }

    // Different recipes with the same name are independent.
    let lock = coordinator.rw_lock("one").try_write().await.expect("free");
    let mutex = coordinator.mutex("one").try_lock().await.expect("the mutex is free");
    let permit = coordinator.semaphore("one", 1).try_acquire().await.expect("the semaphore is free");

    lock.release().await.expect("released");
    mutex.release().await.expect("released");
    permit.release().await.expect("released");
    fixture.wait_until_empty().await;
}
