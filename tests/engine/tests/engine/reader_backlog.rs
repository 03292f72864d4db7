//! Tests of the extra places that readers take once a lock's own places are used up.

use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leasehold::admin::Recipe;
use leasehold::memory::{Fault, Operation};
use leasehold::{Coordinator, Error, ErrorKind, RwLock};
use leasehold_testkit::soon;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::fixture::*;

/// More readers than the budget has room for.
const BACKLOG: usize = 1_300;

/// Starts readers that release the lock as soon as they get it.
async fn spawn_readers(lock: &RwLock, count: usize, timeout: Duration) -> JoinSet<Result<(), Error>> {
    let mut readers = JoinSet::new();
    for _ in 0..count {
        let lock = lock.clone();
        readers.spawn(async move { lock.try_read_for(timeout).await?.release().await });
    }

    wait_until_idle().await;
    readers
}

/// Returns how many readers can queue behind a writer, and then cancels them.
async fn room_for_readers(coordinator: &Coordinator, name: &str) -> usize {
    let lock = coordinator.rw_lock(name);
    let writer = lock.write().await.unwrap();
    let mut readers = spawn_readers(&lock, BACKLOG, Duration::MAX).await;
    let contenders = coordinator.admin().contenders(Recipe::RwLock, name).await.unwrap();

    readers.shutdown().await;
    writer.release().await.unwrap();
    wait_until_idle().await;
    contenders.len() - 1
}

/// Takes the write lock over and over, for a second at a time.
async fn keep_writing(lock: RwLock) {
    loop {
        let guard = lock.try_write_for(secs(3)).await.expect("the writer does not starve");
        guard.with(|_held| sleep(secs(1))).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_writer_does_not_starve_readers() {
    let (_service, [coordinator, other]) = setup().await;
    let writer = tokio::spawn(keep_writing(other.rw_lock("one")));

    let mut batches = Vec::new();
    for _ in 0..40 {
        batches.push(spawn_readers(&coordinator.rw_lock("one"), 50, secs(2)).await);
        sleep(millis(100)).await;
    }

    for batch in batches {
        batch.join_all().await.into_iter().for_each(Result::unwrap);
    }
    assert!(!writer.is_finished());
}

#[tokio::test(start_paused = true)]
async fn readers_do_not_starve_a_writer_on_the_same_coordinator() {
    let (_service, [coordinator, other]) = setup().await;
    let writers =
        [&other, &coordinator].map(|coordinator| tokio::spawn(keep_writing(coordinator.rw_lock("one"))));

    let mut readers = JoinSet::<()>::new();
    for _ in 0..3 * PLACES {
        let lock = coordinator.rw_lock("one");
        readers.spawn(async move {
            loop {
                lock.with_read(|_held| sleep(millis(100))).await.unwrap();
            }
        });
    }
    sleep(millis(500)).await;

    // All of the lock's own places are taken, so this writer starts out waiting in the process.
    coordinator.rw_lock("one").try_write_for(secs(5)).await.unwrap().release().await.unwrap();
    assert!(writers.iter().all(|writer| !writer.is_finished()));
}

/// Checks the figures in the guide's section "Many readers".
#[tokio::test(start_paused = true)]
async fn long_names_and_other_held_locks_lower_the_reader_limit() {
    let long_name = "n".repeat(255);
    for (name, other_locks, expected) in [
        ("one", 0, 1_050..=1_150),
        (&long_name, 0, 380..=420),
        ("one", 1_000, 570..=650),
        ("one", 2_100, PLACES..=PLACES),
    ] {
        let (_service, [coordinator]) = setup().await;
        let locking =
            (0..other_locks).map(async |index| coordinator.mutex(format!("job-{index}")).lock().await);
        let _guards = try_join_all(locking).await.unwrap();

        let room = room_for_readers(&coordinator, name).await;

        assert!(expected.contains(&room), "{room} readers of {name}, with {other_locks} other locks");
    }
}

#[tokio::test(start_paused = true)]
async fn budget_is_restored_after_cancellation_timeout_and_session_loss() {
    let (service, [coordinator, other]) = setup().await;
    let initial_room = room_for_readers(&coordinator, "one").await;

    let writer = other.rw_lock("one").write().await.unwrap();
    let without_timeout = spawn_readers(&coordinator.rw_lock("one"), 2 * PLACES, Duration::MAX).await;
    let with_timeout = spawn_readers(&coordinator.rw_lock("one"), PLACES, secs(1)).await;
    service.expire_session(session_of(&coordinator).unwrap());
    assert!(with_timeout.join_all().await.iter().all(Result::is_err));
    drop(writer);
    assert!(soon(without_timeout.join_all()).await.iter().all(Result::is_ok));

    assert_eq!(room_for_readers(&coordinator, "one").await, initial_room);
}

#[tokio::test(start_paused = true)]
async fn holders_that_exhaust_the_budget_do_not_block_nested_locks() {
    let (_service, [coordinator]) = setup().await;
    let outer = coordinator.rw_lock("outer");
    let inner = coordinator.rw_lock("inner");
    let writer = outer.write().await.unwrap();
    let reading = soon(try_join_all((0..BACKLOG).map(|_| outer.read())));
    let _guards = tokio::try_join!(reading, writer.with(|_held| sleep(millis(10)))).unwrap();

    assert_eq!(room_for_readers(&coordinator, "inner").await, PLACES);

    let nested = soon(join_all((0..3 * PLACES).map(|_| inner.read()))).await;
    assert!(nested.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn timeout_before_enqueueing_returns_busy_unless_the_service_hangs() {
    for (fault, expected) in
        [(Fault::Delay(millis(200)), ErrorKind::Busy), (Fault::LoseRequest, ErrorKind::Unavailable)]
    {
        let (service, [coordinator]) = setup().await;
        let lock = coordinator.rw_lock("one");
        let _writer = lock.write().await.unwrap();
        inject(&service, Operation::Enqueue, fault);

        let readers = spawn_readers(&lock, BACKLOG, millis(900)).await;

        for outcome in readers.join_all().await {
            assert_eq!(outcome.unwrap_err().kind(), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_backlog_of_readers_does_not_crowd_out_other_locks() {
    let (service, [coordinator]) = setup().await;
    let lock = coordinator.rw_lock("one");
    let _writer = lock.write().await.unwrap();
    let _queued = spawn_readers(&lock, PLACES, Duration::MAX).await;

    // At 32 requests at a time, the whole backlog takes 9 s to enqueue.
    inject(&service, Operation::Enqueue, Fault::Delay(millis(300)));
    let _backlog = spawn_readers(&lock, BACKLOG, Duration::MAX).await;

    coordinator.mutex("unrelated").try_lock_for(secs(2)).await.unwrap().release().await.unwrap();
}
