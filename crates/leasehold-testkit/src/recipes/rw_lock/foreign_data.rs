//! Cases with foreign data and invalid names.

use leasehold_core::ErrorKind;
use leasehold_core::backend::{KeyKind, Mode};

use crate::fixture::{Fixture, assert_fails_for, granted, release_when_granted};
use crate::is_busy;
use crate::recipes::common::{ForeignEntry, assert_still_waiting, spawn_read, spawn_write};

pub(super) async fn entries_of_another_mode_are_waited_for(fixture: Fixture) {
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let lock = node.rw_lock("one");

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
        assert_still_waiting("a writer beside a reader", &mut writer).await;

        reader.release().await.expect("released");
        release_when_granted("the writer is granted", writer).await;
        observer.wait_for_len_of(KeyKind::RwLock, "one", 0).await;
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn foreign_data_is_ignored(fixture: Fixture) {
    let lock = fixture.node().await.rw_lock("one");
    fixture.service.insert_foreign_data(&fixture.path_of(KeyKind::RwLock, "one")).await;
    let foreign = fixture.list_keys().await;
    let tried = lock.try_write().await.expect("foreign data holds no lock");
    let reader = tried.downgrade().await.expect("still held");
    let beside = lock.try_read().await.expect("foreign data does not block readers");
    reader.release().await.expect("released");
    beside.release().await.expect("released");
    assert_eq!(fixture.list_keys().await, foreign, "foreign data is unchanged");
}

pub(super) async fn bad_names_are_refused(fixture: Fixture) {
    let node = fixture.node().await;
    let too_long = "n".repeat(256);
    for bad in ["", &too_long, "a\0b", "a\nb"] {
        let lock = node.rw_lock(bad);
        assert_fails_for(lock.read().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.write().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.try_read().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.try_write().await, ErrorKind::InvalidName, bad);
        assert_fails_for(lock.with_write(|_held| async {}).await, ErrorKind::InvalidName, bad);
    }

    // Different recipes with the same name are independent.
    let lock = node.rw_lock("one").try_write().await.expect("free");
    let mutex = node.mutex("one").try_lock().await.expect("the mutex is free");
    let permit = node.semaphore("one", 1).try_acquire().await.expect("the semaphore is free");

    lock.release().await.expect("released");
    mutex.release().await.expect("released");
    permit.release().await.expect("released");
    fixture.wait_until_empty().await;
}
