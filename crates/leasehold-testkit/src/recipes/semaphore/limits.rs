//! Cases with changing limits, invalid arguments and foreign data.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::ErrorKind;
use leasehold_core::backend::{KeyKind, Mode};

use super::sharing::{expect_granted, spawn_acquire, spawn_waiter};
use crate::contract::TestService;
use crate::fixture::Fixture;
use crate::is_busy;
use crate::recipes::helpers::{ForeignEntry, assert_still_waiting};

pub(super) async fn a_raised_limit_applies_once_old_holders_release(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    // Use the new limit in another session and in the old holder's session.
    for new in [other.semaphore("one", 5), coordinator.semaphore("one", 5)] {
        let old = coordinator.semaphore("one", 3).acquire().await.expect("acquired");
        let kept = new.try_acquire().await.expect("within both limits");
        assert!(is_busy(new.try_acquire_many(2).await));

        // This request alone exceeds the old limit.
        let mut large = spawn_waiter(&observer, &new, 4, 3).await;
        assert_still_waiting("the old limit is exceeded", &mut large).await;

        old.release().await.expect("released");
        let large = expect_granted("the new limit is reached", large).await;
        assert!(is_busy(new.try_acquire().await));

        kept.release().await.expect("released");
        large.release().await.expect("released");
        fixture.wait_until_empty().await;
    }
}

pub(super) async fn a_lowered_limit_applies_as_soon_as_it_is_requested(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let old = coordinator.semaphore("one", 5);
    let new = other.semaphore("one", 3);

    let three = old.acquire_many(3).await.expect("acquired");
    let one = old.acquire().await.expect("acquired");
    assert!(is_busy(new.try_acquire().await));

    let cancelled = spawn_waiter(&observer, &new, 1, 3).await;
    let mut behind = spawn_waiter(&observer, &old, 1, 4).await;
    assert_still_waiting("the old limit overtook the new limit", &mut behind).await;

    cancelled.abort();
    let behind = expect_granted("the limit leaves with its entry", behind).await;
    observer.wait_for_len_of(KeyKind::Semaphore, "one", 3).await;

    let mut waiting = spawn_waiter(&observer, &new, 1, 4).await;
    assert_still_waiting("the new limit is exceeded", &mut waiting).await;

    // This holder is not the waiter's predecessor.
    three.release().await.expect("a smaller limit revokes no permit");
    let granted = expect_granted("within the new limit", waiting).await;
    assert!(is_busy(old.try_acquire().await), "the new limit binds old clients");
    assert!(one.is_held() && behind.is_held());

    drop((one, behind, granted));
    fixture.wait_until_empty().await;
}

pub(super) async fn invalid_arguments_are_rejected(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let acquire_timeout = Duration::from_secs(9);

    for (limit, count) in [(0, 0), (0, 1), (3, 0), (3, 4), (1, u32::MAX)] {
        let semaphore = coordinator.semaphore("one", limit);
        assert_eq!((semaphore.name(), semaphore.limit()), ("one", limit));
        for error in [
            semaphore.acquire_many(count).await.expect_err("refused"),
            semaphore.try_acquire_many(count).await.expect_err("refused"),
            semaphore.try_acquire_many_for(count, acquire_timeout).await.expect_err("refused"),
        ] {
            assert_eq!((error.kind(), error.name()), (ErrorKind::InvalidArgument, Some("one")), "{error}");
        }
    }

    let none = coordinator.semaphore("one", 0);
    for error in [
        none.acquire().await.expect_err("refused"),
        none.try_acquire().await.expect_err("refused"),
        none.try_acquire_for(acquire_timeout).await.expect_err("refused"),
        none.with(|_held| async {}).await.expect_err("refused"),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }

    let bad_name = coordinator.semaphore("a\0b", 1);
    assert_eq!(bad_name.acquire().await.expect_err("refused").kind(), ErrorKind::InvalidName);
    assert_eq!(bad_name.try_acquire().await.expect_err("refused").kind(), ErrorKind::InvalidName);

    assert_eq!((counts.enqueues(), counts.reads()), (0, 0), "no request was sent");
    assert_eq!(fixture.list_keys().await, Vec::<String>::new());

    let largest = coordinator.semaphore("one", u32::MAX).acquire_many(u32::MAX).await.expect("acquired");
    assert!(is_busy(coordinator.semaphore("one", u32::MAX).try_acquire().await));
    largest.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn an_entry_with_an_incompatible_mode_blocks_later_waiters(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let semaphore = coordinator.semaphore("one", 3);

    for mode in [Mode::Exclusive, Mode::Shared] {
        // Put the foreign entry at the head of the queue.
        let foreign = ForeignEntry::enqueue(observer.queue_of(KeyKind::Semaphore, "one"), mode).await;
        assert!(is_busy(semaphore.try_acquire().await));
        let mut first = spawn_waiter(&observer, &semaphore, 1, 2).await;
        let mut second = spawn_waiter(&observer, &semaphore, 1, 3).await;
        assert_still_waiting("granted behind an entry of another mode", &mut first).await;
        assert_still_waiting("granted behind an entry of another mode", &mut second).await;

        foreign.remove().await;
        let first = expect_granted("the entry is deleted", first).await;
        let second = expect_granted("the entry is deleted", second).await;

        // Put the foreign entry in the middle of the queue.
        let foreign = ForeignEntry::enqueue(observer.queue_of(KeyKind::Semaphore, "one"), mode).await;
        let mut third = spawn_waiter(&observer, &semaphore, 1, 4).await;
        drop(first);
        assert_still_waiting("granted behind an entry of another mode", &mut third).await;

        foreign.remove().await;
        let third = expect_granted("the entry is deleted", third).await;
        assert!(second.is_held());
        drop((second, third));
        observer.wait_for_len_of(KeyKind::Semaphore, "one", 0).await;
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn foreign_data_is_ignored(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let semaphore = fixture.coordinator().await.semaphore("one", 2);
    service.insert_foreign_data(&fixture.path_of(KeyKind::Semaphore, "one")).await;
    let foreign = fixture.list_keys().await;
    let first = semaphore.try_acquire().await.expect("foreign data takes no permits");
    let second = semaphore.acquire().await.expect("acquired");
    let third = spawn_acquire(semaphore.clone(), 2);
    first.release().await.expect("released");
    second.release().await.expect("released");
    expect_granted("both are free", third).await.release().await.expect("released");
    assert_eq!(fixture.list_keys().await, foreign, "foreign data is unchanged");
}
