//! What other callers get from a coordinator whose timed calls overload the service.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use leasehold::composite::{MultiLock, QuorumLock};
use leasehold::memory::{Fault, Operation};
use leasehold::{Coordinator, ErrorKind};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::model::{Call, LIMIT, Load, Model};
use crate::fixture::*;

const CAPACITY: u32 = 100;

/// Returns once the coordinator is shedding load, which it goes on doing for ten seconds.
async fn overloaded() -> (Model, Coordinator) {
    let model = Model::with_capacity(CAPACITY);
    let coordinator = model.connect().await;
    Load::new(Call::Dropped(LIMIT), 3 * CAPACITY, secs(16)).start(&coordinator);
    sleep(secs(6)).await;
    (model, coordinator)
}

/// Starts callers of one lock `gap` apart, and asserts that they get it in that order.
async fn assert_granted_in_order(coordinator: &Coordinator, gap: Duration, limit: Duration) {
    let order = Arc::new(Mutex::new(Vec::new()));
    let mut callers = Vec::new();
    for index in 0..20 {
        let mutex = coordinator.mutex("one");
        let order = order.clone();
        callers.push(tokio::spawn(async move {
            let _guard = mutex.try_lock_for(limit).await.unwrap();
            order.lock().unwrap().push(index);
        }));
        sleep(gap).await;
    }

    try_join_all(callers).await.unwrap();
    let order = order.lock().unwrap();
    assert!(order.is_sorted(), "{order:?}");
}

#[tokio::test(start_paused = true)]
async fn the_callers_of_one_lock_keep_their_order() {
    let (_model, coordinator) = overloaded().await;

    assert_granted_in_order(&coordinator, millis(73), Duration::MAX).await;
}

/// The average patience then rises and falls, so a later caller can be deferred for less time.
#[tokio::test(start_paused = true)]
async fn the_callers_of_one_lock_keep_their_order_among_mixed_timeouts() {
    let model = Model::with_capacity(CAPACITY);
    let coordinator = model.connect().await;
    for limit in [300, 600] {
        Load::new(Call::Timed(millis(limit)), 2 * CAPACITY, secs(20)).start(&coordinator);
    }
    sleep(secs(6)).await;

    for gap in [0, 1, 5, 20] {
        assert_granted_in_order(&coordinator, millis(gap), Duration::MAX).await;
    }
}

#[tokio::test(start_paused = true)]
async fn try_lock_is_only_deferred_for_the_request_timeout() {
    let model = Model::with_capacity(10);
    let coordinator = model.connect().await;
    Load::new(Call::Timed(secs(4)), 40, secs(100)).start(&coordinator);
    sleep(secs(60)).await;

    let mut shed = 0;
    for index in 0..6 {
        let start = Instant::now();
        if let Err(error) = coordinator.mutex(index.to_string()).try_lock().await {
            assert!(error.to_string().contains("overloaded"), "{error}");
            shed += 1;
        }
        assert!(start.elapsed() < secs(8), "{:?}", start.elapsed());
    }
    assert!(shed > 0);
}

#[tokio::test(start_paused = true)]
async fn the_callers_of_one_lock_keep_their_order_as_a_stall_ends() {
    let model = Model::with_latency(|time, _| millis(2200).saturating_sub(time) + time / 20 + millis(2));
    let coordinator = model.connect().await;
    for (limit, pause) in [(secs(2), millis(1100)), (secs(10), millis(950))] {
        for index in 0..4 {
            tokio::spawn(Call::Timed(limit).make(coordinator.clone(), format!("{limit:?} {index}")));
        }
        sleep(pause).await;
    }

    assert_granted_in_order(&coordinator, millis(35), millis(3500)).await;
}

#[tokio::test(start_paused = true)]
async fn patient_callers_are_not_starved() {
    for call in [Call::Timed(secs(3)), Call::Untimed] {
        let (_model, coordinator) = overloaded().await;

        let outcomes = Load::new(call, CAPACITY / 2, secs(4)).start(&coordinator).await.unwrap();

        assert_eq!(outcomes.failures(), 0, "{call:?}");
        assert!(outcomes.longest() < secs(3), "{call:?}: {:?}", outcomes.longest());
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_untimed_calls_gets_most_of_the_capacity() {
    let (_model, coordinator) = overloaded().await;

    let start = Instant::now();
    let burst = (0..3 * CAPACITY)
        .map(|index| tokio::spawn(Call::Untimed.make(coordinator.clone(), index.to_string())));
    try_join_all(burst).await.unwrap();

    assert!(start.elapsed() < secs(6), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_noticed_under_overload() {
    let (model, coordinator) = overloaded().await;
    inject(&model.service, Operation::Enqueue, Fault::Delay(secs(1000)));

    let start = Instant::now();
    let error = coordinator.mutex("late").try_lock().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(start.elapsed() < secs(12), "{:?}", start.elapsed());
}

/// The service answers only the test's own enqueues, so the cap's slots stay taken.
#[tokio::test(start_paused = true)]
async fn loops_and_later_steps_are_never_deferred() {
    let (model, coordinator) = overloaded().await;
    let first = model.connect().await;
    let is_other_call = |call: &leasehold::memory::Call| {
        call.operation == Operation::Enqueue
            && call.path.as_ref().is_some_and(|path| path.name().starts_with("Dropped"))
    };
    inject_at(&model.service, is_other_call, |_| Fault::Delay(secs(2)));
    sleep(millis(400)).await;

    let mutex = coordinator.mutex("ordinary");
    let silent = [Model::with_latency(|_, _| secs(1)), Model::with_latency(|_, _| secs(1))];
    let members =
        [("a", coordinator.clone()), ("b", silent[0].connect().await), ("c", silent[1].connect().await)];
    let quorum = QuorumLock::new(members, "quorum").unwrap();
    for shed in [
        mutex.try_lock_for(millis(20)).await.unwrap_err(),
        mutex.cohort(Default::default()).try_lock_for(millis(20)).await.unwrap_err(),
        quorum.try_lock_for(millis(20)).await.unwrap_err(),
    ] {
        assert!(shed.kind() == ErrorKind::Unavailable && shed.to_string().contains("overloaded"), "{shed}");
    }

    let start = Instant::now();
    let both = MultiLock::new().member("a", first.mutex("a")).member("b", coordinator.mutex("b"));
    let _guard = both.lock().await.unwrap();
    let _member = coordinator.group("workers").join_persistent("me").await.unwrap();
    let is_leading = Notify::new();
    let lead = async |_| {
        is_leading.notify_one();
        Ok(())
    };
    coordinator.election("leader").lead(is_leading.notified(), lead).await.unwrap();

    assert!(start.elapsed() < millis(100), "{:?}", start.elapsed());
}
