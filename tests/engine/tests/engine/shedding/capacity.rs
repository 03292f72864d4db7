//! The share of an overloaded service's capacity that goes into successful calls.

use std::time::Duration;

use futures::future::join_all;
use leasehold::ErrorKind;
use tokio::time::sleep;

use super::model::{Call, LIMIT, Load, Model};
use crate::fixture::*;

/// Offers `factor` times the `capacity`, and returns the percentage of it that is put to use once
/// the backlog has cleared. With shedding, also checks that no call fails soon after the overload.
async fn useful_percent(call: Call, processes: usize, capacity: u32, factor: u32, shed_load: bool) -> u32 {
    let model = Model::with_capacity(capacity);
    let connect = async |_| model.builder().shed_load(shed_load).connect().await.unwrap();
    let coordinators = join_all((0..processes).map(connect)).await;

    let overload = Load::new(call, capacity * factor, secs(16)).spread_over(coordinators.clone());
    sleep(secs(16)).await;
    if shed_load {
        let calm = Load::new(call, capacity / 2, secs(3)).spread_over(coordinators).await.unwrap();
        assert_eq!(calm.during(secs(2)..).failures(), 0, "{call:?} after the overload");
    }

    let successes = overload.await.unwrap().during(secs(10)..).successes();
    100 * successes as u32 / (6 * capacity)
}

async fn assert_stays_useful(call: Call) {
    for &factor in few_or_all(&[2][..], &[2, 10]) {
        let percent = useful_percent(call, 1, few_or_all(100, 200), factor, true).await;
        assert!(percent >= 90, "{percent}% at {factor} times the capacity");
    }
}

#[tokio::test(start_paused = true)]
async fn timed_calls_use_the_whole_capacity() {
    assert_stays_useful(Call::Timed(LIMIT)).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_calls_use_the_whole_capacity() {
    assert_stays_useful(Call::Dropped(LIMIT)).await;
}

#[tokio::test(start_paused = true)]
async fn timed_cache_misses_use_the_whole_capacity() {
    assert_stays_useful(Call::TimedFlight(LIMIT)).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_cache_misses_use_the_whole_capacity() {
    assert_stays_useful(Call::DroppedFlight(LIMIT)).await;
}

/// The guide quotes these figures.
#[tokio::test(start_paused = true)]
async fn calls_succeed_again_within_eight_seconds() {
    let model = Model::with_capacity(100);
    let load = Load::new(Call::Timed(LIMIT), 200, secs(11));

    let outcomes = load.start(&model.connect().await).await.unwrap();

    let per_second = outcomes.during(secs(8)..).successes() / 3;
    assert!(per_second >= 90, "{per_second} of 100");
}

#[tokio::test(start_paused = true)]
async fn the_cap_follows_a_falling_capacity() {
    let model = Model::new(|time| if time < secs(10) { 100 } else { 30 }, |_, _| Duration::ZERO);
    let load = Load::new(Call::Timed(LIMIT), 200, secs(18));

    let outcomes = load.start(&model.connect().await).await.unwrap();

    let per_second = outcomes.during(secs(14)..).successes() / 4;
    assert!(per_second >= 25, "{per_second} of 30");
}

#[tokio::test(start_paused = true)]
async fn a_fleet_shares_the_whole_capacity() {
    let fleets = few_or_all(&[(5, 100, 2)][..], &[(20, 400, 2), (20, 400, 10), (50, 500, 2), (50, 500, 10)]);
    for &(processes, capacity, factor) in fleets {
        let percent = useful_percent(Call::Dropped(LIMIT), processes, capacity, factor, true).await;
        assert!(percent >= 90, "{percent}% with {processes} processes at {factor} times the capacity");
    }
}

/// Each process gets only two replies per time limit, so it learns of a backlog late.
#[tokio::test(start_paused = true)]
async fn a_large_fleet_keeps_serving_through_a_long_overload() {
    let processes = few_or_all(10, 50);
    let capacity = 4 * processes;
    let model = Model::with_capacity(capacity);
    let coordinators = join_all((0..processes).map(|_| model.connect())).await;

    let overload = Load::new(Call::Timed(LIMIT), 2 * capacity, secs(90)).spread_over(coordinators);

    let percent = 100 * overload.await.unwrap().during(secs(30)..).successes() as u32 / (60 * capacity);
    assert!(percent >= 70, "{percent}%");
}

#[tokio::test(start_paused = true)]
async fn an_uneven_latency_does_not_hide_an_overload() {
    let model = Model::new(|_| 100, |_, random| random.millis_in(2..=97));
    let coordinator = model.connect().await;
    Load::new(Call::Dropped(millis(35)), 50, secs(10)).start(&coordinator).await.unwrap();

    let overload = Load::new(Call::Dropped(LIMIT), 300, secs(12)).start(&coordinator).await.unwrap();

    let per_second = overload.during(secs(6)..).successes() / 6;
    assert!(per_second >= 80, "{per_second} of 100");
}

#[tokio::test(start_paused = true)]
async fn without_shedding_nearly_every_call_fails() {
    for call in [Call::Timed(LIMIT), Call::DroppedFlight(LIMIT)] {
        let percent = useful_percent(call, 1, 50, 2, false).await;
        assert!(percent <= 10, "{call:?}: {percent}%");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shed_call_is_unavailable_and_says_why() {
    for call in [Call::Timed(LIMIT), Call::TimedFlight(LIMIT)] {
        let model = Model::with_capacity(100);
        let outcomes = Load::new(call, 300, secs(10)).start(&model.connect().await).await.unwrap();

        let errors: Vec<_> =
            outcomes.during(secs(7)..).0.into_iter().filter_map(|call| call.result?.err()).collect();
        let shed = errors.iter().filter(|error| error.to_string().contains("overloaded")).count();
        assert!(errors.iter().all(|error| error.kind() == ErrorKind::Unavailable), "{call:?}");
        assert!(shed > errors.len() * 9 / 10, "{call:?}: {shed} of {}", errors.len());
    }
}
