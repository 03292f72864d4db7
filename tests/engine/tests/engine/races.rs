//! Deterministic reproductions of rare races, over the memory service. Time is paused, except in
//! tests of a blocked thread.

use std::assert_matches;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::poll;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind, LossReason};
use leasehold_core::backend::Clock;
use leasehold_testkit::hooks::HookedBackend;
use leasehold_testkit::is_busy;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// The reply to a withdrawal is lost. The retry arrives after the next waiter was granted.
#[tokio::test(start_paused = true)]
async fn retried_withdrawal_does_not_remove_the_next_holder() {
    let (service, [holder, next]) = setup().await;
    let held = holder.mutex("one").lock().await.unwrap();
    let waiting = tokio::spawn(async move { next.mutex("one").lock().await.unwrap() });
    sleep(millis(100)).await;
    let removals = inject_once(&service, Operation::Withdraw, Fault::LoseReply);
    held.release().await.unwrap();
    let fresh = waiting.await.unwrap();
    sleep(TTL).await;
    assert_eq!(removals.load(Ordering::SeqCst), 2, "the withdrawal was retried");
    assert!(fresh.is_held() && entries(&service) == 1);
}

/// Only one waiter reads the queue per release, regardless of the queue's length.
#[tokio::test(start_paused = true)]
async fn release_wakes_only_one_waiter() {
    const WAITERS: u64 = 20;
    let (service, [holder, coordinator]) = setup().await;
    let mut held = holder.mutex("one").lock().await.unwrap();
    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..WAITERS {
        let mutex = coordinator.mutex("one");
        let granted = granted.clone();
        tokio::spawn(async move { granted.send(mutex.lock().await.unwrap()).ok() });
    }
    sleep(millis(100)).await;
    let views = inject(&service, Operation::View, Fault::None);
    for handoff in 1..=WAITERS {
        held.release().await.unwrap();
        held = grants.recv().await.unwrap();
        wait_until_idle().await;
        assert_eq!(views.load(Ordering::SeqCst), handoff);
    }
}

#[tokio::test(start_paused = true)]
async fn contended_try_lock_returns_immediately() {
    let (_service, [holder, coordinator]) = setup().await;
    let _held = holder.mutex("one").lock().await.unwrap();
    let _written = holder.rw_lock("one").write().await.unwrap();
    let _taken = holder.semaphore("one", 2).acquire_many(2).await.unwrap();
    let _led = holder.election("one").value("leader").campaign().await.unwrap();
    let start = Instant::now();
    assert!(is_busy(coordinator.mutex("one").try_lock().await));
    assert!(is_busy(coordinator.mutex("one").try_lock_for(Duration::ZERO).await));
    assert!(is_busy(coordinator.rw_lock("one").try_read().await));
    assert!(is_busy(coordinator.rw_lock("one").try_write().await));
    assert!(is_busy(coordinator.semaphore("one", 2).try_acquire().await));
    assert!(is_busy(coordinator.election("one").value("candidate").try_campaign().await));
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// The withdrawal continues in the background after the timeout.
#[tokio::test(start_paused = true)]
async fn unconfirmed_release_returns_at_the_request_timeout() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    inject(&service, Operation::Withdraw, Fault::LoseRequest);
    let released = timeout(REQUEST_TIMEOUT + millis(2), guard.release()).await;
    assert_matches!(&released, Ok(Err(error)) if error.kind() == ErrorKind::Indeterminate);
    assert_eq!(entries(&service), 1);
    service.clear_on_call();
    sleep(REQUEST_TIMEOUT).await;
    assert_eq!(entries(&service), 0, "the withdrawal continued");
}

#[tokio::test(start_paused = true)]
async fn read_retries_share_one_timeout() {
    let (service, [coordinator]) = setup().await;
    service.on_call(|call| match call.operation {
        Operation::Read if call.nth == 1 => Fault::LoseRequest,
        Operation::Read => Fault::Delay(REQUEST_TIMEOUT - millis(1)),
        _ => Fault::None,
    });
    let start = Instant::now();
    let error = coordinator.register("one").read().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(start.elapsed() <= REQUEST_TIMEOUT + millis(2), "{:?}", start.elapsed());
}

/// The future is dropped during the request that grants the lock: either the enqueue request or the
/// read after waiting.
#[tokio::test(start_paused = true)]
async fn cancellation_racing_with_the_grant_does_not_leak_the_lock() {
    for (contended, moment) in [(false, Operation::Enqueue), (true, Operation::View)] {
        let (service, [holder, coordinator]) = setup().await;
        let held = if contended { Some(holder.mutex("one").lock().await.unwrap()) } else { None };

        let mutex = coordinator.mutex("one");
        let mut locking: Pin<Box<dyn Future<Output = _> + Send>> =
            Box::pin(async move { mutex.lock().await.map(drop) });
        if contended {
            assert!(poll!(locking.as_mut()).is_pending());
            sleep(millis(100)).await;
        }

        let caller = Arc::new(Mutex::new(None));
        let leaving = caller.clone();
        let session = session_of(&coordinator);
        let refused = AtomicBool::new(false);
        service.on_call(move |call| {
            if call.session == session && call.operation == moment {
                // The future is not polled again, so the driver sends the retry.
                if !contended && !refused.swap(true, Ordering::SeqCst) {
                    return Fault::Refuse;
                }
                drop(leaving.lock().unwrap().take());
            }
            Fault::None
        });

        if contended {
            *caller.lock().unwrap() = Some(locking);
            held.unwrap().release().await.unwrap();
        } else {
            assert!(poll!(locking.as_mut()).is_pending());
            *caller.lock().unwrap() = Some(locking);
        }
        sleep(millis(200)).await;

        assert!(caller.lock().unwrap().is_none(), "cancelled at {moment}");
        assert_eq!(entries(&service), 0, "cancelled at {moment}");
        assert!(!is_busy(holder.mutex("one").try_lock().await));
    }
}

/// A non-blocking attempt is cancelled while its request or reply is in flight. The entry is
/// removed even though the session stays alive.
#[tokio::test(start_paused = true)]
async fn cancelled_try_lock_leaves_no_entry() {
    for fault in [Fault::Delay(millis(700)), Fault::DelayReply(millis(700)), Fault::DeliverLate(millis(700))]
    {
        let (service, [coordinator, other]) = setup().await;
        inject(&service, Operation::Enqueue, fault);
        let mutex = coordinator.mutex("one");
        let trying = tokio::spawn(async move { mutex.try_lock().await.map(drop) });
        sleep(millis(100)).await;
        trying.abort();
        service.clear_on_call();
        sleep(TTL * 3).await;
        assert!(coordinator.status().borrow().is_healthy());
        assert_eq!(entries(&service), 0, "{fault:?}");
        assert!(!is_busy(other.mutex("one").try_lock().await), "{fault:?}");
    }
}

/// The call gives up while the reply to its enqueue is in flight. Its entry is in the queue like
/// any other, so it also blocks the coordinator's own timed calls.
#[tokio::test(start_paused = true)]
async fn an_abandoned_call_keeps_the_lock_busy_until_its_entry_is_removed() {
    const REPLY_DELAY: Duration = Duration::from_millis(700);

    for is_cancelled in [false, true] {
        let (service, [coordinator, other]) = setup().await;
        inject_once(&service, Operation::Enqueue, Fault::DelayReply(REPLY_DELAY));
        let mutex = coordinator.mutex("one");
        let start = Instant::now();

        if is_cancelled {
            timeout(millis(100), mutex.lock()).await.expect_err("the reply is still in flight");
        } else {
            let error = mutex.try_lock_for(millis(100)).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        }
        assert!(is_busy(other.mutex("one").try_lock().await), "cancelled: {is_cancelled}");
        assert!(is_busy(mutex.try_lock_for(millis(100)).await), "cancelled: {is_cancelled}");

        // The entry is removed as soon as the reply arrives.
        let guard = other.mutex("one").try_lock_for(TTL).await.unwrap();
        assert_about(start.elapsed(), REPLY_DELAY);
        guard.release().await.unwrap();
        assert_eq!(entries(&service), 0, "cancelled: {is_cancelled}");
        assert!(!is_busy(mutex.try_lock().await), "cancelled: {is_cancelled}");
    }
}

#[tokio::test(start_paused = true)]
async fn try_lock_is_not_busy_because_of_an_abandoned_attempt_of_its_coordinator() {
    const DELAY: Duration = Duration::from_millis(700);

    for (operation, fault) in [
        (Operation::Enqueue, Fault::DelayReply(DELAY)),
        (Operation::Enqueue, Fault::LoseReply),
        (Operation::Withdraw, Fault::Delay(DELAY)),
    ] {
        for first_call in ["try_lock", "lock", "try_lock_for"] {
            let (service, [coordinator]) = setup().await;
            service.on_call(move |call| match call.operation {
                _ if call.operation == operation && call.nth == 1 => fault,
                Operation::Enqueue => Fault::DelayReply(millis(200)),
                _ => Fault::None,
            });
            let mutex = coordinator.mutex("one");
            match first_call {
                "try_lock" => assert!(timeout(millis(100), mutex.try_lock()).await.is_err()),
                "lock" => assert!(timeout(millis(100), mutex.lock()).await.is_err()),
                _ => assert!(mutex.try_lock_for(millis(100)).await.is_err()),
            }
            // Noticing a lost reply takes a request timeout, which is also the retry's limit.
            sleep(if matches!(fault, Fault::LoseReply) { secs(1) } else { Duration::ZERO }).await;

            let retried = mutex.try_lock().await;

            assert!(retried.is_ok(), "after {first_call} with {fault:?}: {retried:?}");
        }
    }
}

/// The abandoned entry is removed while the reply that it caused is still in flight.
#[tokio::test(start_paused = true)]
async fn try_lock_tries_again_if_the_abandoned_entry_has_just_left() {
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Enqueue, Fault::DelayReply(millis(200)));
    let mutex = coordinator.mutex("one");
    timeout(millis(100), mutex.try_lock()).await.expect_err("the reply is still in flight");

    assert!(!is_busy(mutex.try_lock().await));
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_abandoned_attempts_does_not_keep_try_lock_from_being_busy() {
    let (service, [holder, coordinator]) = setup().await;
    let _held = holder.mutex("one").lock().await.unwrap();
    inject(&service, Operation::Enqueue, Fault::DelayReply(millis(100)));
    let mutex = coordinator.mutex("one");
    let abandoning = async {
        loop {
            drop(timeout(millis(30), mutex.try_lock()).await);
        }
    };
    let trying = async {
        sleep(millis(200)).await;
        let start = Instant::now();
        assert!(is_busy(mutex.try_lock().await));
        assert!(start.elapsed() < millis(400), "{:?}", start.elapsed());
    };

    tokio::select! {
        () = abandoning => {}
        () = trying => {}
    }
}

/// The TTL is long, so that reconciliation can't remove the entry instead.
#[tokio::test(start_paused = true)]
async fn an_enqueue_that_is_cancelled_in_flight_is_withdrawn_promptly() {
    for fault in
        [Fault::Delay(secs(1)), Fault::DelayReply(secs(1)), Fault::DeliverLate(secs(1)), Fault::LoseReply]
    {
        let (service, [coordinator]) = setup_with_ttl(secs(600)).await;
        inject(&service, Operation::Enqueue, fault);

        timeout(millis(500), coordinator.mutex("one").lock())
            .await
            .expect_err("the enqueue is still in flight");
        sleep(REQUEST_TIMEOUT * 2).await;

        assert_eq!(entries(&service), 0, "{fault:?}");
    }
}

/// The client loses its session, but the service still has the session and an unconfirmed entry.
/// The next session must wait for the old entry to expire. Adopting the entry would lose the lock.
#[tokio::test(start_paused = true)]
async fn new_session_does_not_adopt_an_entry_from_the_old_one() {
    let (service, [coordinator]) = setup().await;
    let first = session_of(&coordinator);
    let dying = first.clone();
    service.on_call(move |call| match call.operation {
        Operation::Enqueue | Operation::Renew if call.session == dying => Fault::LoseReply,
        Operation::CloseSession => Fault::LoseRequest,
        _ => Fault::None,
    });
    let guard = coordinator.mutex("one").lock().await.unwrap();
    assert_ne!(session_of(&coordinator), first);
    for _ in 0..30 {
        sleep(TTL / 10).await;
        assert!(guard.is_held() && entries(&service) == 1);
    }
}

/// On a permanent error, the caller stops waiting and its entry is withdrawn.
#[tokio::test(start_paused = true)]
async fn permission_error_while_waiting_withdraws_the_entry() {
    for refused in [Operation::View, Operation::Wait] {
        let (service, [holder, coordinator]) = setup().await;
        let held = holder.mutex("one").lock().await.unwrap();
        let session = session_of(&coordinator);
        service.on_call(move |call| match call.operation {
            of if of == refused && call.session == session => Fault::Deny,
            _ => Fault::None,
        });
        let error = coordinator.mutex("one").lock().await.unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::PermissionDenied, Some("one")), "{error}");
        wait_until_idle().await;
        assert_eq!(entries(&service), 1, "refused: {refused}");
        assert!(held.is_held());
    }
}

/// The service restarts the TTL when a renewal arrives, so a slow reply must not extend the
/// deadline further.
#[tokio::test(start_paused = true)]
async fn deadline_is_measured_from_when_the_renewal_was_sent() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let session = session_of(&coordinator);
    let renewals = AtomicU64::new(0);
    service.on_call(move |call| match call.operation {
        Operation::Renew if call.session == session && renewals.fetch_add(1, Ordering::SeqCst) == 0 => {
            Fault::DelayReply(millis(1900))
        }
        Operation::Renew if call.session == session => Fault::LoseRequest,
        Operation::CloseSession => Fault::LoseRequest,
        _ => Fault::None,
    });
    let start = Instant::now();
    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
    assert!(start.elapsed() > TTL, "renewed once: {:?}", start.elapsed());
    assert_eq!(entries(&service), 1, "the service still has the entry");
}

/// The driver is blocked for longer than the TTL between an enqueue and its reply. The reply and
/// the loss of the session are then ready together.
#[test]
fn lock_does_not_return_an_expired_guard_after_a_driver_stall() {
    let driver = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let service = MemoryService::new();
    let builder = Coordinator::builder(service.backend()).ttl(millis(200)).runtime(driver.handle().clone());

    driver.block_on(async {
        let coordinator = builder.connect().await.unwrap();
        let first = session_of(&coordinator);
        let enqueues = AtomicU64::new(0);
        service.on_call(move |call| match call.operation {
            Operation::Enqueue if enqueues.fetch_add(1, Ordering::SeqCst) == 0 => {
                tokio::spawn(async { std::thread::sleep(millis(300)) });
                Fault::DelayReply(millis(1))
            }
            _ => Fault::None,
        });

        let guard = coordinator.mutex("one").lock().await.unwrap();
        assert!(guard.is_held(), "the lock was already lost when granted");
        assert_ne!(session_of(&coordinator), first, "the grant belongs to a new session");
        assert_eq!(entries(&service), 1);
    });
}

/// The machine is suspended for a TTL during an enqueue. No timer has run when the reply arrives,
/// so only the grant's own check can see the deadline.
#[tokio::test(start_paused = true)]
async fn lock_does_not_return_an_expired_guard_after_a_suspend() {
    let service = MemoryService::with_tokio_time();
    let (clock, hand) = Clock::manual();
    let coordinator = builder_for(HookedBackend::new(service.backend(), clock)).connect().await.unwrap();
    let first = session_of(&coordinator);

    let suspend = only_at(1, Fault::None, move || hand.advance(TTL));
    inject_at(&service, |call| call.operation == Operation::Enqueue, suspend);
    let guard = coordinator.mutex("one").lock().await.unwrap();

    assert!(guard.is_held(), "the lock was already lost when granted");
    assert_ne!(session_of(&coordinator), first, "the grant belongs to a new session");
}

/// Work that finishes after the deadline fails with `Lost`, even if the loss has not been reported
/// yet.
#[test]
fn work_that_finishes_after_the_deadline_returns_lost() {
    let driver = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let service = MemoryService::new();
    let builder = Coordinator::builder(service.backend()).ttl(millis(100)).runtime(driver.handle().clone());
    driver.block_on(async {
        let coordinator = builder.connect().await.unwrap();
        let guard = coordinator.mutex("one").lock().await.unwrap();
        // Blocks all tasks on this thread.
        let worked = guard.run_ignoring_stop(async { std::thread::sleep(millis(150)) }).await;
        assert_eq!(worked.unwrap_err().kind(), ErrorKind::Lost);
    });
}
