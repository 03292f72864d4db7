//! Tests with more waiting tasks than a queue has places.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leasehold::cohort::CohortConfig;
use leasehold::memory::{Fault, Operation};
use leasehold::{Coordinator, Error, ErrorKind, FencingToken, Mutex};
use leasehold_testkit::{is_busy, soon};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

const TASKS: usize = 3 * PLACES;

type Waiter = JoinHandle<Result<FencingToken, Error>>;

/// Starts tasks that take the mutex `one` in turn, a millisecond apart.
async fn spawn_waiters(coordinator: &Coordinator, count: usize, timeout: Duration) -> Vec<Waiter> {
    let mut waiters = Vec::new();
    for _ in 0..count {
        let mutex = coordinator.mutex("one");
        waiters.push(tokio::spawn(async move {
            mutex.try_lock_for(timeout).await?.with(async |held| held.fencing_token()).await
        }));
        wait_until_idle().await;
    }
    waiters
}

async fn tokens(waiters: Vec<Waiter>) -> Vec<FencingToken> {
    let outcomes = soon(try_join_all(waiters)).await.unwrap();
    outcomes.into_iter().map(Result::unwrap).collect()
}

async fn assert_all_fail(waiters: Vec<Waiter>, kind: ErrorKind) {
    for (index, waiter) in waiters.into_iter().enumerate() {
        assert_eq!(soon(waiter).await.unwrap().unwrap_err().kind(), kind, "task {index}");
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_is_served_in_order_without_starving_other_processes() {
    let (service, [coordinator, other]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let mut waiters = spawn_waiters(&coordinator, TASKS, Duration::MAX).await;
    assert_eq!(entries(&service), 1 + PLACES);

    let latecomer = spawn_waiters(&other, 1, Duration::MAX).await.remove(0);
    drop(guard);

    waiters.insert(PLACES, latecomer);
    assert!(tokens(waiters).await.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn waiter_keeps_its_place_after_session_expiry() {
    let (service, [coordinator, holder]) = setup().await;
    let guard = holder.mutex("one").lock().await.unwrap();
    let waiters = spawn_waiters(&coordinator, TASKS, Duration::MAX).await;

    service.expire_session(session_of(&coordinator).unwrap());
    sleep(TTL).await;
    assert_eq!(entries(&service), 1 + PLACES);
    drop(guard);

    let mut tokens = tokens(waiters).await;
    tokens[..PLACES].sort();
    assert!(tokens.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiter_counts_towards_the_waiter_limit_until_withdrawn() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let cancelled = spawn_waiters(&coordinator, PLACES, Duration::MAX).await;
    let remaining = spawn_waiters(&coordinator, PLACES, Duration::MAX).await;

    inject(&service, Operation::Withdraw, Fault::Refuse);
    cancelled.iter().for_each(Waiter::abort);
    sleep(secs(3)).await;
    assert_eq!(entries(&service), 1 + PLACES);

    service.clear_on_call();
    drop(guard);
    assert_eq!(tokens(remaining).await.len(), PLACES);
}

#[tokio::test(start_paused = true)]
async fn cancelled_local_waiter_sends_nothing_and_does_not_leak_its_place() {
    let (service, [coordinator]) = setup().await;
    let _guard = coordinator.mutex("one").lock().await.unwrap();
    let cancelled = spawn_waiters(&coordinator, TASKS, Duration::MAX).await;
    let _remaining = spawn_waiters(&coordinator, TASKS, Duration::MAX).await;
    let enqueues = inject(&service, Operation::Enqueue, Fault::None);

    cancelled.iter().rev().for_each(Waiter::abort);
    wait_until_idle().await;

    assert_eq!(enqueues.load(Ordering::SeqCst), PLACES as u64);
    assert_eq!(entries(&service), 1 + PLACES);
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_local_waiters_with_closed() {
    let (service, [coordinator, holder]) = setup().await;
    let _guard = holder.mutex("one").lock().await.unwrap();
    let waiters = spawn_waiters(&coordinator, TASKS, Duration::MAX).await;

    coordinator.shutdown(secs(1)).await.unwrap();

    assert_all_fail(waiters, ErrorKind::Closed).await;
    assert_eq!(entries(&service), 1);
}

#[tokio::test(start_paused = true)]
async fn timeout_in_the_local_queue_distinguishes_contention_from_an_outage() {
    let (service, [holder]) = setup().await;
    let backend = service.backend();
    let coordinator = builder_for(backend.clone()).connect().await.unwrap();
    let mutex = coordinator.mutex("one");
    let _guard = holder.mutex("one").lock().await.unwrap();
    let _waiters = spawn_waiters(&coordinator, PLACES, Duration::MAX).await;

    let start = Instant::now();
    assert!(is_busy(mutex.try_lock_for(secs(1)).await));
    assert_about(start.elapsed(), secs(1));
    assert!(is_busy(mutex.cohort(CohortConfig::new()).try_lock_for(secs(1)).await));

    let before_the_outage = spawn_waiters(&coordinator, 1, 2 * TTL).await;
    backend.cut();
    assert_all_fail(before_the_outage, ErrorKind::Busy).await;

    assert_eq!(mutex.try_lock_for(secs(1)).await.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn timeout_in_the_local_queue_returns_unavailable_if_enqueues_hang() {
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Enqueue, Fault::LoseRequest);

    let waiters = spawn_waiters(&coordinator, TASKS, secs(1)).await;

    assert_all_fail(waiters, ErrorKind::Unavailable).await;
}

/// The later tasks get their places too late for the reply to their enqueues.
#[tokio::test(start_paused = true)]
async fn backlog_with_equal_timeouts_returns_busy_not_unavailable() {
    let (service, [coordinator]) = setup().await;
    let _guard = coordinator.mutex("one").lock().await.unwrap();
    inject(&service, Operation::Enqueue, Fault::Delay(millis(300)));

    let waiters = spawn_waiters(&coordinator, TASKS, secs(5)).await;

    assert_all_fail(waiters, ErrorKind::Busy).await;
}

/// Makes 100 calls per second while another process keeps the queue 2 s long, which leaves enough
/// places for at most 64 grants per second. `call` returns `true` if it got the lock.
async fn assert_progress_under_overload<F>(call: impl Fn(Mutex) -> F)
where
    F: Future<Output = bool> + Send + 'static,
{
    let (_service, [coordinator, other]) = setup().await;
    let mut rivals = JoinSet::<()>::new();
    for _ in 0..20 {
        let mutex = other.mutex("one");
        rivals.spawn(async move {
            loop {
                mutex.with(|_held| sleep(millis(100))).await.unwrap();
            }
        });
    }

    let mut calls = Vec::new();
    let mut untimed_waiters = Vec::new();
    for index in 0..4_000 {
        calls.push(tokio::spawn(call(coordinator.mutex("one"))));
        if index == 2_000 {
            untimed_waiters = spawn_waiters(&coordinator, 10, Duration::MAX).await;
        }
        sleep(millis(10)).await;
    }

    assert!(untimed_waiters.iter().all(Waiter::is_finished), "a call without a timeout starves");
    for outcomes in try_join_all(calls).await.unwrap().chunks(1_000) {
        let grants = outcomes.iter().filter(|is_granted| **is_granted).count();
        assert!(grants >= 250, "{grants} of 1,000 calls");
    }
}

#[tokio::test(start_paused = true)]
async fn sustained_overload_with_timeouts_still_makes_progress() {
    assert_progress_under_overload(async |mutex| !is_busy(mutex.try_lock_for(secs(5)).await)).await;
}

#[tokio::test(start_paused = true)]
async fn sustained_overload_with_cancellations_still_makes_progress() {
    assert_progress_under_overload(async |mutex| {
        timeout(secs(5), mutex.lock()).await.map(Result::unwrap).is_ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn occasional_cancellations_preserve_fifo_order() {
    let (_service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let cancelled = spawn_waiters(&coordinator, 2 * PLACES, Duration::MAX).await;
    let remaining = spawn_waiters(&coordinator, TASKS, Duration::MAX).await;

    for waiter in cancelled {
        waiter.abort();
        wait_until_idle().await;
    }
    drop(guard);

    assert!(tokens(remaining).await.is_sorted());
}

#[tokio::test(start_paused = true)]
async fn waiter_limit_exempts_holders_try_acquire_and_group_members() {
    const CALLS: u32 = 1_000;
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Enqueue, Fault::Delay(millis(10)));
    let semaphore = coordinator.semaphore("one", CALLS);
    let rw_lock = coordinator.rw_lock("one");
    let group = coordinator.group("one");

    let permits = soon(join_all((0..CALLS).map(|_| semaphore.try_acquire()))).await;
    let readers = soon(join_all((0..TASKS).map(|_| rw_lock.read()))).await;
    let members = soon(join_all((0..TASKS).map(|_| group.join("")))).await;

    assert!(permits.iter().all(Result::is_ok));
    assert!(readers.iter().all(Result::is_ok));
    assert!(members.iter().all(Result::is_ok));
}
