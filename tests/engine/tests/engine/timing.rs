//! Exact timing and event order in the engine, on paused time over the memory service with injected
//! faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::composite::MultiLock;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{ErrorKind, LossReason};
use leasehold_core::backend::{Mode, UpdateEntry};
use leasehold_fixtures::spawn_lock;
use leasehold_testkit::is_busy;
use tokio::time::{Instant, sleep};

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn one_timeout_covers_the_whole_acquisition() {
    let (service, [holder, waiter]) = setup().await;
    let held = holder.mutex("one").lock().await.unwrap();
    let max_wait = millis(1234);
    let start = Instant::now();
    assert!(is_busy(waiter.mutex("one").try_lock_for(max_wait).await));
    let took = start.elapsed();
    assert!(took >= max_wait && took <= max_wait + millis(1), "{took:?}");
    wait_until_idle().await;
    assert_eq!(entries(&service), 1);
    assert!(held.is_held());
}

/// Neither a new predecessor nor the grant of a multi-lock member restarts the timeout.
#[tokio::test(start_paused = true)]
async fn new_predecessor_or_partial_grant_does_not_restart_the_timeout() {
    let max_wait = secs(4);
    let (_service, [holder, waiter]) = setup().await;
    for multi in [false, true] {
        let first = holder.mutex("one").lock().await.unwrap();
        let second = holder.mutex("two").lock().await.unwrap();
        let ahead = spawn_lock(holder.mutex("two"));
        wait_until_idle().await;

        let change_queue = async {
            sleep(max_wait / 2).await;
            first.release().await.unwrap();
            ahead.abort();
        };

        let wait = async {
            let start = Instant::now();
            let one = waiter.mutex("one");
            let two = waiter.mutex("two");
            if multi {
                let both = MultiLock::new().member("service", one).member("service", two);
                assert!(is_busy(both.try_lock_for(max_wait).await));
            } else {
                assert!(is_busy(two.try_lock_for(max_wait).await));
            }
            start.elapsed()
        };

        let ((), took) = tokio::join!(change_queue, wait);
        assert!(took >= max_wait && took <= max_wait + millis(1), "{took:?}");
        second.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_service_returns_unavailable_not_busy() {
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Enqueue, Fault::LoseRequest);
    let start = Instant::now();
    let error = coordinator.mutex("one").try_lock_for(secs(3)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(start.elapsed() <= secs(3) + millis(1), "{:?}", start.elapsed());
    let start = Instant::now();
    assert_eq!(coordinator.mutex("one").try_lock().await.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(start.elapsed() <= REQUEST_TIMEOUT + millis(1), "{:?}", start.elapsed());
}

/// Injects each fault into each call of an acquisition and its release.
#[tokio::test(start_paused = true)]
async fn lock_and_release_survive_a_fault_in_any_request() {
    for fault in [Fault::LoseReply, Fault::LoseRequest, Fault::Refuse, Fault::DeliverLate(secs(1))] {
        for nth in 1.. {
            let (service, [coordinator]) = setup().await;
            let calls = Arc::new(AtomicU64::new(0));
            let counted = calls.clone();
            service.on_call(move |call| {
                counted.fetch_max(call.nth, Ordering::SeqCst);
                if call.nth == nth { fault } else { Fault::None }
            });

            let guard = coordinator.mutex("one").lock().await.unwrap();
            assert_eq!(entries(&service), 1, "{fault:?} of call {nth}");
            guard.release().await.unwrap();

            // Wait past the late delivery, which must have no effect.
            sleep(secs(3)).await;
            assert!(service.entries(&path("one")).is_empty(), "{fault:?} of call {nth}");

            let again = coordinator.mutex("one").lock().await.unwrap();
            drop(again);
            coordinator.shutdown(secs(1)).await.unwrap();
            assert!(service.is_empty(), "{fault:?} of call {nth}");

            // Later calls are renewals, not part of the acquisition or release.
            if nth > 3 {
                assert!(
                    calls.load(Ordering::SeqCst) >= nth,
                    "a fault was injected into every acquire and release call"
                );
                break;
            }
        }
    }
}

/// For every k and every fault, cancels the acquisition at its k-th call.
#[tokio::test(start_paused = true)]
async fn cancellation_at_any_request_leaves_no_entry() {
    let faults = [
        Fault::None,
        Fault::LoseReply,
        Fault::LoseRequest,
        Fault::Refuse,
        Fault::Delay(millis(700)),
        Fault::DeliverLate(secs(1)),
        Fault::DeliverLate(secs(5)),
    ];
    for contended in [false, true] {
        for fault in faults {
            for nth in 1..=6 {
                let (service, [holder, coordinator]) = setup().await;
                let held = if contended { Some(holder.mutex("one").lock().await.unwrap()) } else { None };

                let (reached, mut reaching) = tokio::sync::mpsc::unbounded_channel();
                inject_for(&service, &coordinator, only_at(nth, fault, move || reached.send(()).unwrap()));

                let mutex = coordinator.mutex("one");
                let mut locking = tokio::spawn(async move { mutex.lock().await.map(drop) });
                tokio::select! {
                    _ = reaching.recv() => locking.abort(),
                    _ = &mut locking => {}
                    // The acquisition makes fewer calls and is waiting in the queue.
                    () = sleep(millis(500)) => locking.abort(),
                }

                service.clear_on_call();
                sleep(secs(8)).await;
                let left = entries(&service);
                assert_eq!(left, usize::from(contended), "{fault:?} of call {nth}, contended: {contended}");

                drop(held);
                let next = holder.mutex("one").lock().await.unwrap();
                next.release().await.unwrap();

                coordinator.shutdown(secs(1)).await.unwrap();
                holder.shutdown(secs(1)).await.unwrap();
                assert!(service.is_empty(), "{fault:?} of call {nth}, contended: {contended}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lock_does_not_return_an_expired_guard_after_a_slow_reply() {
    let service = MemoryService::with_tokio_time();
    let slow = builder_for(service.backend()).request_timeout(TTL * 3).connect().await.unwrap();
    let first = session_of(&slow);
    let session = first.clone();
    let count = AtomicU64::new(0);
    service.on_call(move |call| match call.operation {
        // The entry is created at the head of its queue, but the session is gone by the time the
        // reply arrives.
        Operation::Enqueue if count.fetch_add(1, Ordering::SeqCst) == 0 => Fault::DelayReply(TTL + TTL / 2),
        Operation::Renew if call.session == session => Fault::LoseRequest,
        _ => Fault::None,
    });
    let guard = slow.mutex("one").lock().await.unwrap();
    assert!(guard.is_held());
    assert_ne!(slow.status().borrow().session, first, "the grant belongs to a new session");
    assert_eq!(entries(&service), 1);
}

#[tokio::test(start_paused = true)]
async fn loss_is_signalled_before_the_service_expires_the_session() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let session = session_of(&coordinator);
    service.on_call(move |call| match call.operation {
        Operation::Renew if call.session == session => Fault::LoseRequest,
        Operation::CloseSession => Fault::LoseRequest,
        _ => Fault::None,
    });
    let start = Instant::now();
    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
    let noticed = start.elapsed();
    assert!(!service.entries(&path("one")).is_empty(), "the service still has the entry");
    while !service.entries(&path("one")).is_empty() {
        sleep(millis(5)).await;
    }
    let margin = start.elapsed() - noticed;
    assert!((millis(50)..=millis(150)).contains(&margin), "{margin:?} of {TTL:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_shutdown_names_the_locks_and_says_to_release_them_first() {
    let (_service, [coordinator]) = setup().await;
    let mut guards = Vec::new();
    for name in 'a'..='l' {
        guards.push(coordinator.mutex(name.to_string()).lock().await.unwrap());
    }
    drop(coordinator.mutex("freed").lock().await.unwrap());
    drop(coordinator.mutex("kept").min_hold(secs(60)).lock().await.unwrap());

    let error = coordinator.shutdown(secs(1)).await.unwrap_err();

    let names = r#""i", "j" and 2 more still held and "kept" not yet freed; release the guards before"#;
    assert!(error.detail().contains(names), "{error}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_returns_when_its_grace_period_expires() {
    let (service, [coordinator]) = setup().await;
    let stubborn = coordinator.mutex("one").lock().await.unwrap();
    let grace = secs(3);
    let start = Instant::now();
    let error = coordinator.shutdown(grace).await.unwrap_err();
    assert!(error.detail().contains(r#""one" still held"#));
    assert_about(start.elapsed(), grace);
    assert_eq!(stubborn.lost().await, LossReason::ShutDown);
    assert_eq!(entries(&service), 1, "the entry stays, since the work may still run");
    sleep(TTL + millis(1)).await;
    assert!(service.is_empty(), "the session is closed a TTL later");
}

#[tokio::test(start_paused = true)]
async fn permanent_connect_error_fails_pending_calls() {
    let service = MemoryService::with_tokio_time();
    inject(&service, Operation::OpenSession, Fault::Deny);
    let refused = builder_for(service.backend()).connect_lazy().unwrap();
    let error = refused.mutex("one").lock().await.unwrap_err();
    assert_eq!((error.kind(), error.backend()), (ErrorKind::PermissionDenied, Some("memory")));
    service.clear_on_call();
    refused.shutdown(Duration::ZERO).await.unwrap();

    let lazy = builder_for(service.backend()).ttl(secs(1)).connect_lazy().unwrap();
    lazy.mutex("one").lock().await.unwrap().release().await.unwrap();
    lazy.shutdown(Duration::ZERO).await.unwrap();
    let error = lazy.mutex("one").lock().await.unwrap_err();
    assert_eq!((error.kind(), error.backend()), (ErrorKind::Closed, Some("memory")));
}

#[tokio::test(start_paused = true)]
async fn late_enqueue_does_not_resurrect_a_removed_entry() {
    let (service, [coordinator]) = setup().await;
    inject_once(&service, Operation::Enqueue, Fault::DeliverLate(secs(4)));
    let guard = coordinator.mutex("one").lock().await.unwrap();
    sleep(millis(100)).await;
    for entry in service.entries(&path("one")) {
        assert!(service.remove_entry(&path("one"), entry.attempt));
    }
    assert_eq!(guard.lost().await, LossReason::EntryRemoved);
    sleep(secs(8)).await;
    assert!(service.entries(&path("one")).is_empty(), "the delayed enqueue had no effect");
    assert!(!is_busy(coordinator.mutex("one").try_lock().await));
}

/// If another client changes the mode of a waiter's entry, the entry can never be granted.
#[tokio::test(start_paused = true)]
async fn entry_with_externally_changed_mode_is_requeued() {
    let (service, [holder, waiter]) = setup().await;
    let held = holder.mutex("one").lock().await.unwrap();
    let waiting = spawn_lock(waiter.mutex("one"));
    sleep(secs(1)).await;
    let entry = service.entries(&path("one"))[1].clone();
    let session = raw_session(&service.backend(), TTL).await;
    let change =
        UpdateEntry { attempt: entry.attempt, mode: Mode::Shared, value: entry.value, if_version: None };
    session.queue(&path("one")).update_entry(change).await.unwrap();
    sleep(secs(1)).await;
    let now = service.entries(&path("one"));
    assert_eq!(now.len(), 2);
    assert!(now[1].attempt != entry.attempt && now[1].mode == Mode::Exclusive, "{now:?}");
    assert!(held.is_held() && !waiting.is_finished());
    held.release().await.unwrap();
    waiting.await.unwrap().unwrap().release().await.unwrap();
    session.close().await;
}
