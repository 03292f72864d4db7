//! A service with spare capacity that is slow for a while. A cap may be set in vain, but must not
//! last.

use std::collections::HashSet;
use std::f64::consts::TAU;
use std::future::ready;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::model::{AMPLE, Call, LIMIT, Load, Model, uniform};
use crate::fixture::*;

/// Asserts that no call fails from 1.5 s after the trouble has ended.
async fn assert_recovers(model: Model, limit: Duration, trouble_ends: Duration) {
    let recovered = trouble_ends + millis(1500);
    let load = Load::new(Call::Dropped(limit), few_or_all(200, 400), recovered + secs(1));

    let outcomes = load.start(&model.connect().await).await.unwrap();

    assert_eq!(outcomes.during(recovered..).failures(), 0, "with a limit of {limit:?}");
}

#[tokio::test(start_paused = true)]
async fn calls_succeed_after_a_failover_to_a_distant_leader() {
    for (latency, limit) in [(40, 100), (60, 100), (85, 100), (150, 500), (400, 500)] {
        let stall = millis(500)..millis(1500);
        let model = Model::with_latency(move |time, _| {
            if time < stall.start { millis(2) } else { stall.end.saturating_sub(time) + millis(latency) }
        });

        assert_recovers(model, millis(limit), millis(1500 + 6 * latency)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn calls_succeed_after_repeated_pauses() {
    let model = Model::with_latency(|time, _| {
        let in_period = millis(time.as_millis() as u64 % 600);
        let pause = if time < secs(3) { millis(300).saturating_sub(in_period) } else { Duration::ZERO };
        pause + millis(30)
    });

    assert_recovers(model, millis(100), secs(3)).await;
}

#[tokio::test(start_paused = true)]
async fn calls_succeed_after_a_slow_second() {
    for usual in [2..=2, 60..=60, 85..=85, 10..=90] {
        let model = Model::with_latency(move |time, random| {
            if (millis(500)..millis(1500)).contains(&time) {
                millis(250)
            } else {
                random.millis_in(usual.clone())
            }
        });

        assert_recovers(model, millis(100), millis(1500)).await;
    }
}

/// The cap is set just as the spell ends, which is the worst moment. The guide quotes this figure.
#[tokio::test(start_paused = true)]
async fn calls_succeed_within_three_seconds_of_a_spell_that_draws_a_cap() {
    let slow = millis(500)..millis(1800);
    for usual in [2, 60, 85] {
        let spell = slow.clone();
        let model =
            Model::with_latency(move |time, _| millis(if spell.contains(&time) { 250 } else { usual }));
        let load = Load::new(Call::Dropped(millis(100)), 200, slow.end + secs(4));

        let outcomes = load.start(&model.connect().await).await.unwrap();

        assert_eq!(outcomes.during(slow.end + secs(3)..).failures(), 0, "{usual} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn hopeless_callers_do_not_harm_the_others_for_long() {
    for limit in [70, 120, 500] {
        let model =
            Model::with_latency(
                |time, random| if time < millis(300) { millis(2) } else { random.millis_in(48..=52) },
            );
        let coordinator = model.connect().await;

        Load::new(Call::Dropped(millis(40)), 450, secs(3)).start(&coordinator);
        let others = Load::new(Call::Dropped(millis(limit)), 150, secs(3)).start(&coordinator).await.unwrap();

        assert_eq!(others.during(millis(1800)..).failures(), 0, "with a limit of {limit} ms");
    }
}

/// The spell is long enough to draw a cap, and to show that it doesn't help.
#[tokio::test(start_paused = true)]
async fn an_uneven_latency_does_not_keep_the_cap_down() {
    for round in 1..=few_or_all(1, 10) {
        let slow = millis(500 + 23 * round)..millis(2100 + 23 * round);
        let recovered = slow.end + secs(2);
        let model =
            Model::with_latency(
                move |time, random| if slow.contains(&time) { millis(250) } else { random.millis_in(2..=97) },
            );
        let coordinator = model.connect().await;

        Load::new(Call::Dropped(millis(35)), 300, secs(7)).start(&coordinator);
        let others = Load::new(Call::Dropped(millis(100)), 100, secs(7)).start(&coordinator).await.unwrap();

        let percent = others.during(recovered..).success_percent();
        assert!(percent >= 95, "{percent}% in round {round}");
    }
}

/// Half of the calls fail in any case.
#[tokio::test(start_paused = true)]
async fn recurring_slow_spells_do_not_keep_the_cap_down() {
    for &rate in few_or_all(&[120][..], &[30, 120]) {
        let model = Model::with_latency(|time, _| millis(if time.as_secs() % 10 < 5 { 300 } else { 800 }));
        let load = Load::new(Call::Timed(LIMIT), rate, few_or_all(secs(60), secs(120)));

        let percent = load.start(&model.connect().await).await.unwrap().during(secs(40)..).success_percent();

        assert!(percent >= 35, "{percent}% of {rate} calls per second");
    }
}

/// The cap has helped until then, but must not outlast the overload.
#[tokio::test(start_paused = true)]
async fn calls_succeed_after_an_overload_ends_on_a_distant_leader() {
    let failover = secs(8);
    let model = Model::new(
        move |time| if time < failover { 100 } else { AMPLE },
        move |time, _| if time < failover { Duration::ZERO } else { millis(600) },
    );
    let coordinator = model.connect().await;

    Load::new(Call::Dropped(millis(500)), 200, secs(22)).start(&coordinator);
    let others = Load::new(Call::Dropped(millis(800)), 20, secs(22)).start(&coordinator).await.unwrap();

    assert_eq!(others.during(secs(20)..).failures(), 0);
}

/// The new leader is slow enough for a cut, but its replies are in time.
#[tokio::test(start_paused = true)]
async fn the_cap_grows_after_an_overload_ends_on_a_slower_leader() {
    let failover = secs(10);
    let model = Model::new(
        move |time| if time < failover { 50 } else { AMPLE },
        move |time, _| if time < failover { Duration::ZERO } else { millis(400) },
    );
    let load = Load::new(Call::Dropped(LIMIT), 100, secs(24));

    let outcomes = load.start(&model.connect().await).await.unwrap();

    assert_eq!(outcomes.during(secs(22)..).failures(), 0);
}

/// A trickle of calls keeps the cap from expiring, but it is far too small for the burst.
#[tokio::test(start_paused = true)]
async fn a_burst_succeeds_some_time_after_an_overload() {
    let model = Model::new(|time| if time < secs(10) { 50 } else { AMPLE }, |_, _| millis(50));
    let coordinator = model.connect().await;
    Load::new(Call::Timed(LIMIT), 100, secs(10)).start(&coordinator).await.unwrap();
    Load::new(Call::Timed(LIMIT), 5, secs(20)).start(&coordinator).await.unwrap();

    let burst = Load::new(Call::Timed(LIMIT), 20_000, millis(20)).start(&coordinator).await.unwrap();

    assert_eq!(burst.failures(), 0);
}

/// The cap is still there, and no later call arrives to fill its slots.
#[tokio::test(start_paused = true)]
async fn a_small_burst_succeeds_right_after_an_overload() {
    let model = Model::new(|time| if time < secs(10) { 50 } else { AMPLE }, |_, _| millis(5));
    let coordinator = model.connect().await;
    Load::new(Call::Timed(LIMIT), 100, secs(10)).start(&coordinator).await.unwrap();

    let burst = Load::new(Call::Timed(LIMIT), 100_000, millis(1)).start(&coordinator).await.unwrap();

    assert_eq!(burst.failures(), 0);
}

/// The cap is useless in the slow spell, so a rest follows that would outlast the overload.
#[tokio::test(start_paused = true)]
async fn an_overload_soon_after_a_slow_spell_is_shed() {
    let slow = secs(1)..secs(15);
    let overload_begins = slow.end + secs(3);
    let model = Model::new(
        move |time| if time < overload_begins { AMPLE } else { 50 },
        move |time, _| millis(if slow.contains(&time) { 1200 } else { 2 }),
    );
    let load = Load::new(Call::Timed(LIMIT), 100, overload_begins + secs(14));

    let outcomes = load.start(&model.connect().await).await.unwrap();

    let per_second = outcomes.during(overload_begins + secs(10)..).successes() / 4;
    assert!(per_second >= 40, "{per_second} of 50");
}

/// Returns a service that can only grant 50 locks per second during `slow`.
fn with_slow_spell(slow: Range<Duration>) -> Model {
    Model::new(move |time| if slow.contains(&time) { 50 } else { AMPLE }, |_, _| millis(5))
}

/// More callers pile up than the queue has places, so each of them is late for its turn.
#[tokio::test(start_paused = true)]
async fn a_backlog_for_one_lock_clears_after_a_slow_spell() {
    let spell = few_or_all(secs(10), secs(20));
    let model = with_slow_spell(secs(2)..spell);
    let coordinator = model.connect().await;

    Load::new(Call::Dropped(secs(2)), 100, spell).start(&coordinator);
    let patient = Load { name: Some("ledger"), ..Load::new(Call::Untimed, 50, spell * 4) };
    let longest = patient.start(&coordinator).await.unwrap().during(spell * 4 - secs(1)..).longest();

    assert!(longest < secs(1), "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn old_waiters_that_give_up_do_not_delay_everyone() {
    let model = with_slow_spell(secs(600)..secs(630));
    let coordinator = model.connect().await;
    let holder = model.connect().await;
    let _guards = [holder.mutex("a").lock().await.unwrap(), holder.mutex("b").lock().await.unwrap()];
    let waiters =
        ["a", "b"].map(|name| tokio::spawn(Call::Untimed.make(coordinator.clone(), name.to_owned())));
    sleep(secs(600)).await;
    Load::new(Call::Dropped(millis(500)), 150, secs(30)).start(&coordinator);
    sleep(secs(20)).await;

    // The waiters rejoin their queues under the cap, and are cancelled there.
    assert!(model.service.expire_session(session_of(&coordinator).unwrap()));
    sleep(millis(500)).await;
    let untimed = Load::new(Call::Untimed, 100, secs(1)).start(&coordinator);
    waiters.iter().for_each(|waiter| waiter.abort());

    let longest = untimed.await.unwrap().longest();
    assert!(longest < secs(8), "{longest:?}");
}

/// Every write takes longer than the callers wait, so only dropped calls can fill the cache.
#[tokio::test(start_paused = true)]
async fn a_cache_warms_up_on_a_slow_disk() {
    const RATE: u32 = 200;
    const KEYS: u64 = 500;

    for &(median, sigma) in
        few_or_all(&[(500, 0.2)][..], &[(120, 0.3), (250, 0.3), (250, 0.8), (500, 0.2), (500, 0.5)])
    {
        let model = Model::with_latency(move |time, random| {
            let normal = (-2.0 * uniform(random).ln()).sqrt() * (TAU * uniform(random)).cos();
            millis(if time < secs(1) { 2 } else { median }).mul_f64((sigma * normal).exp())
        });
        let coordinator = model.connect().await;
        Load::new(Call::Untimed, 40, millis(500)).start(&coordinator);
        sleep(secs(1)).await;

        let cache = Arc::new(Mutex::new(HashSet::new()));
        let random = SeededRng::new(2);
        let mut calls = Vec::new();
        for _ in 0..RATE * 11 {
            let key = random.below(KEYS);
            let flight = coordinator.single_flight(key.to_string());
            let to_read = cache.clone();
            let to_fill = cache.clone();
            let lookup = move || ready(Ok::<_, ()>(to_read.lock().unwrap().contains(&key).then_some(())));
            let load = async move |_| {
                sleep(millis(20)).await;
                to_fill.lock().unwrap().insert(key);
                Ok(())
            };

            calls.push(tokio::spawn(async move {
                timeout(millis(100), flight.get_or_load(lookup, load)).await.is_ok()
            }));
            sleep(secs(1) / RATE).await;
        }

        let last_second = try_join_all(calls.split_off(RATE as usize * 10)).await.unwrap();
        let percent = 100 * last_second.iter().filter(|is_served| **is_served).count() / last_second.len();
        assert!(percent >= 80, "{percent}% with a median of {median} ms");
    }
}
