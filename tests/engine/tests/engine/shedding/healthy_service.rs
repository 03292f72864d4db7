//! A service with spare capacity, whose callers give up for other reasons. No other call may fail.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::future::join_all;
use leasehold::Coordinator;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use tokio::time::{sleep, timeout};

use super::model::{Call, LIMIT, Load, Model, exponential};
use crate::fixture::*;

/// Starts `count` calls at once, and drops them all after `limit`.
async fn cancel_a_batch(coordinator: &Coordinator, round: usize, count: usize, limit: Duration) {
    let mutexes: Vec<_> =
        (0..count).map(|index| coordinator.mutex(format!("batch {round} {index}"))).collect();
    let _ = timeout(limit, join_all(mutexes.iter().map(|mutex| mutex.lock()))).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_do_not_harm_the_others() {
    let model = Model::with_latency(|_, _| millis(50));
    let coordinator = model.connect().await;
    let rate = few_or_all(200, 2000);

    Load::new(Call::Dropped(millis(5)), rate / 2, secs(4)).start(&coordinator);
    let others = Load::new(Call::Timed(LIMIT), rate, secs(4)).start(&coordinator).await.unwrap();

    assert_eq!(others.during(secs(1)..).failures(), 0);
}

/// Every reply takes over twice as long as the few impatient callers wait.
#[tokio::test(start_paused = true)]
async fn a_few_impatient_callers_do_not_harm_the_others() {
    let model = Model::with_latency(|_, _| millis(50));
    let coordinator = model.connect().await;

    Load::new(Call::Dropped(millis(20)), 10, secs(4)).start(&coordinator);
    let others = Load::new(Call::Dropped(millis(70)), 200, secs(4)).start(&coordinator).await.unwrap();

    assert_eq!(others.failures(), 0);
}

#[tokio::test(start_paused = true)]
async fn cancelled_batches_do_not_harm_the_others() {
    let models = [
        Model::with_latency(|_, _| millis(50)),
        Model::with_latency(|_, random| millis(5) + exponential(random, millis(25))),
    ];
    for model in models {
        let coordinator = model.connect().await;
        let others = Load::new(Call::Timed(LIMIT), few_or_all(200, 2000), secs(5)).start(&coordinator);

        for round in 0..3 {
            sleep(secs(1)).await;
            cancel_a_batch(&coordinator, round, few_or_all(100, 500), millis(4)).await;
        }

        assert_eq!(others.await.unwrap().during(secs(1)..).failures(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_latency_just_below_the_timeout_fails_no_call() {
    for latency in [60, 70, 85] {
        let model = Model::with_latency(move |_, _| millis(latency));
        let load = Load::new(Call::Timed(millis(100)), 100, few_or_all(secs(3), secs(10)));

        assert_eq!(load.start(&model.connect().await).await.unwrap().failures(), 0, "{latency} ms");
    }
}

/// At least half of the replies are too late, so long runs of late ones occur by chance.
#[tokio::test(start_paused = true)]
async fn an_uneven_latency_does_not_harm_the_patient_callers() {
    let latencies: [fn(&SeededRng) -> Duration; 3] = [
        |random| random.millis_in(2..=97),
        |random| millis(random.pick(&[2, 80, 80])),
        |random| exponential(random, millis(60)).clamp(millis(2), millis(97)),
    ];
    for latency in latencies {
        for &scale in few_or_all(&[10][..], &[1, 10]) {
            let model = Model::with_latency(move |_, random| latency(random) * scale);
            let coordinator = model.connect().await;
            let duration = few_or_all(secs(4), secs(40)) * scale;

            Load::new(Call::Dropped(millis(35) * scale), 300 / scale, duration).start(&coordinator);
            let others = Load::new(Call::Dropped(millis(110) * scale), 100 / scale, duration);

            assert_eq!(others.start(&coordinator).await.unwrap().failures(), 0, "at a scale of {scale}");
        }
    }
}

/// Two in five calls fail in any case, because their replies take slightly too long.
#[tokio::test(start_paused = true)]
async fn slow_spells_within_twice_the_timeout_fail_no_other_call() {
    let successes = async |shed_load| {
        let model = Model::with_latency(|time, _| millis(if time.as_secs() % 5 < 3 { 200 } else { 600 }));
        let coordinator = model.builder().shed_load(shed_load).connect().await.unwrap();
        let load = Load::new(Call::Timed(LIMIT), 30, few_or_all(secs(20), secs(120)));
        load.start(&coordinator).await.unwrap().successes()
    };

    assert_eq!(successes(true).await, successes(false).await);
}

#[tokio::test(start_paused = true)]
async fn lost_replies_do_not_harm_later_calls() {
    let model = Model::with_latency(|_, _| millis(2));
    let coordinator = model.connect().await;
    let _guard = coordinator.mutex("held").lock().await.unwrap();
    for index in 0..4 {
        tokio::spawn(Call::Timed(LIMIT).make(coordinator.clone(), format!("lost {index}")));
    }
    sleep(millis(1100)).await;

    let burst = (0..200).map(|index| Call::Timed(LIMIT).make(coordinator.clone(), index.to_string()));
    assert!(join_all(burst).await.iter().all(|result| matches!(result, Some(Ok(())))));
    assert!(is_busy(coordinator.mutex("held").try_lock_for(LIMIT).await));
    for call in [Call::TimedFlight(millis(50)), Call::Timed(LIMIT)] {
        assert_eq!(
            Load::new(call, 100, secs(1)).start(&coordinator).await.unwrap().failures(),
            0,
            "{call:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn callers_behind_a_held_lock_do_not_harm_the_others() {
    let model = Model::with_capacity(5000);
    let coordinator = model.connect().await;
    let _guard = coordinator.mutex("held").lock().await.unwrap();
    let load = Load::new(Call::Dropped(LIMIT), 400, few_or_all(secs(2), secs(4)));

    Load { name: Some("held"), ..load }.start(&coordinator);

    assert_eq!(load.start(&coordinator).await.unwrap().failures(), 0);
}

/// More calls are dropped at once than the session sends at once.
#[tokio::test(start_paused = true)]
async fn an_unsent_cache_miss_only_outlives_its_caller_without_shedding() {
    for shed_load in [false, true] {
        let model = Model::with_latency(|_, _| millis(100));
        let coordinator = model.builder().shed_load(shed_load).connect().await.unwrap();
        let enqueues = inject(&model.service, Operation::Enqueue, Fault::Delay(millis(100)));

        let misses =
            (0..50).map(|index| Call::DroppedFlight(millis(50)).make(coordinator.clone(), index.to_string()));
        join_all(misses).await;
        sleep(secs(1)).await;

        assert_eq!(enqueues.load(SeqCst), if shed_load { 32 } else { 50 });
    }
}

/// The first caller starts the attempt that both share, and is dropped before it has been sent.
#[tokio::test(start_paused = true)]
async fn a_dropped_cache_miss_leaves_its_attempt_to_the_next_caller() {
    let model = Model::with_latency(|_, _| millis(100));
    let coordinator = model.connect().await;
    let _burst: Vec<_> = (0..50)
        .map(|index| tokio::spawn(Call::Untimed.make(coordinator.clone(), index.to_string())))
        .collect();
    wait_until_idle().await;
    tokio::spawn(Call::DroppedFlight(millis(50)).make(coordinator.clone(), "page".to_owned()));
    wait_until_idle().await;

    let result = Call::TimedFlight(secs(1)).make(coordinator, "page".to_owned()).await;

    result.unwrap().unwrap();
}
