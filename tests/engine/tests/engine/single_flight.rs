//! `SingleFlight` under races, drops, outages and timeouts.

use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use leasehold::memory::{Fault, Operation};
use leasehold::{Coordinator, Error, ErrorKind, OptionalExt};
use leasehold_testkit::polls::poll_times;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// A cache in which 0 is a miss. A load stores its own number.
#[derive(Default)]
struct Cache {
    value: AtomicU32,
    lookups: AtomicU32,
    loads: AtomicU32,
    /// The delay of a lookup's reply, which can be outdated.
    lookup_time: Duration,
    load_time: Duration,
}

impl Cache {
    fn new(lookup_time: Duration, load_time: Duration) -> &'static Self {
        Box::leak(Box::new(Self { lookup_time, load_time, ..Self::default() }))
    }

    async fn lookup(&self) -> Result<Option<u32>, ()> {
        self.lookups.fetch_add(1, SeqCst);
        let value = self.value.load(SeqCst);
        sleep(self.lookup_time).await;
        Ok((value != 0).then_some(value))
    }

    async fn load(&self) -> Result<u32, ()> {
        let number = self.loads.fetch_add(1, SeqCst) + 1;
        sleep(self.load_time).await;
        self.value.store(number, SeqCst);
        Ok(number)
    }

    async fn get(&'static self, coordinator: &Coordinator) -> Result<u32, Error> {
        coordinator
            .single_flight("one")
            .get_or_load(|| self.lookup(), |_| self.load())
            .await
            .map(Result::unwrap)
    }

    async fn get_within(
        &'static self,
        coordinator: &Coordinator,
        max_wait: Duration,
    ) -> Result<Option<u32>, Error> {
        let flight = coordinator.single_flight("one");
        Ok(flight
            .try_get_or_load_for(max_wait, || self.lookup(), |_| self.load())
            .await
            .optional()?
            .map(Result::unwrap))
    }
}

async fn after<T>(delay: Duration, call: impl Future<Output = T>) -> T {
    sleep(delay).await;
    call.await
}

#[track_caller]
fn assert_all_fail(outcomes: Vec<Result<u32, Error>>, kind: ErrorKind) {
    outcomes.into_iter().for_each(|outcome| assert_eq!(outcome.unwrap_err().kind(), kind));
}

#[tokio::test(start_paused = true)]
async fn cache_miss_during_a_load_gets_the_loaded_value() {
    for fault in [Fault::None, Fault::Stale, Fault::Delay(millis(3)), Fault::DelayReply(millis(3))] {
        for (delay, is_local) in (0..60).flat_map(|delay| [(delay, false), (delay, true)]) {
            let (service, [first, second]) = setup().await;
            let calls = inject_for(&service, &second, move |_| fault);
            let cache = Cache::new(millis(4), millis(30));
            let start = Instant::now();
            let late = after(millis(delay), cache.get(if is_local { &first } else { &second }));
            assert_eq!(tokio::try_join!(cache.get(&first), late).unwrap(), (1, 1), "{fault:?} at {delay}");
            assert!(start.elapsed() < millis(200) && calls.load(SeqCst) <= 10, "{fault:?} at {delay}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_check_the_cache_concurrently_without_polling() {
    let (service, coordinators) = setup::<3>().await;
    let cache = Cache::new(secs(1), secs(600));
    let start = Instant::now();
    let reads = inject(&service, Operation::View, Fault::None);
    let values = join_all((0..300).map(|at| cache.get(&coordinators[at % 3]))).await;
    assert!(values.into_iter().all(|value| value.unwrap() == 1));
    assert!(start.elapsed() < secs(607), "{:?}", start.elapsed());
    // Each of the two waiting processes also reads the queue for its entry.
    assert!(
        cache.lookups.load(SeqCst) <= 610 && reads.load(SeqCst) <= 6 + 2,
        "{reads:?} {:?}",
        cache.lookups
    );
}

#[tokio::test(start_paused = true)]
async fn slow_lock_release_delays_the_loader_by_at_most_250_ms() {
    for (fault, waited, entries_left) in [
        (Fault::Delay(millis(200)), millis(200), 0),
        (Fault::Delay(secs(1)), millis(250), 1),
        (Fault::Delay(secs(3_600)), millis(250), 1),
    ] {
        let (service, [coordinator]) = setup().await;
        inject_once(&service, Operation::Withdraw, fault);
        let cache = Cache::new(Duration::ZERO, secs(1));

        let start = Instant::now();
        assert_eq!(cache.get(&coordinator).await.unwrap(), 1);
        assert_about(start.elapsed(), cache.load_time + waited);
        assert_eq!(entries(&service), entries_left, "{fault:?}");

        sleep(2 * REQUEST_TIMEOUT).await;
        assert_eq!(entries(&service), 0, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_notification_only_delays_the_waiters() {
    let (service, [first, second]) = setup().await;
    inject(&service, Operation::Wait, Fault::LoseEvent(secs(3600)));
    let cache = Cache::new(millis(1), secs(1));
    let both = async { tokio::try_join!(cache.get(&first), cache.get(&second)) };
    assert_eq!(timeout(TTL, both).await.unwrap().unwrap(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_caller_at_any_poll_does_not_block_waiters() {
    // The dropped caller loads, waits for a local load, or waits for a remote load.
    for (delay, first) in [(0, 0), (10, 0), (10, 1)] {
        for polls in 0.. {
            let (service, coordinators) = setup::<2>().await;
            let cache = Cache::new(millis(2), millis(30));

            let dropped = after(millis(delay), poll_times(cache.get(&coordinators[0]), polls, millis(1)));
            let rest = [(5, first), (15, 0), (15, 0), (15, 1)];
            let rest = join_all(rest.map(|(delay, at)| after(millis(delay), cache.get(&coordinators[at]))));
            let (dropped, rest) = timeout(secs(1), async { tokio::join!(dropped, rest) }).await.unwrap();

            let loads = cache.loads.load(SeqCst);
            assert!(loads <= 2 && rest.into_iter().all(|value| value.unwrap() == loads), "{polls} polls");

            wait_until_idle().await;
            assert_eq!(entries(&service), 0);

            if dropped.is_some() {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_process_is_not_starved_when_nothing_is_cached() {
    let (service, [fast, slow]) = setup().await;
    inject_for(&service, &slow, |_| Fault::Delay(millis(5)));
    let cache = Cache::new(millis(0), millis(50));
    let get = async |coordinator: &Coordinator| {
        coordinator
            .single_flight("one")
            .get_or_load(async || Ok(None), move |_| cache.load())
            .await
            .unwrap()
            .unwrap()
    };
    let (numbers, late) = tokio::join!(join_all((0..20).map(|_| get(&fast))), after(millis(1), get(&slow)));
    assert!(numbers.is_sorted() && late <= 6, "{late} among {numbers:?}");
}

#[tokio::test(start_paused = true)]
async fn panics_count_as_failed_loads() {
    let (_service, [coordinator]) = setup().await;
    let cache = Cache::new(millis(1), millis(50));
    let calls = (0..20).map(|_| {
        let flight = coordinator.single_flight("one");
        tokio::spawn(async move {
            flight.get_or_load(move || cache.lookup(), async |_| resume_unwind(Box::new(()))).await
        })
    });
    let outcomes: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
    assert_eq!(outcomes.len(), 18);
    assert!(outcomes.into_iter().all(|outcome| outcome.unwrap_err().kind() == ErrorKind::LoadFailed));
}

#[tokio::test(start_paused = true)]
async fn outage_fails_cache_misses_promptly_but_still_serves_hits() {
    let (service, [coordinator]) = setup().await;
    let cache = Cache::new(millis(0), millis(0));
    service.pause();
    assert_eq!(cache.get_within(&coordinator, millis(100)).await.unwrap_err().kind(), ErrorKind::Unavailable);
    let calls = join_all((0..100).map(|_| cache.get(&coordinator)));
    assert_all_fail(timeout(REQUEST_TIMEOUT + millis(50), calls).await.unwrap(), ErrorKind::Unavailable);
    cache.value.store(7, SeqCst);
    assert_eq!(cache.get(&coordinator).await.unwrap(), 7);
}

#[tokio::test(start_paused = true)]
async fn outage_during_a_load_fails_the_loader_and_waiters() {
    let (service, coordinators) = setup::<2>().await;
    let cache = Cache::new(millis(1), secs(3600));
    let waiters = after(secs(1), join_all((0..100).map(|at| cache.get(&coordinators[at % 2]))));
    let all = async {
        tokio::join!(cache.get(&coordinators[0]), waiters, after(secs(2), async { service.pause() }))
    };
    let (loader, waiters, ()) = timeout(TTL * 3, all).await.unwrap();
    assert_eq!(loader.unwrap_err().kind(), ErrorKind::Lost);
    assert_all_fail(waiters, ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_waiters_but_lets_the_load_finish() {
    let (_service, coordinators) = setup::<2>().await;
    let cache = Cache::new(millis(1), secs(5));
    let waiters =
        after(secs(1), timeout(secs(3), join_all((0..10).map(|at| cache.get(&coordinators[at % 2])))));
    let shutdowns =
        after(secs(2), join_all(coordinators.iter().map(|coordinator| coordinator.shutdown(secs(10)))));
    let (loader, waiters, shutdowns) = tokio::join!(cache.get(&coordinators[0]), waiters, shutdowns);
    assert!(loader.unwrap() == 1 && shutdowns.iter().all(Result::is_ok));
    assert_all_fail(waiters.unwrap(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn timeout_applies_to_waiting_but_not_to_loading() {
    let (_service, coordinators) = setup::<2>().await;
    let cache = Cache::new(millis(0), secs(60));
    let waiters = [(0, 0), (0, 500), (1, 0), (1, 500), (1, 900)].map(async |(at, max_wait)| {
        let start = Instant::now();
        assert_eq!(cache.get_within(&coordinators[at], millis(max_wait)).await.unwrap(), None);
        assert!((millis(max_wait)..millis(max_wait + 10)).contains(&start.elapsed()));
    });
    let (loaded, _) =
        tokio::join!(cache.get_within(&coordinators[0], millis(100)), after(secs(1), join_all(waiters)));
    assert_eq!(loaded.unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn nested_load_succeeds_only_for_a_different_key() {
    let (_service, [coordinator]) = setup().await;
    for (name, expected) in [("two", Some(1)), ("one", None)] {
        let cache = Cache::new(millis(0), millis(0));
        let inner = coordinator.clone();
        let load = async move |_| cache.get_within(&inner, secs(60)).await;
        let outer = coordinator.single_flight(name).get_or_load(async || Ok(None), load).await;
        assert_eq!(outer.unwrap().unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_with_a_timeout_takes_over_a_failed_load_under_steady_traffic() {
    // The failed load is local or remote, and the callers wait or only try.
    for (at, max_wait) in [(0, 500), (1, 500), (0, 0), (1, 0)] {
        let (_service, coordinators) = setup::<2>().await;
        let cache = Cache::new(millis(5), millis(20));
        let flight = coordinators[at].single_flight("one");
        let failing = flight.get_or_load(move || cache.lookup(), |_| after(secs(1), async { Err(()) }));
        let traffic =
            (50..600).map(|at| after(millis(2 * at), cache.get_within(&coordinators[0], millis(max_wait))));
        let (failed, outcomes) = tokio::join!(failing, join_all(traffic));
        assert_eq!(failed.unwrap(), Err(()));
        assert!(outcomes.into_iter().map(Result::unwrap).skip(480).all(|value| value == Some(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn lookup_slower_than_the_timeout_does_not_fail_the_call() {
    let (_service, [coordinator]) = setup().await;
    for max_wait in [0, 50] {
        let cache = Cache::new(millis(60), millis(1));
        assert_eq!(cache.get_within(&coordinator, millis(max_wait)).await.unwrap(), Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn lock_requests_are_coalesced_across_staggered_cache_misses() {
    for max_wait in [0, 500, 60_000] {
        let (service, [first, second]) = setup().await;
        let calls = inject_for(&service, &second, |_| Fault::None);
        let cache = Cache::new(millis(15), secs(4));
        let misses = (5..305).map(|at| after(millis(10 * at), cache.get_within(&second, millis(max_wait))));
        let (loaded, outcomes) = tokio::join!(cache.get(&first), join_all(misses));
        assert!(loaded.unwrap() == 1 && outcomes.iter().all(Result::is_ok));
        // Cache misses keep arriving for three seconds, after which the waiter also joins the
        // queue.
        assert!(calls.load(SeqCst) <= 30 + 10 + 4, "{calls:?} calls with a timeout of {max_wait} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hanging_lookup_outside_the_lock_blocks_only_its_own_caller() {
    for (at, first_load) in [(0, Ok(())), (1, Ok(())), (0, Err(())), (1, Err(()))] {
        let (_service, coordinators) = setup::<2>().await;
        let cache = Cache::new(millis(1), millis(100));
        let lookups = Arc::new(AtomicU32::new(0));
        let flight = coordinators[0].single_flight("one");
        let loading = coordinators[at].single_flight("one");

        let load = async move |_| {
            after(millis(50), async { first_load }).await?;
            cache.load().await
        };
        let lookup = async move || if lookups.fetch_add(1, SeqCst) == 0 { Ok(None) } else { pending().await };

        let hanging = after(millis(10), flight.get_or_load(lookup, move |_| cache.load()));
        let waiters = after(millis(20), join_all((0..100).map(|_| cache.get(&coordinators[0]))));
        let rest = async { tokio::join!(loading.get_or_load(move || cache.lookup(), load), waiters).1 };

        tokio::select! {
            _ = hanging => unreachable!(),
            values = timeout(secs(1), rest) => assert!(values.unwrap().into_iter().all(|value| value.unwrap() == 1)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_lookup_is_not_starved_when_nothing_is_cached() {
    let (_service, [coordinator]) = setup().await;
    let cache = Cache::new(millis(0), millis(10));
    let flight = coordinator.single_flight("one");
    let get = async |lookup_time| {
        let lookup = move || after(lookup_time, async { Ok(None) });
        flight.get_or_load(lookup, move |_| cache.load()).await.unwrap().unwrap()
    };
    let traffic = join_all((0..100).map(|at| after(millis(8 * at), get(millis(0)))));
    let (_, slow) = tokio::join!(traffic, get(millis(35)));
    assert!(slow <= 25, "{slow}");
}

/// Returns the duration of a call that rejects every value, among calls that accept the next value.
async fn latency_under_constant_refreshes(
    lookup_time: Duration,
    request_delay: Option<Duration>,
) -> Duration {
    let (service, coordinators) = setup::<2>().await;
    inject_for(&service, &coordinators[1], move |_| request_delay.map_or(Fault::None, Fault::Delay));
    let cache = Cache::new(millis(0), millis(50));
    let start = Instant::now();
    let get_next = async |coordinator: &Coordinator| {
        let old = cache.value.load(SeqCst);
        let lookup = async move || Ok(Some(cache.value.load(SeqCst)).filter(|value| *value > old));
        coordinator.single_flight("one").get_or_load(lookup, move |_| cache.load()).await.unwrap().unwrap()
    };
    let first = usize::from(request_delay.is_none());
    let traffic =
        (0..1500).map(|at| after(millis(2 * at), join_all(coordinators[first..].iter().map(get_next))));
    let rejecting = after(millis(10), async {
        let lookup = move || after(lookup_time, async { Ok(None) });
        coordinators[1]
            .single_flight("one")
            .get_or_load(lookup, move |_| cache.load())
            .await
            .unwrap()
            .unwrap();
        start.elapsed()
    });
    tokio::join!(join_all(traffic), rejecting).1
}

#[tokio::test(start_paused = true)]
async fn slow_lookup_is_not_starved_by_constant_refreshes() {
    let time = latency_under_constant_refreshes(millis(70), None).await;
    assert!(time < secs(1), "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_process_is_not_starved_by_constant_refreshes() {
    let time = latency_under_constant_refreshes(millis(0), Some(millis(5))).await;
    assert!(time < secs(1), "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn caller_that_joins_an_existing_waiter_detects_an_outage() {
    for (at, max_wait) in [(0, 0), (0, 500), (0, 60_000), (1, 0), (1, 500), (1, 60_000)] {
        let (service, coordinators) = setup::<2>().await;
        let cache = Cache::new(millis(0), secs(3600));
        let new_miss = after(secs(1), async {
            service.pause();
            let expected = if max_wait == 500 { millis(max_wait) } else { REQUEST_TIMEOUT };
            timeout(expected + millis(10), cache.get_within(&coordinators[at], millis(max_wait)))
                .await
                .unwrap()
        });
        let earlier = after(millis(100), cache.get(&coordinators[at]));
        let (_, earlier, new_miss) = tokio::join!(cache.get(&coordinators[0]), earlier, new_miss);
        assert_eq!(new_miss.unwrap_err().kind(), ErrorKind::Unavailable);
        assert_eq!(earlier.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}

#[test]
fn waiters_fail_when_the_driver_stops() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let driver = runtime();
    let cache = Cache::new(millis(0), millis(0));
    let (_service, [coordinator]) = driver.block_on(setup());
    let _guard = driver.block_on(coordinator.mutex("one").lock()).unwrap();
    let flight = coordinator.single_flight("one");
    let mut call = std::pin::pin!(flight.get_or_load(async || Ok(None), move |_| cache.load()));
    assert!(driver.block_on(async { timeout(millis(10), &mut call).await }).is_err());
    drop(driver);
    let outcome = runtime().block_on(async { timeout(secs(60), call).await });
    assert_eq!(outcome.unwrap().unwrap_err().kind(), ErrorKind::DriverGone);
}

/// Sends a request each `interval`, with a timeout of `timeout_for(number)`. Returns the number of
/// requests that were not served.
async fn count_failed_requests(
    coordinators: &[Coordinator],
    cache: &'static Cache,
    first_load: Duration,
    (count, interval): (u32, Duration),
    timeout_for: impl Fn(u32) -> Duration,
) -> usize {
    let load = async move |_| {
        if cache.loads.fetch_add(1, SeqCst) == 0 {
            sleep(first_load).await;
        }
        cache.load().await
    };
    let requests = (0..count).zip(coordinators.iter().cycle()).map(async |(number, coordinator)| {
        sleep(interval * number).await;
        timeout(
            timeout_for(number),
            coordinator.single_flight("one").get_or_load(move || cache.lookup(), load),
        )
        .await
    });
    join_all(requests).await.into_iter().filter(|outcome| !matches!(outcome, Ok(Ok(Ok(_))))).count()
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_is_served_after_a_slow_or_endless_first_load() {
    let mixed = |number| millis(1000 + u64::from(number).pow(2) * 7919 % 2003);
    for (replicas, first_load) in [(1, secs(3)), (3, secs(3)), (1, Duration::MAX), (3, Duration::MAX)] {
        for timeout_for in [|_| secs(2), mixed] {
            let (service, coordinators) = setup::<3>().await;
            let cache = Cache::new(millis(5), millis(300));
            let lost = count_failed_requests(
                &coordinators[..replicas],
                cache,
                first_load,
                (600, millis(50)),
                timeout_for,
            )
            .await;
            assert!(lost <= 20 && entries(&service) == 0, "{lost} of 600 on {replicas} replicas");
        }
    }
}

/// The load and a lookup just fit into the timeout. The slowest link alone exceeds the timeout.
#[tokio::test(start_paused = true)]
async fn cache_is_filled_at_any_request_rate() {
    for interval in [2, 30, 100, 190, 210, 1000] {
        for link in [0, 20, 300] {
            let (service, coordinators) = setup::<2>().await;
            let cache = Cache::new(millis(20), millis(170));
            service.on_call(move |_| Fault::Delay(millis(link)));
            let traffic = (4000 / interval, millis(interval.into()));
            let lost =
                count_failed_requests(&coordinators, cache, Duration::MAX, traffic, |_| millis(200)).await;
            assert!(lost <= traffic.0 as usize / 2, "{lost} of {traffic:?} over a link of {link} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cache_is_filled_even_if_every_caller_times_out() {
    let (service, coordinators) = setup::<12>().await;
    service.on_call(|call| Fault::Delay(millis(1 + call.nth % 4)));
    let cache = Cache::new(Duration::ZERO, millis(1500));
    let begun = Instant::now();
    while cache.value.load(SeqCst) == 0 {
        assert!(begun.elapsed() < TTL, "{} loads have died", cache.loads.load(SeqCst));
        for coordinator in coordinators.clone() {
            tokio::spawn(async move { timeout(secs(1), cache.get(&coordinator)).await });
        }
        sleep(millis(200)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_load_that_hangs_after_a_long_wait_keeps_the_lock_for_a_ttl() {
    let (_service, [coordinator, rival]) = setup().await;
    let cache = Cache::new(Duration::ZERO, TTL * 100);
    let guard = rival.mutex("one").lock().await.unwrap();
    for _ in 0..300 {
        let coordinator = coordinator.clone();
        tokio::spawn(async move { timeout(secs(1), cache.get(&coordinator)).await });
        sleep(millis(200)).await;
    }
    drop(guard);
    wait_until_idle().await;
    let released = Instant::now();
    let _guard = rival.mutex("one").lock().await.unwrap();
    assert_eq!((released.elapsed() + TICK).as_secs(), TTL.as_secs());
}

/// Drops a call whose runtime has no running thread. Another call must then load the value.
async fn drop_call_on_idle_runtime(is_loader: bool) {
    let (_service, [coordinator, rival]) = setup().await;
    let guard = if is_loader { None } else { Some(rival.mutex("one").lock().await.unwrap()) };
    let idle = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let flight = coordinator.single_flight("one");
    let mut call = Box::pin(flight.get_or_load(async || Ok::<Option<()>, ()>(None), |_| pending()));
    for _ in 0..3 {
        let entered = idle.enter();
        assert!((&mut call).now_or_never().is_none());
        drop(entered);
        wait_until_idle().await;
    }
    drop((call, guard));
    let value = timeout(TTL * 2, Cache::new(Duration::ZERO, Duration::ZERO).get(&coordinator)).await;
    idle.shutdown_background();
    assert_eq!(value.unwrap().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn dropped_loader_on_an_idle_runtime_does_not_block_the_key() {
    drop_call_on_idle_runtime(true).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_waiter_on_an_idle_runtime_does_not_block_the_key() {
    drop_call_on_idle_runtime(false).await;
}

#[tokio::test(start_paused = true)]
async fn unpolled_waiters_do_not_block_the_key() {
    for has_polled_waiter in [false, true] {
        let (_service, [holder, coordinator, third]) = setup().await;
        let cache = Cache::new(millis(1), millis(50));
        let guard = holder.mutex("one").lock().await.unwrap();

        // As under `buffered`, the calls are polled until they are in the queue, and then no more.
        let mut suspended = Box::pin(join_all((0..20).map(|_| cache.get(&coordinator))));
        assert!(timeout(secs(5), &mut suspended).await.is_err());
        let polled = after(millis(10), cache.get(if has_polled_waiter { &coordinator } else { &third }));
        let (value, released) = tokio::join!(timeout(secs(1), polled), after(millis(100), guard.release()));
        released.unwrap();

        assert_eq!(value.expect("the key is blocked").unwrap(), 1);
        assert!(suspended.await.into_iter().all(|value| value.unwrap() == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn prefetching_handler_does_not_deadlock_after_a_failed_load() {
    async fn get(coordinator: &Coordinator, key: &'static str, load: Result<(), ()>, time: Duration) {
        let load = move |_| sleep(time).map(move |()| load);
        let _ = coordinator.single_flight(key).get_or_load(async || Ok(None), load).await.unwrap();
    }
    let (_service, [failing, coordinator, third]) = setup().await;
    let handler = after(millis(10), async {
        let mut rows =
            stream::iter(["order", "user"]).map(|key| get(&coordinator, key, Ok(()), millis(50))).buffered(2);
        while rows.next().await.is_some() {
            get(&coordinator, "user", Ok(()), millis(50)).await;
        }
    });
    let other = after(secs(5), get(&third, "user", Ok(()), millis(50)));
    let all = async { tokio::join!(get(&failing, "user", Err(()), secs(1)), handler, other) };
    timeout(secs(6), all).await.expect("the key is blocked");
}

#[tokio::test(start_paused = true)]
async fn rarely_polled_waiter_eventually_gets_the_lock() {
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Enqueue, Fault::Delay(millis(1)));
    let flight = coordinator.single_flight("one");
    let mut call = Box::pin(flight.get_or_load(async || Ok::<_, ()>(None), async |_| Ok(7)));
    for _ in 0..10 {
        if let std::task::Poll::Ready(value) = futures::poll!(&mut call) {
            return assert_eq!(value.unwrap(), Ok(7));
        }
        sleep(secs(2)).await;
    }
    panic!("each grant was released before the next poll");
}

#[tokio::test(start_paused = true)]
async fn waiter_joins_the_queue_after_a_delay_and_leaves_when_the_load_ends() {
    let (service, [loader, waiter]) = setup().await;
    let cache = Cache::new(millis(1), secs(60));
    let check = async {
        assert_eq!(after(secs(2), async { entries(&service) }).await, 1);
        assert_eq!(after(secs(2), async { entries(&service) }).await, 2);
    };
    let (loaded, waited, ()) = tokio::join!(cache.get(&loader), after(millis(10), cache.get(&waiter)), check);
    assert_eq!((loaded.unwrap(), waited.unwrap()), (1, 1));
    wait_until_idle().await;
    assert_eq!(entries(&service), 0);
}
