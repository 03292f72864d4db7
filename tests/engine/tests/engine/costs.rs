//! Counts polls and service calls, using the memory service with time paused. The CI checks enable
//! all features, so spans and metrics are compiled in but have no subscriber.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use futures::future::{FutureExt, join_all};
use futures::{Stream, StreamExt};
use leasehold::Coordinator;
use leasehold::admin::Recipe;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold_core::backend::PollHook;
use leasehold_fixtures::spawn_lock;
use tokio::task::{coop, yield_now};
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// Returns a coordinator on this runtime and the poll counter of its tasks.
async fn connect_counting_polls(service: &MemoryService) -> (Coordinator, Arc<AtomicU64>) {
    let polls = Arc::new(AtomicU64::new(0));
    let counting = polls.clone();
    let gate = PollHook::new(move |_| {
        counting.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(())
    });
    let builder = builder_for(service.backend());
    (builder.poll_hook(gate).connect().await.unwrap(), polls)
}

/// Neither clock checks nor session renewals wake waiters or holders.
#[tokio::test(start_paused = true)]
async fn idle_waiters_and_holders_are_not_polled() {
    const WAITERS: u64 = 100;
    let service = MemoryService::with_tokio_time();
    let (coordinator, polls) = connect_counting_polls(&service).await;
    let held = coordinator.mutex("one").lock().await.unwrap();
    let waiters: Vec<_> = (0..WAITERS).map(|_| spawn_lock(coordinator.mutex("one"))).collect();
    // Let the waiters start watching their own entries.
    sleep(secs(1)).await;
    let before = polls.load(Ordering::Relaxed);
    sleep(TTL * 60).await;
    let polled = polls.load(Ordering::Relaxed) - before;
    assert!(held.is_held(), "renewed meanwhile");
    // The session manager and the timer's task each wake every second to check the clock, and on
    // each renewal.
    assert!(polled < 3000, "{polled} polls for {WAITERS} waiters in ten minutes");
    waiters.iter().for_each(|waiter| waiter.abort());
}

/// Tokio's cooperative budget (128 steps per poll) may run out at any step of locking or releasing.
#[tokio::test(start_paused = true)]
async fn uncontended_lock_never_sleeps_when_the_coop_budget_runs_out() {
    let (_service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one");
    let start = Instant::now();
    for spent in 0..256 {
        yield_now().await;
        for _ in 0..spent {
            coop::consume_budget().await;
        }
        mutex.lock().await.unwrap().release().await.unwrap();
        assert_eq!(start.elapsed(), millis(0), "after {spent} steps");
    }
}

/// Returns the calls of a coordinator while all its tasks watch the same three things: during an
/// idle minute, and for a change of each.
async fn count_watcher_requests(tasks: usize) -> [u64; 2] {
    fn drain(stream: impl Stream<Item: Send> + Send + 'static) {
        tokio::spawn(stream.for_each(async |_| ()));
    }

    let (service, [coordinator, other]) = setup().await;
    let leader = other.election("a").campaign().await.unwrap();
    let member = other.group("a").join("").await.unwrap();
    for _ in 0..tasks {
        drain(coordinator.register("a").watch().unwrap());
        drain(coordinator.group("a").watch().unwrap());
        drain(coordinator.election("a").watch().unwrap());
    }
    sleep(secs(1)).await;

    let calls = inject_for(&service, &coordinator, |_| Fault::None);
    sleep(secs(60)).await;
    let idle = calls.swap(0, Ordering::SeqCst);

    other.register("a").write("new").await.unwrap();
    leader.set_value("new").await.unwrap();
    member.set_value("new").await.unwrap();
    wait_until_idle().await;
    [idle, calls.load(Ordering::SeqCst)]
}

#[tokio::test(start_paused = true)]
async fn request_count_does_not_grow_with_the_number_of_watchers() {
    let one = count_watcher_requests(1).await;
    let hundred = count_watcher_requests(100).await;
    // The order of simultaneous wake-ups can add a call.
    assert!(one[1] >= 3 && hundred[0] < 2 * one[0] && hundred[1] < 2 * one[1], "{hundred:?} for {one:?}");
}

#[tokio::test(start_paused = true)]
async fn group_watch_recovers_missed_value_updates_in_bounded_time() {
    const MEMBERS: u32 = 9;
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let other = connect(&service).await;
    let members = join_all((0..MEMBERS).map(async |_| other.group("a").join("old").await.unwrap())).await;
    let mut stream = builder_for(backend.clone()).connect().await.unwrap().group("a").watch().unwrap();
    stream.next().await.unwrap();
    wait_until_idle().await;
    backend.drop_notifications();
    join_all(members.iter().map(async |member| member.set_value("new").await.unwrap())).await;
    let healed = async { while stream.next().await.unwrap().iter().any(|member| member.value() == "old") {} };
    timeout(TTL / 3 * (MEMBERS + 1), healed).await.expect("all values are read in time");
}

#[tokio::test(start_paused = true)]
async fn concurrent_adds_from_one_coordinator_do_not_conflict() {
    let (service, [coordinator]) = setup().await;
    // The creation of a register takes two writes.
    coordinator.counter("a").add(1).await.unwrap();
    let writes = inject(&service, Operation::Write, Fault::Delay(millis(300)));
    let sums = join_all((0..200).map(async |_| coordinator.counter("a").add(1).await.unwrap())).await;
    assert_eq!((sums.into_iter().max(), writes.load(Ordering::SeqCst)), (Some(201), 200));
}

#[tokio::test(start_paused = true)]
async fn stalled_or_dropped_updaters_delay_others_only_once() {
    let (_service, [coordinator]) = setup().await;
    let counter = coordinator.counter("a");
    let start = Instant::now();
    let mut hanging: Vec<_> = (0..20).map(|_| Box::pin(counter.add(1))).collect();
    assert!(hanging.iter_mut().all(|addition| addition.now_or_never().is_none()));
    hanging.drain(5..10);
    assert_eq!(counter.add(100).await.unwrap(), 100);
    assert!(start.elapsed() < millis(300), "{:?}", start.elapsed());
    join_all(hanging).await;
    assert_eq!(counter.read().await.unwrap(), 115);
}

/// The service needs 40 ms for each request, even an abandoned one.
#[tokio::test(start_paused = true)]
async fn burst_on_a_slow_service_causes_no_retries_or_lost_locks() {
    let (service, [coordinator]) = setup().await;
    let unrelated = coordinator.mutex("unrelated").lock().await.unwrap();

    let free_at = std::sync::Mutex::new(Instant::now());
    let enqueues = Arc::new(AtomicU64::new(0));
    let counted = enqueues.clone();
    service.on_call(move |call| {
        if !matches!(call.operation, Operation::Enqueue | Operation::Withdraw | Operation::Renew) {
            return Fault::None;
        }

        counted.fetch_add(u64::from(call.operation == Operation::Enqueue), Ordering::SeqCst);
        let mut free_at = free_at.lock().unwrap();
        *free_at = Instant::now().max(*free_at) + millis(40);
        Fault::Delay(*free_at - Instant::now())
    });

    let guards =
        join_all((0..600).map(async |index| coordinator.mutex(format!("{index}")).lock().await.unwrap()));
    let guards = timeout(secs(30), guards).await.expect("the service is never idle");
    assert_eq!(enqueues.load(Ordering::SeqCst), 600);
    assert!(guards.iter().all(|guard| guard.is_held()));

    join_all(guards.into_iter().map(async |guard| guard.release().await.unwrap())).await;
    assert!(unrelated.is_held());
}

/// Each read takes half a second, so reading all registers again takes longer than the TTL.
#[tokio::test(start_paused = true)]
async fn read_backlog_does_not_delay_the_loss_notification() {
    let (service, [coordinator, other]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    for index in 0..1_000 {
        tokio::spawn(coordinator.register(format!("{index}")).watch().unwrap().for_each(async |_| ()));
    }
    sleep(secs(1)).await;
    let session = session_of(&coordinator);
    service.on_call(move |call| match call.operation {
        Operation::Read if call.session == session => Fault::Delay(millis(500)),
        _ => Fault::None,
    });
    join_all((0..1_000).map(async |index| other.register(format!("{index}")).write("").await.unwrap())).await;
    other.admin().grace(millis(0)).force_release(Recipe::Mutex, "one", "operator").await.unwrap();
    timeout(millis(100), guard.lost()).await.expect("the holder is notified immediately");
}

/// After the latency spike, the oldest call always times out before a reply could arrive.
#[tokio::test(start_paused = true)]
async fn calls_with_timeouts_recover_after_a_latency_spike() {
    let (service, [coordinator]) = setup().await;
    let healed_at = Instant::now() + millis(1_300);
    service.on_call(move |call| match call.operation {
        Operation::Read => Fault::Delay(healed_at.saturating_duration_since(Instant::now()) + millis(40)),
        _ => Fault::None,
    });
    let wait = async |index: u64| {
        sleep(millis(10 * index)).await;
        coordinator.barrier("a").wait_for(secs(1)).await
    };
    let outcomes = join_all((0..500).map(wait)).await;
    assert!(outcomes[100..].iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn throttled_acquire_times_out_without_sending_a_request() {
    let (service, [coordinator]) = setup().await;
    let enqueues = inject(&service, Operation::Enqueue, Fault::Delay(secs(1)));
    let burst: Vec<_> = (0..100).map(|index| spawn_lock(coordinator.mutex(format!("{index}")))).collect();
    wait_until_idle().await;
    let start = Instant::now();
    let error = coordinator.mutex("one").try_lock_for(millis(300)).await.unwrap_err();
    assert_eq!(error.kind(), leasehold::ErrorKind::Unavailable);
    assert_about(start.elapsed(), millis(300));
    assert!(join_all(burst).await.into_iter().all(|granted| granted.unwrap().is_ok()));
    assert_eq!((enqueues.load(Ordering::SeqCst), entries(&service)), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn single_watcher_reads_each_change_once() {
    let (service, [writer, watcher]) = setup_with_ttl(secs(3_600)).await;
    let register = writer.register("one");
    let mut values = watcher.register("one").watch().unwrap();
    assert_eq!(values.next().await.unwrap().unwrap(), None);

    let reads = inject(&service, Operation::Read, Fault::None);
    for change in 0..20 {
        // Every second change happens while the stream is not polled.
        let written = async {
            sleep(millis(10)).await;
            register.write(change.to_string()).await.unwrap()
        };
        let (version, seen) = match change % 2 {
            0 => tokio::join!(written, values.next()),
            _ => (written.await, values.next().await),
        };
        assert_eq!(seen.unwrap().unwrap().unwrap().version, version);
    }
    assert_eq!(reads.load(Ordering::SeqCst), 20);
}

/// The stream keeps the view alive after another waiter has updated it and left.
#[tokio::test(start_paused = true)]
async fn idle_watcher_skips_overwritten_values() {
    let (_service, [writer, watcher]) = setup().await;
    let mut values = watcher.register("one").watch().unwrap();
    assert_eq!(values.next().await.unwrap().unwrap(), None);

    writer.register("one").write("old").await.unwrap();
    watcher.register("one").changed(0).await.unwrap();
    writer.register("one").write("new").await.unwrap();
    sleep(secs(1)).await;

    assert_eq!(values.next().await.unwrap().unwrap().unwrap().value, "new");
}
