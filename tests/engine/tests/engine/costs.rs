//! Poll counts of idle engine tasks, on paused time over the memory service. The gate enables all
//! features, so spans and metrics are compiled in but have no subscriber.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use leasehold::Coordinator;
use leasehold::memory::MemoryService;
use leasehold_core::backend::PollHook;
use leasehold_fixtures::spawn_lock;
use tokio::task::{coop, yield_now};
use tokio::time::{Instant, sleep};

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
    // The session manager wakes each second to check the clock, and on each renewal.
    assert!(polled < 2000, "{polled} polls for {WAITERS} waiters in ten minutes");
    waiters.iter().for_each(|waiter| waiter.abort());
}

/// Tokio's cooperative budget (128 steps per poll) may end at any step of the lock or the release.
#[tokio::test(start_paused = true)]
async fn free_lock_waits_for_no_timer_at_any_budget() {
    let (_service, [node]) = service_with_nodes().await;
    let (mutex, start) = (node.mutex("one"), Instant::now());
    for spent in 0..256 {
        yield_now().await;
        for _ in 0..spent {
            coop::consume_budget().await;
        }
        mutex.lock().await.unwrap().release().await.unwrap();
        assert_eq!(start.elapsed(), millis(0), "after {spent} steps");
    }
}
