//! Cases for sharing, grant order and wake-ups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::backend::KeyKind;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::fixture::{
    ExclusionChecker, Fixture, WATCH_SETUP_TIME, granted, release_when_granted, soon, spawn,
};
use crate::is_busy;
use crate::recipes::helpers::{ConcurrencyCounter, assert_still_waiting, spawn_read, spawn_write};

pub(super) async fn writers_stay_exclusive_under_contention(fixture: Fixture) {
    const ALL: u32 = 1_000;
    const ROUNDS: usize = 6;
    let concurrency = ConcurrencyCounter::new(ALL);
    let checker = ExclusionChecker::default();

    let mut workers = JoinSet::new();
    for worker in 0..12 {
        let lock = fixture.coordinator().await.rw_lock("one");
        let concurrency = concurrency.clone();
        let checker = checker.clone();
        workers.spawn(async move {
            for round in 0..ROUNDS {
                if (worker + round) % 3 == 0 {
                    let guard = lock.write().await.expect("locked");
                    let inside = concurrency.enter(&guard, ALL);
                    checker.hold_briefly(&guard).await;
                    drop(inside);
                    guard.release().await.expect("released");
                } else {
                    let guard = lock.read().await.expect("locked");
                    let inside = concurrency.enter(&guard, 1);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                    drop(inside);
                    guard.release().await.expect("released");
                }
            }
        });
    }

    soon("all workers finish", workers.join_all()).await;
    assert_eq!(checker.hold_count(), 12 * ROUNDS / 3);
    fixture.wait_until_empty().await;
}

pub(super) async fn read_locks_are_shared_and_write_locks_are_exclusive(fixture: Fixture) {
    let one = fixture.coordinator().await.rw_lock("one");
    let other = fixture.coordinator().await.rw_lock("one");

    // Use readers from the same session and from different sessions.
    let readers =
        [one.read().await, one.read().await, other.read().await].map(|guard| guard.expect("locked"));
    assert!(readers.iter().all(|guard| guard.is_held()));
    assert!(is_busy(other.try_write().await), "readers are there");
    for guard in readers {
        guard.release().await.expect("released");
    }

    let writer = soon("the readers are gone", other.write()).await.expect("locked");
    assert!(is_busy(one.try_read().await), "a writer is there");
    assert!(is_busy(other.try_read().await), "a writer also excludes its own session");
    assert!(is_busy(one.try_write().await));
    writer.release().await.expect("released");

    let sum = one.with_read(|held| async move { u32::from(held.is_held()) + 1 }).await.expect("done");
    assert_eq!(one.with_write(|_held| async { sum + 1 }).await.expect("done"), 3);
    fixture.wait_until_empty().await;
}

pub(super) async fn waiters_acquire_in_fifo_order(fixture: Fixture) {
    let observer = fixture.observer().await;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let held = coordinators[0].rw_lock("one").write().await.expect("locked");

    let (entered, mut order) = mpsc::unbounded_channel();
    let queue = ['r', 'r', 'w', 'r', 'w', 'w', 'r', 'r', 'r', 'w'];
    for (place, kind) in queue.into_iter().enumerate() {
        let lock = coordinators[place % 3].rw_lock("one");
        let entered = entered.clone();
        spawn(async move {
            let guard: Box<dyn Send> = match kind {
                'r' => Box::new(lock.read().await.expect("locked")),
                _ => Box::new(lock.write().await.expect("locked")),
            };
            entered.send(place).expect("the receiver is alive");
            drop(guard);
        });
        observer.wait_for_len_of(KeyKind::RwLock, "one", place + 2).await;
    }

    held.release().await.expect("released");
    let mut places = Vec::new();
    for _ in queue {
        places.push(soon("the next waiter acquires", order.recv()).await.expect("a place"));
    }

    // Adjacent readers may be granted in any order. Readers and writers follow the queue order.
    let groups = [0..2, 2..3, 3..4, 4..5, 5..6, 6..9, 9..10];
    for group in groups {
        let mut members = places[group.clone()].to_vec();
        members.sort_unstable();
        assert_eq!(members, group.collect::<Vec<_>>(), "{places:?}");
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn a_stream_of_readers_does_not_starve_a_writer(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let written = Arc::new(AtomicBool::new(false));

    let mut readers = JoinSet::new();
    for _ in 0..2 {
        let coordinator = fixture.coordinator().await;
        for _ in 0..3 {
            let lock = coordinator.rw_lock("one");
            let written = written.clone();
            readers.spawn(async move {
                let mut tokens = Vec::new();
                while !written.load(Ordering::SeqCst) {
                    let guard = lock.read().await.expect("locked");
                    tokens.push((guard.fencing_token(), written.load(Ordering::SeqCst)));
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    guard.release().await.expect("released");
                }
                tokens
            });
        }
    }

    // This reader keeps the lock busy until the writer has enqueued.
    let first = coordinator.rw_lock("one").read().await.expect("locked");
    let writer = spawn_write(coordinator.rw_lock("one"));
    // The queue holds this reader, the writer, and the six readers behind the writer.
    observer.wait_for_len_of(KeyKind::RwLock, "one", 8).await;

    first.release().await.expect("released");
    let writer = granted("the writer is granted", writer).await;
    written.store(true, Ordering::SeqCst);
    let token = writer.fencing_token();
    writer.release().await.expect("released");

    for tokens in soon("the readers go on", readers.join_all()).await {
        assert!(!tokens.is_empty());
        for (reader, after) in tokens {
            assert_eq!(
                reader > token,
                after,
                "the reader {reader:?} and the writer {token:?} were not granted in token order"
            );
        }
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn all_queued_readers_acquire_before_the_next_writer(fixture: Fixture) {
    // More than the 128 places that a coordinator has in each queue.
    const READERS: usize = 150;
    let for_readers = fixture.coordinator().await.rw_lock("one");
    let for_writers = fixture.coordinator().await.rw_lock("one");
    let observer = fixture.observer().await;

    let writer = for_writers.write().await.expect("locked");
    let readers: Vec<_> = (0..READERS).map(|_| spawn_read(for_readers.clone())).collect();
    observer.wait_for_len_of(KeyKind::RwLock, "one", 1 + READERS).await;
    let next_writer = spawn_write(for_writers);
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2 + READERS).await;

    writer.release().await.expect("released");
    let mut guards = Vec::new();
    for reader in readers {
        guards.push(granted("all readers hold at once", reader).await);
    }
    assert!(!next_writer.is_finished(), "the next writer did not wait for the readers");

    drop(guards);
    release_when_granted("the next writer is granted", next_writer).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn try_read_and_try_write_do_not_jump_the_queue(fixture: Fixture) {
    let one = fixture.coordinator().await.rw_lock("one");
    let other = fixture.coordinator().await.rw_lock("one");
    let observer = fixture.observer().await;

    let reader = one.try_read().await.expect("free");
    let beside = other.try_read().await.expect("free for readers");
    beside.release().await.expect("released");

    let writer = spawn_write(other.clone());
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let before = fixture.list_keys().await.len();
    for lock in [&one, &other] {
        assert!(is_busy(lock.try_read().await), "it would overtake the writer");
        assert!(is_busy(lock.try_read_for(Duration::ZERO).await));
        assert!(is_busy(lock.try_write().await));
        assert!(is_busy(lock.try_write_for(Duration::ZERO).await));
    }
    assert_eq!(fixture.list_keys().await.len(), before, "a `Busy` result leaves no entry");

    // `try_read` must not succeed at any point during the handoff.
    let (released, tried) = tokio::join!(reader.release(), one.try_read());
    released.expect("released");
    assert!(is_busy(tried), "`try_read` overtook the writer");
    release_when_granted("the writer is granted", writer).await;

    let again = other.try_write().await.expect("free again");
    again.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_release_wakes_only_waiters_that_can_acquire(fixture: Fixture) {
    const READERS: usize = 20;
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let observer = fixture.observer().await;
    let lock = coordinator.rw_lock("one");

    let (entered, mut guards) = mpsc::unbounded_channel();
    let read = |count: usize| {
        for _ in 0..count {
            let lock = lock.clone();
            let entered = entered.clone();
            spawn(async move {
                entered.send(lock.read().await.expect("locked")).expect("the receiver is alive");
            });
        }
    };

    // The queue: a holding writer, readers, a second writer, more readers.
    let first = lock.write().await.expect("locked");
    read(READERS);
    observer.wait_for_len_of(KeyKind::RwLock, "one", READERS + 1).await;
    let second = spawn_write(lock.clone());
    observer.wait_for_len_of(KeyKind::RwLock, "one", READERS + 2).await;
    read(READERS);
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2 * READERS + 2).await;
    tokio::time::sleep(WATCH_SETUP_TIME).await;

    let before = counts.wake_ups();
    let woken = || counts.wake_ups() - before;
    let mut readers = async || {
        let mut held = Vec::new();
        for _ in 0..READERS {
            held.push(soon("the readers are granted", guards.recv()).await.expect("a guard"));
        }
        held.sort_by_key(|guard| guard.fencing_token());
        held
    };

    first.release().await.expect("released");
    let held = readers().await;
    assert_eq!(woken(), READERS, "only the granted readers are woken");

    for guard in held {
        guard.release().await.expect("released");
    }
    let second = granted("the second writer is granted", second).await;
    assert_eq!(woken(), READERS + 1, "only its predecessor wakes the writer");

    second.release().await.expect("released");
    let held = readers().await;
    assert_eq!(woken(), 2 * READERS + 1);

    for guard in held {
        guard.release().await.expect("released");
    }
    assert_eq!(woken(), 2 * READERS + 1, "no waiter is left to wake");
    fixture.wait_until_empty().await;
}

pub(super) async fn readers_do_not_wait_for_each_other(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let writer = coordinator.rw_lock("one").write().await.expect("locked");
    let mut waiting = Vec::new();
    for place in 0..6 {
        let from = if place % 2 == 0 { &coordinator } else { &other };
        waiting.push(spawn_read(from.rw_lock("one")));
        observer.wait_for_len_of(KeyKind::RwLock, "one", place + 2).await;
    }

    // Cancel a reader in the middle. The later readers do not depend on it.
    waiting.remove(2).abort();
    observer.wait_for_len_of(KeyKind::RwLock, "one", 6).await;

    writer.release().await.expect("released");
    let mut held = Vec::new();
    for reader in waiting {
        held.push(granted("all readers hold at once", reader).await);
    }
    assert!(held.iter().all(|guard| guard.is_held()));

    drop(held);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_cancelled_waiter_does_not_block_later_waiters(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let lock = coordinator.rw_lock("one");

    // Cancel a writer between two readers. Both readers then share the lock.
    let reader = lock.read().await.expect("locked");
    let gives_up = spawn_write(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let behind = spawn_read(lock.clone());
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;

    gives_up.abort();
    let behind = granted("the reader goes on", behind).await;
    assert!(reader.is_held());
    behind.release().await.expect("released");
    reader.release().await.expect("released");

    // Cancel a writer behind a holding writer. The reader must now wait for the holder.
    let writer = lock.write().await.expect("locked");
    observer.wait_for_len_of(KeyKind::RwLock, "one", 1).await;
    let gives_up = spawn_write(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    let mut behind = spawn_read(other.rw_lock("one"));
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;

    gives_up.abort();
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    assert_still_waiting("a reader overlaps with a writer", &mut behind).await;

    // Cancel the waiting reader. The writer behind it must keep waiting.
    let mut last = spawn_write(lock.clone());
    observer.wait_for_len_of(KeyKind::RwLock, "one", 3).await;
    behind.abort();
    observer.wait_for_len_of(KeyKind::RwLock, "one", 2).await;
    assert_still_waiting("two writers", &mut last).await;

    writer.release().await.expect("released");
    release_when_granted("the last writer is granted", last).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn concurrent_try_read_calls_all_succeed(fixture: Fixture) {
    let coordinators = [
        fixture.coordinator().await,
        fixture.coordinator().await,
        fixture.coordinator().await,
        fixture.coordinator().await,
    ];
    let mut tries = JoinSet::new();
    for coordinator in coordinators.iter().cycle().take(40) {
        let lock = coordinator.rw_lock("one");
        tries.spawn(async move { lock.try_read().await.expect("there is no writer") });
    }
    drop(soon("all `try_read` calls return", tries.join_all()).await);
    fixture.wait_until_empty().await;
}
