//! A semaphore's permit utilisation and waiter order, on paused time.
//!
//! The clauses are those of `engine/semaphore_waiters.rs` in the core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, Error, ErrorKind, SemaphorePermit};
use leasehold_core::backend::{KeyKind, KeyPath};
use leasehold_core::config::Namespace;
use leasehold_testkit::is_busy;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

const ROUND_TRIP: Duration = Duration::from_millis(200);

type Waiter = JoinHandle<Result<SemaphorePermit, Error>>;

fn queue() -> KeyPath {
    KeyPath::new(&Namespace::default(), KeyKind::Semaphore, "one").unwrap()
}

/// Makes each write take a round trip. Views stay free, as with a replica.
fn delay_writes(service: &MemoryService) {
    service.on_call(|call| match call.operation {
        Operation::Enqueue | Operation::Withdraw | Operation::UpdateEntry => Fault::Delay(ROUND_TRIP),
        _ => Fault::None,
    });
}

/// Spawns a task that acquires the only permit, and returns once it is waiting.
async fn spawn_waiter(coordinator: &Coordinator) -> Waiter {
    let semaphore = coordinator.semaphore("one", 1);
    let waiter = tokio::spawn(async move { semaphore.acquire().await });
    wait_until_idle().await;
    waiter
}

/// Checks that each release grants the next waiter at once.
async fn assert_granted_in_order(mut held: SemaphorePermit, waiters: impl IntoIterator<Item = Waiter>) {
    for waiter in waiters {
        let start = Instant::now();
        held.release().await.unwrap();
        held = timeout(TTL, waiter).await.expect("the waiter is stuck").unwrap().unwrap();
        assert!(start.elapsed() <= TICK, "{:?}", start.elapsed());
    }
}

/// A permit is in use for 10 round trips on average and takes one to hand off, which puts the limit
/// at 45.
#[tokio::test(start_paused = true)]
async fn permit_utilisation_stays_high_under_contention() {
    let (service, coordinators) = setup::<3>().await;
    delay_writes(&service);

    let in_use = Arc::new(AtomicU32::new(0));
    for task in 0..150 {
        let semaphore = coordinators[task as usize % coordinators.len()].semaphore("one", 50);
        let in_use = in_use.clone();
        tokio::spawn(async move {
            loop {
                let permit = semaphore.acquire().await.unwrap();
                assert!(in_use.fetch_add(1, Ordering::SeqCst) < 50);
                sleep(ROUND_TRIP * (5 + task % 11)).await;
                in_use.fetch_sub(1, Ordering::SeqCst);
                permit.release().await.unwrap();
            }
        });
    }

    sleep(ROUND_TRIP * 30).await;
    let mut sum = 0;
    for _ in 0..100 {
        sleep(ROUND_TRIP).await;
        sum += in_use.load(Ordering::SeqCst);
    }
    assert!(sum >= 43 * 100, "{} of 50 permits are in use", sum / 100);
}

/// The steady calls use half of the permits.
#[tokio::test(start_paused = true)]
async fn queue_drains_after_a_burst() {
    let (service, coordinators) = setup::<4>().await;
    delay_writes(&service);

    let call = |number: usize| {
        let semaphore = coordinators[number % coordinators.len()].semaphore("one", 40);
        tokio::spawn(async move { semaphore.with(async |_| sleep(secs(2)).await).await.unwrap() });
    };
    for number in 0..200 {
        call(number);
        if number == 50 {
            (0..60).for_each(call);
        }
        sleep(millis(100)).await;
    }

    let contenders = service.entries(&queue()).len();
    assert!(contenders <= 25, "{contenders} contenders, 15 s after the burst");
}

#[tokio::test(start_paused = true)]
async fn only_one_waiter_per_session_polls_an_idle_queue() {
    let (service, [coordinator]) = setup().await;
    let held = coordinator.semaphore("one", 1).acquire().await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..10 {
        waiters.push(spawn_waiter(&coordinator).await);
    }

    let views = inject(&service, Operation::View, Fault::None);
    sleep(TTL * 10).await;
    let views = views.load(Ordering::SeqCst);
    assert!((29..=30).contains(&views), "a view per round of the reconciliation: {views}");

    assert_granted_in_order(held, waiters).await;
}

/// Clause 3.
#[tokio::test(start_paused = true)]
async fn next_waiter_watches_the_queue_after_the_first_times_out() {
    let (_service, [holder, coordinator]) = setup().await;
    let held = holder.semaphore("one", 1).acquire().await.unwrap();
    let semaphore = coordinator.semaphore("one", 1);
    let with_timeout = tokio::spawn(async move { semaphore.try_acquire_for(millis(500)).await });
    wait_until_idle().await;
    let waiters = [spawn_waiter(&coordinator).await, spawn_waiter(&coordinator).await];

    assert!(is_busy(with_timeout.await.unwrap()));
    wait_until_idle().await;
    assert_granted_in_order(held, waiters).await;
}

/// Clause 3.
#[tokio::test(start_paused = true)]
async fn error_reading_the_queue_does_not_strand_the_other_waiters() {
    for fault in [Fault::Deny, Fault::Refuse] {
        let (service, [holder, coordinator]) = setup().await;
        let held = holder.semaphore("one", 1).acquire().await.unwrap();
        let follower = spawn_waiter(&coordinator).await;
        let mut waiters = vec![spawn_waiter(&coordinator).await, spawn_waiter(&coordinator).await];

        // The next round of the reconciliation makes the follower take a view.
        let views = inject_once(&service, Operation::View, fault);
        sleep(TTL / 2).await;
        assert!(views.load(Ordering::SeqCst) > 1);

        if matches!(fault, Fault::Deny) {
            assert_eq!(follower.await.unwrap().unwrap_err().kind(), ErrorKind::PermissionDenied);
        } else {
            waiters.insert(0, follower);
        }
        assert_granted_in_order(held, waiters).await;
    }
}

/// Clause 4.
#[tokio::test(start_paused = true)]
async fn delayed_enqueue_reply_preserves_fifo_order() {
    let (service, [holder, coordinator]) = setup().await;
    let held = holder.semaphore("one", 1).acquire().await.unwrap();
    inject_once(&service, Operation::Enqueue, Fault::DelayReply(millis(500)));
    let waiters = [spawn_waiter(&coordinator).await, spawn_waiter(&coordinator).await];

    sleep(millis(600)).await;
    assert_granted_in_order(held, waiters).await;
}

/// Clause 7.
#[tokio::test(start_paused = true)]
async fn reconciliation_wakes_all_waiters_after_a_missed_release() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let unnotified = builder_for(backend.clone()).connect().await.unwrap();
    let held = connect(&service).await.semaphore("one", 5).acquire_many(5).await.unwrap();
    let acquire = |_| {
        let semaphore = unnotified.semaphore("one", 5);
        tokio::spawn(async move { semaphore.acquire().await.unwrap() })
    };
    let waiters: Vec<_> = (0..5).map(acquire).collect();
    sleep(secs(2)).await;

    backend.drop_notifications();
    let start = Instant::now();
    held.release().await.unwrap();
    let _permits = futures::future::try_join_all(waiters).await.unwrap();
    assert!(start.elapsed() <= TTL / 3, "{:?}", start.elapsed());
}

/// Clause 8.
#[tokio::test(start_paused = true)]
async fn recreated_entry_does_not_block_waiters_ahead_of_it() {
    let (service, [holder, coordinator]) = setup().await;
    let held = holder.semaphore("one", 1).acquire().await.unwrap();
    inject_once(&service, Operation::Enqueue, Fault::DeliverLate(millis(500)));
    let recreated = spawn_waiter(&coordinator).await;
    sleep(millis(100)).await;
    let next = spawn_waiter(&coordinator).await;

    // The waiter sees neither the removal nor the late enqueue, only their sum.
    let attempt = service.entries(&queue())[1].attempt;
    service.on_call(|call| match call.operation {
        Operation::View => Fault::Delay(millis(600)),
        _ => Fault::None,
    });
    assert!(service.remove_entry(&queue(), attempt));
    sleep(secs(2)).await;
    service.clear_on_call();
    assert_eq!(service.entries(&queue())[2].attempt, attempt);

    assert_granted_in_order(held, [next, recreated]).await;
}
