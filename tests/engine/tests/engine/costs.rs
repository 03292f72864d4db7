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
async fn counted(service: &MemoryService) -> (Coordinator, Arc<AtomicU64>) {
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
    let (node, polls) = counted(&service).await;
    let held = node.mutex("one").lock().await.unwrap();
    let waiters: Vec<_> = (0..WAITERS).map(|_| spawn_lock(node.mutex("one"))).collect();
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
async fn free_lock_waits_for_no_timer_at_any_budget() {
    let (_service, [node]) = service_with_nodes().await;
    let mutex = node.mutex("one");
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
async fn calls_of_watchers(tasks: usize) -> [u64; 2] {
    fn follow(stream: impl Stream<Item: Send> + Send + 'static) {
        tokio::spawn(stream.for_each(async |_| ()));
    }

    let (service, [node, other]) = service_with_nodes().await;
    let leader = other.election("a").campaign().await.unwrap();
    let member = other.group("a").join("").await.unwrap();
    for _ in 0..tasks {
        follow(node.register("a").watch().unwrap());
        follow(node.group("a").watch().unwrap());
        follow(node.election("a").watch().unwrap());
    }
    sleep(secs(1)).await;

    let calls = disturb(&service, &node, |_| Fault::None);
    sleep(secs(60)).await;
    let idle = calls.swap(0, Ordering::SeqCst);

    other.register("a").write("new").await.unwrap();
    leader.set_value("new").await.unwrap();
    member.set_value("new").await.unwrap();
    wait_until_idle().await;
    [idle, calls.load(Ordering::SeqCst)]
}

#[tokio::test(start_paused = true)]
async fn a_hundred_watchers_make_the_calls_of_one() {
    let one = calls_of_watchers(1).await;
    let hundred = calls_of_watchers(100).await;
    // The order of simultaneous wake-ups can add a call.
    assert!(one[1] >= 3 && hundred[0] < 2 * one[0] && hundred[1] < 2 * one[1], "{hundred:?} for {one:?}");
}

#[tokio::test(start_paused = true)]
async fn a_missed_value_of_a_member_heals_within_a_period_per_member() {
    const MEMBERS: u32 = 9;
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let other = node(&service).await;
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
async fn concurrent_additions_of_a_coordinator_do_not_conflict() {
    let (service, [node]) = service_with_nodes().await;
    // The creation of a register takes two writes.
    node.counter("a").add(1).await.unwrap();
    let writes = inject(&service, Operation::Write, Fault::Delay(millis(300)));
    let sums = join_all((0..200).map(async |_| node.counter("a").add(1).await.unwrap())).await;
    assert_eq!((sums.into_iter().max(), writes.load(Ordering::SeqCst)), (Some(201), 200));
}

#[tokio::test(start_paused = true)]
async fn updaters_that_hang_or_are_dropped_delay_the_others_once() {
    let (_service, [node]) = service_with_nodes().await;
    let counter = node.counter("a");
    let start = Instant::now();
    let mut hanging: Vec<_> = (0..20).map(|_| Box::pin(counter.add(1))).collect();
    assert!(hanging.iter_mut().all(|addition| addition.now_or_never().is_none()));
    hanging.drain(5..10);
    assert_eq!(counter.add(100).await.unwrap(), 100);
    assert!(start.elapsed() < millis(300), "{:?}", start.elapsed());
    join_all(hanging).await;
    assert_eq!(counter.read().await.unwrap(), 115);
}

/// The service needs 40 ms for each request, also for an abandoned one.
#[tokio::test(start_paused = true)]
async fn a_burst_on_a_slow_service_repeats_no_request_and_loses_no_lock() {
    let (service, [node]) = service_with_nodes().await;
    let unrelated = node.mutex("unrelated").lock().await.unwrap();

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

    let guards = join_all((0..600).map(async |index| node.mutex(format!("{index}")).lock().await.unwrap()));
    let guards = timeout(secs(30), guards).await.expect("the service is never idle");
    assert_eq!(enqueues.load(Ordering::SeqCst), 600);
    assert!(guards.iter().all(|guard| guard.is_held()));

    join_all(guards.into_iter().map(async |guard| guard.release().await.unwrap())).await;
    assert!(unrelated.is_held());
}

/// Each read takes half a second, so reading all registers again takes longer than the TTL.
#[tokio::test(start_paused = true)]
async fn a_backlog_of_reads_does_not_hide_the_loss_of_a_lock() {
    let (service, [node, other]) = service_with_nodes().await;
    let guard = node.mutex("one").lock().await.unwrap();
    for index in 0..1_000 {
        tokio::spawn(node.register(format!("{index}")).watch().unwrap().for_each(async |_| ()));
    }
    sleep(secs(1)).await;
    let session = session_of(&node);
    service.on_call(move |call| match call.operation {
        Operation::Read if call.session == session => Fault::Delay(millis(500)),
        _ => Fault::None,
    });
    join_all((0..1_000).map(async |index| other.register(format!("{index}")).write("").await.unwrap())).await;
    other.admin().grace(millis(0)).force_release(Recipe::Mutex, "one", "operator").await.unwrap();
    timeout(millis(100), guard.lost()).await.expect("the holder is told at once");
}

/// After the hiccup, the oldest wait always times out before a reply could arrive.
#[tokio::test(start_paused = true)]
async fn a_stream_of_timed_waits_recovers_from_a_hiccup() {
    let (service, [node]) = service_with_nodes().await;
    let healed_at = Instant::now() + millis(1_300);
    service.on_call(move |call| match call.operation {
        Operation::Read => Fault::Delay(healed_at.saturating_duration_since(Instant::now()) + millis(40)),
        _ => Fault::None,
    });
    let wait = async |index: u64| {
        sleep(millis(10 * index)).await;
        node.barrier("a").wait_for(secs(1)).await
    };
    let outcomes = join_all((0..500).map(wait)).await;
    assert!(outcomes[100..].iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn an_acquire_timeout_covers_the_wait_for_the_window_and_sends_nothing() {
    let (service, [node]) = service_with_nodes().await;
    let enqueues = inject(&service, Operation::Enqueue, Fault::Delay(secs(1)));
    let burst: Vec<_> = (0..100).map(|index| spawn_lock(node.mutex(format!("{index}")))).collect();
    wait_until_idle().await;
    let start = Instant::now();
    let error = node.mutex("one").try_lock_for(millis(300)).await.unwrap_err();
    assert_eq!(error.kind(), leasehold::ErrorKind::Unavailable);
    assert_about(start.elapsed(), millis(300));
    assert!(join_all(burst).await.into_iter().all(|granted| granted.unwrap().is_ok()));
    assert_eq!((enqueues.load(Ordering::SeqCst), entries(&service)), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn a_lone_watch_reads_each_change_once() {
    let (service, [writer, watcher]) = service_with_ttl(secs(3_600)).await;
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
async fn an_idle_watch_skips_a_value_that_is_long_overwritten() {
    let (_service, [writer, watcher]) = service_with_nodes().await;
    let mut values = watcher.register("one").watch().unwrap();
    assert_eq!(values.next().await.unwrap().unwrap(), None);

    writer.register("one").write("old").await.unwrap();
    watcher.register("one").changed(0).await.unwrap();
    writer.register("one").write("new").await.unwrap();
    sleep(secs(1)).await;

    assert_eq!(values.next().await.unwrap().unwrap().unwrap().value, "new");
}
