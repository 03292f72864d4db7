//! Work under a lock in a process that is paused for longer than the TTL.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures::FutureExt;
use leasehold::composite::{MultiLock, QuorumLock};
use leasehold::memory::MemoryService;
use leasehold::{Error, LossReason};

use crate::fixture::*;

/// Counts its polls, and simulates a process pause during the first poll.
async fn work(polls: &AtomicUsize) {
    poll_fn(|cx| {
        if polls.fetch_add(1, Ordering::SeqCst) == 0 {
            // Advances the time without letting another task run.
            let _ = tokio::time::advance(TTL * 2).now_or_never();
        }
        cx.waker().wake_by_ref();
        Poll::<()>::Pending
    })
    .await
}

async fn assert_lost_after_one_poll<T>(
    kind: &str,
    polls: &AtomicUsize,
    worked: impl Future<Output = Result<T, Error>>,
) {
    let error = worked.await.map(drop).unwrap_err();
    assert_eq!(error.loss_reason(), Some(LossReason::DeadlinePassed), "{kind}: {error}");
    assert_eq!(polls.swap(0, Ordering::SeqCst), 1, "{kind}: polls of the work");
}

#[tokio::test(start_paused = true)]
async fn work_is_not_polled_again_after_a_long_pause() {
    let polls = &AtomicUsize::new(0);
    let (_service, [coordinator]) = setup().await;

    let mutex = coordinator.mutex("one");
    assert_lost_after_one_poll("Mutex::with", polls, mutex.with(|_| work(polls))).await;
    let guard = mutex.lock().await.unwrap();
    assert_lost_after_one_poll("Held::run_ignoring_stop", polls, guard.run_ignoring_stop(work(polls))).await;

    let both = MultiLock::new().member("a", coordinator.mutex("a")).member("b", coordinator.mutex("b"));
    assert_lost_after_one_poll("MultiLock::with", polls, both.with(|_| work(polls))).await;

    let mut members = Vec::new();
    for label in ["a", "b", "c"] {
        members.push((label, connect(&MemoryService::with_tokio_time()).await));
    }
    let quorum = QuorumLock::new(members, "one").unwrap();
    assert_lost_after_one_poll("QuorumLock::with", polls, quorum.with(|_| work(polls))).await;

    // The leader campaigns again and restarts the work.
    let terms = std::cell::Cell::new(0);
    let election = coordinator.election("one");
    let second_term = tokio::sync::Notify::new();
    let led = election.lead(second_term.notified(), async |_| {
        match terms.replace(terms.get() + 1) {
            0 => work(polls).await,
            _ => second_term.notify_one(),
        }
        Ok(())
    });
    led.await.unwrap();
    assert_eq!(polls.load(Ordering::SeqCst), 1, "Election::lead: polls of the work");
}
