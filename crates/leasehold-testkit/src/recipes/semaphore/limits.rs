//! Cases with mismatched limits, invalid arguments and foreign data.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{ErrorKind, Kind, Mode};

use super::sharing::{expect_granted, spawn_acquire};
use crate::contract::TestService;
use crate::fixture::{Fixture, soon};
use crate::recipes::common::{ForeignEntry, assert_still_waiting};

pub(super) async fn differing_limits_are_an_error(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    let held = node.semaphore("one", 3).acquire().await.expect("acquired");
    observer.wait_for_len_of(Kind::Semaphore, "one", 1).await;
    let before = fixture.list_keys().await;
    for limit in [2, 4] {
        // Try from another session and from the holder's session.
        for coordinator in [&other, &node] {
            let wrong = coordinator.semaphore("one", limit);
            for error in [
                soon("an answer", wrong.acquire()).await.expect_err("refused"),
                soon("an answer", wrong.acquire_many(limit)).await.expect_err("refused"),
                soon("an answer", wrong.try_acquire()).await.expect_err("refused"),
                soon("an answer", wrong.try_acquire_many(limit)).await.expect_err("refused"),
                soon("an answer", wrong.try_acquire_for(Duration::from_secs(9))).await.expect_err("refused"),
            ] {
                assert_eq!((error.kind(), error.name()), (ErrorKind::Mismatch, Some("one")), "{error}");
                let text = error.to_string();
                assert!(
                    text.contains('3') && text.contains(&limit.to_string()),
                    "the error names both limits: {text}"
                );
                assert!(!error.is_retryable());
            }
        }
    }
    // The refused acquisitions leave no entries.
    fixture.wait_for_keys(&before).await;
    assert!(held.is_held());
    held.release().await.expect("released");
    // Once the old limit is unused, a new limit is accepted.
    let five = soon("free", other.semaphore("one", 5).acquire_many(5)).await.expect("acquired");
    let error = node.semaphore("one", 3).try_acquire().await.expect_err("refused");
    assert_eq!(error.kind(), ErrorKind::Mismatch);
    five.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn an_entry_with_another_limit_only_delays_later_waiters(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, observer) = (fixture.node().await, fixture.observer().await);
    let semaphore = node.semaphore("one", 2);
    let held = semaphore.acquire_many(2).await.expect("acquired");
    let first = spawn_acquire(semaphore.clone(), 1);
    observer.wait_for_len_of(Kind::Semaphore, "one", 2).await;
    // Between two valid waiters, add a contender with a different limit that has not noticed the
    // mismatch yet.
    let mode = Mode::Permits { count: 1, limit: 9, granted: true };
    let wrong = ForeignEntry::enqueue(observer.queue_of(Kind::Semaphore, "one"), mode).await;
    let mut behind = spawn_acquire(semaphore.clone(), 1);
    observer.wait_for_len_of(Kind::Semaphore, "one", 4).await;
    held.release().await.expect("released");
    let first = expect_granted("the earlier waiter is not affected", first).await;
    // A permit is free, but an entry with a different limit blocks all later waiters.
    assert_still_waiting("granted behind an entry with another limit", &mut behind).await;
    wrong.remove().await;
    let behind = expect_granted("the later waiter is granted, not refused", behind).await;
    assert!(first.is_held() && behind.is_held());
    drop((first, behind));
    fixture.wait_until_empty().await;
}

pub(super) async fn bad_arguments_are_refused(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, counts) = fixture.counting_node().await;
    let acquire_timeout = Duration::from_secs(9);
    for (limit, count) in [(0, 0), (0, 1), (3, 0), (3, 4), (1, u32::MAX)] {
        let semaphore = node.semaphore("one", limit);
        assert_eq!((semaphore.name(), semaphore.limit()), ("one", limit));
        for error in [
            semaphore.acquire_many(count).await.expect_err("refused"),
            semaphore.try_acquire_many(count).await.expect_err("refused"),
            semaphore.try_acquire_many_for(count, acquire_timeout).await.expect_err("refused"),
        ] {
            assert_eq!((error.kind(), error.name()), (ErrorKind::InvalidArgument, Some("one")), "{error}");
        }
    }
    let none = node.semaphore("one", 0);
    for error in [
        none.acquire().await.expect_err("refused"),
        none.try_acquire().await.expect_err("refused"),
        none.try_acquire_for(acquire_timeout).await.expect_err("refused"),
        none.with(|_held| async {}).await.expect_err("refused"),
    ] {
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{error}");
    }
    let bad_name = node.semaphore("a\0b", 1);
    assert_eq!(bad_name.acquire().await.expect_err("refused").kind(), ErrorKind::InvalidName);
    assert_eq!(bad_name.try_acquire().await.expect_err("refused").kind(), ErrorKind::InvalidName);
    assert_eq!((counts.enqueues(), counts.reads()), (0, 0), "no request was sent");
    assert_eq!(fixture.list_keys().await, Vec::<String>::new());
    let largest = node.semaphore("one", u32::MAX).acquire_many(u32::MAX).await.expect("acquired");
    assert!(node.semaphore("one", u32::MAX).try_acquire().await.expect("answered").is_none());
    largest.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn entries_of_another_mode_are_waited_for(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, observer) = (fixture.node().await, fixture.observer().await);
    let semaphore = node.semaphore("one", 3);
    for mode in [Mode::Exclusive, Mode::Shared] {
        // Put the foreign entry at the head of the queue.
        let foreign = ForeignEntry::enqueue(observer.queue_of(Kind::Semaphore, "one"), mode).await;
        assert!(semaphore.try_acquire().await.expect("answered").is_none());
        let mut first = spawn_acquire(semaphore.clone(), 1);
        observer.wait_for_len_of(Kind::Semaphore, "one", 2).await;
        let mut second = spawn_acquire(semaphore.clone(), 1);
        observer.wait_for_len_of(Kind::Semaphore, "one", 3).await;
        assert_still_waiting("granted behind an entry of another mode", &mut first).await;
        assert_still_waiting("granted behind an entry of another mode", &mut second).await;
        foreign.remove().await;
        let (first, second) = (
            expect_granted("the entry is deleted", first).await,
            expect_granted("the entry is deleted", second).await,
        );
        // Put the foreign entry in the middle of the queue.
        let foreign = ForeignEntry::enqueue(observer.queue_of(Kind::Semaphore, "one"), mode).await;
        let mut third = spawn_acquire(semaphore.clone(), 1);
        observer.wait_for_len_of(Kind::Semaphore, "one", 4).await;
        drop(first);
        assert_still_waiting("granted behind an entry of another mode", &mut third).await;
        foreign.remove().await;
        let third = expect_granted("the entry is deleted", third).await;
        assert!(second.is_held());
        drop((second, third));
        observer.wait_for_len_of(Kind::Semaphore, "one", 0).await;
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn foreign_data_is_ignored(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let semaphore = fixture.node().await.semaphore("one", 2);
    service.insert_foreign_data(&fixture.path_of(Kind::Semaphore, "one")).await;
    let foreign = fixture.list_keys().await;
    let first = semaphore.try_acquire().await.expect("answered").expect("foreign data takes no permits");
    let second = semaphore.acquire().await.expect("acquired");
    let third = spawn_acquire(semaphore.clone(), 2);
    first.release().await.expect("released");
    second.release().await.expect("released");
    expect_granted("both are free", third).await.release().await.expect("released");
    assert_eq!(fixture.list_keys().await, foreign, "foreign data is unchanged");
}
