//! Callers that compete for the same members.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use leasehold::memory::Fault;
use leasehold::{Coordinator, ErrorKind};
use tokio::time::{Instant, sleep, timeout};

use super::{ROUND_TRIP, add_latency, multi_lock_of, mutex_at, queue_lengths};
use crate::fixture::*;

const CALLERS: usize = 6;
const ROUNDS: usize = 10;

fn random_set(rng: &SeededRng, size: usize, mutexes: usize) -> BTreeSet<usize> {
    let mut set = BTreeSet::new();
    while set.len() < size {
        set.insert(rng.index(mutexes));
    }
    set
}

async fn hold_together(coordinator: &Coordinator, set: BTreeSet<usize>) {
    multi_lock_of(coordinator, set).with(|_| sleep(ROUND_TRIP)).await.unwrap();
}

async fn hold_one_at_a_time(coordinator: &Coordinator, set: BTreeSet<usize>) {
    let mut guards = Vec::new();
    for index in set {
        guards.push(mutex_at(coordinator, index).lock().await.unwrap());
    }

    sleep(ROUND_TRIP).await;
    join_all(guards.into_iter().rev().map(async |guard| guard.release().await.unwrap())).await;
}

/// Returns how long the callers take to hold their random sets, summed over several seeds.
async fn time_workload(
    size: usize,
    mutexes: usize,
    hold: impl AsyncFn(&Coordinator, BTreeSet<usize>),
) -> Duration {
    let mut total = Duration::ZERO;
    for seed in 0..few_or_all(4, 40) {
        let (service, coordinators) = setup::<CALLERS>().await;
        add_latency(&service);

        let start = Instant::now();
        let callers = coordinators.iter().zip(0..).map(async |(coordinator, caller)| {
            let rng = SeededRng::for_purpose(seed, caller);
            for _ in 0..ROUNDS {
                hold(coordinator, random_set(&rng, size, mutexes)).await;
            }
        });
        join_all(callers).await;
        total += start.elapsed();
    }
    total
}

#[tokio::test(start_paused = true)]
async fn contended_sets_are_no_slower_than_locking_one_member_at_a_time() {
    let mut slower = Vec::new();
    for (size, mutexes) in [(3, 6), (5, 5), (5, 8), (5, 15), (5, 40), (8, 16), (8, 60), (20, 20), (20, 60)] {
        let together = time_workload(size, mutexes, hold_together).await;
        let one_at_a_time = time_workload(size, mutexes, hold_one_at_a_time).await;
        println!("{size} of {mutexes}: {together:?} together, {one_at_a_time:?} one at a time");

        // The order of simultaneous requests varies between runs.
        if together > one_at_a_time * 21 / 20 {
            slower.push((size, mutexes));
        }
    }

    assert_eq!(slower, []);
}

#[tokio::test(start_paused = true)]
async fn one_of_several_try_locks_for_the_same_members_succeeds() {
    for seed in 0..few_or_all(30, 1000) {
        let (service, coordinators) = setup::<CALLERS>().await;
        let rng = SeededRng::new(seed);
        service.on_call(move |_| Fault::Delay(rng.millis(50)));

        let attempts =
            coordinators.iter().map(async |coordinator| multi_lock_of(coordinator, 0..12).try_lock().await);
        let outcomes = join_all(attempts).await;

        assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1, "seed {seed}");
    }
}

/// Each mutex always has a holder and a waiter, so no batch can succeed.
#[tokio::test(start_paused = true)]
async fn a_multi_lock_is_not_starved_by_callers_of_its_members() {
    const MEMBERS: usize = 12;
    let (service, [coordinator, other]) = setup().await;
    add_latency(&service);
    for index in (1..MEMBERS).flat_map(|index| [index; 2]) {
        let mutex = mutex_at(&other, index);
        tokio::spawn(async move { while mutex.with(|_| sleep(5 * ROUND_TRIP)).await.is_ok() {} });
    }
    sleep(secs(1)).await;

    multi_lock_of(&coordinator, 0..MEMBERS).try_lock_for(secs(10)).await.unwrap().release().await.unwrap();
}

/// The callers mix all ways to lock, and sometimes drop their futures.
#[tokio::test(start_paused = true)]
async fn random_overlapping_sets_exclude_each_other_and_never_deadlock() {
    const MUTEXES: usize = 20;
    for seed in 0..few_or_all(15, 500) {
        let (service, coordinators) = setup::<CALLERS>().await;
        let network = SeededRng::new(seed);
        service.on_call(move |_| {
            let delay = network.millis(30);
            network.pick(&[Fault::Delay(delay), Fault::DelayReply(delay)])
        });
        let in_use = RefCell::new(BTreeSet::new());

        let callers = coordinators.iter().zip(0..).map(async |(coordinator, caller)| {
            let rng = SeededRng::for_purpose(seed, caller);
            for _ in 0..ROUNDS {
                let set = random_set(&rng, 1 + rng.index(12), MUTEXES);
                let multi = multi_lock_of(coordinator, set.iter().copied());
                let outcome = match rng.below(5) {
                    0 => multi.try_lock().await,
                    1 => multi.try_lock_for(rng.millis(500)).await,
                    2 => match timeout(rng.millis(500), multi.lock()).await {
                        Ok(outcome) => outcome,
                        Err(_) => continue,
                    },
                    _ => Ok(multi.lock().await.unwrap()),
                };
                let guard = match outcome {
                    Ok(guard) => guard,
                    Err(error) if matches!(error.kind(), ErrorKind::Busy | ErrorKind::Unavailable) => {
                        continue;
                    }
                    Err(error) => panic!("seed {seed}: {error}"),
                };

                assert!(in_use.borrow().is_disjoint(&set), "seed {seed}: two holders");
                in_use.borrow_mut().extend(set.iter().copied());
                sleep(rng.millis(50)).await;
                in_use.borrow_mut().retain(|index| !set.contains(index));
                drop(guard);
            }
        });
        let finished = timeout(secs(600), join_all(callers)).await;

        assert!(finished.is_ok(), "seed {seed}: deadlock");
        sleep(secs(1)).await;
        assert_eq!(queue_lengths(&service, MUTEXES), [0; MUTEXES], "seed {seed}");
    }
}
