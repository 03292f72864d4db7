//! Counts round trips and requests.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::future::join_all;
use leasehold::composite::{CompositeGuard, MultiLock};
use leasehold::memory::{Fault, Operation};
use leasehold::{Error, Mutex};
use leasehold_testkit::is_busy;
use tokio::time::{Instant, sleep};

use super::{ROUND_TRIP, add_latency, multi_lock_of, mutex_at, name_of};
use crate::fixture::*;

/// Returns how long it takes to lock and to release `count` concurrent mutexes.
async fn time_mutexes(count: usize) -> [Duration; 2] {
    let (service, [coordinator]) = setup().await;
    add_latency(&service);
    let mutexes: Vec<_> = (0..count).map(|index| mutex_at(&coordinator, index)).collect();

    let start = Instant::now();
    let guards = join_all(mutexes.iter().map(Mutex::lock)).await;
    let locked_at = Instant::now();
    join_all(guards.into_iter().map(async |guard| guard.unwrap().release().await.unwrap())).await;
    [locked_at - start, locked_at.elapsed()]
}

async fn assert_few_extra_round_trips(lock: impl AsyncFn(&MultiLock) -> Result<CompositeGuard, Error>) {
    for members in [5, 20, 200, 1000] {
        let [lock_time, release_time] = time_mutexes(members).await;
        let (service, [coordinator]) = setup().await;
        add_latency(&service);

        let start = Instant::now();
        let guard = lock(&multi_lock_of(&coordinator, 0..members)).await.unwrap();
        let took = start.elapsed();
        assert!(took <= lock_time + 4 * ROUND_TRIP + TICK, "{members} members: {took:?} and {lock_time:?}");

        let start = Instant::now();
        guard.release().await.unwrap();
        let took = start.elapsed();
        assert!(took <= release_time + TICK, "{members} members: {took:?} and {release_time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn free_members_take_a_few_more_round_trips_than_concurrent_mutexes() {
    assert_few_extra_round_trips(async |multi| multi.lock().await).await;
    assert_few_extra_round_trips(async |multi| multi.try_lock().await).await;
    assert_few_extra_round_trips(async |multi| multi.try_lock_for(secs(1)).await).await;
    assert_few_extra_round_trips(async |multi| multi.try_lock_for(Duration::MAX).await).await;
}

#[tokio::test(start_paused = true)]
async fn batches_keep_growing_on_a_distant_service() {
    for (members, round_trip, most_round_trips) in [(36, 20, 3), (20, 150, 3), (8, 700, 4), (64, 1200, 7)] {
        let (service, [coordinator]) = setup().await;
        service.on_call(move |_| Fault::Delay(millis(round_trip)));

        let start = Instant::now();
        let _guard = multi_lock_of(&coordinator, 0..members).lock().await.unwrap();

        let took = start.elapsed();
        assert!(took <= millis(round_trip) * most_round_trips + TICK, "{members} members: {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_costs_no_more_for_the_members_behind_the_busy_one() {
    for (busy, most_enqueues) in [(1, 33), (100, 200)] {
        let (service, [coordinator, other]) = setup().await;
        let _busy = mutex_at(&other, busy).lock().await.unwrap();
        let enqueues = inject(&service, Operation::Enqueue, Fault::Delay(ROUND_TRIP));

        assert!(is_busy(multi_lock_of(&coordinator, 0..2000).try_lock().await));

        let enqueues = enqueues.load(SeqCst);
        assert!(enqueues <= most_enqueues, "{enqueues} enqueues if member {busy} is busy");
    }
}

#[tokio::test(start_paused = true)]
async fn batches_resume_after_a_busy_member() {
    let (service, [coordinator, other]) = setup().await;
    let busy = mutex_at(&other, 1).lock().await.unwrap();
    add_latency(&service);
    let multi = multi_lock_of(&coordinator, 0..200);
    let locking = tokio::spawn(async move { multi.lock().await });
    sleep(secs(1)).await;

    let start = Instant::now();
    busy.release().await.unwrap();
    let _guard = locking.await.unwrap().unwrap();

    assert!(start.elapsed() <= 16 * ROUND_TRIP, "{:?}", start.elapsed());
}

/// Each busy member is only released once the multi-lock is waiting for it.
#[tokio::test(start_paused = true)]
async fn busy_members_cause_a_linear_number_of_requests() {
    const MEMBERS: usize = 200;
    for spacing in [1, 2, 5, 6, 10, 18, 50] {
        let (service, [coordinator, other]) = setup().await;
        let busy = (1..MEMBERS).step_by(spacing);
        let guards = join_all(busy.map(async |index| mutex_at(&other, index).lock().await.unwrap())).await;
        let enqueues = inject(&service, Operation::Enqueue, Fault::None);

        let multi = multi_lock_of(&coordinator, 0..MEMBERS);
        let release_in_order = async {
            for guard in guards {
                wait_until_idle().await;
                guard.release().await.unwrap();
            }
        };
        let (locked, ()) = tokio::join!(multi.lock(), release_in_order);

        assert!(locked.unwrap().is_held());
        let enqueues = enqueues.load(SeqCst);
        assert!(enqueues <= 3 * MEMBERS as u64, "{enqueues} enqueues with a spacing of {spacing}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_member_of_a_large_set_can_be_looked_up() {
    let (_service, [coordinator]) = setup().await;
    let guard = multi_lock_of(&coordinator, 1..100).lock().await.unwrap();

    for index in 0..=100 {
        let name = name_of(index);
        let found = guard.member("service", &name).map(|member| member.name().to_owned());
        assert_eq!(found, (1..100).contains(&index).then_some(name));
    }
}
