//! Edge cases of the engine: late requests, badly timed cancellations and huge durations. Runs on
//! paused time over the memory service with injected faults.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use async_trait::async_trait;
use futures::poll;
use leasehold::admin::{Recipe, Released};
use leasehold::composite::MultiLock;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind, LossReason};
use leasehold_core::backend::{BackendError, BackendErrorKind, Session};
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use leasehold_testkit::is_busy;
use tokio::time::{Instant, sleep};

use crate::fixture::*;
use crate::proving_backend::ProvesFirst;

/// Delivers the coordinator's first enqueue after 4 s, when a retry has already succeeded. Delays
/// its watch notifications by 1 s.
fn send_the_first_enqueue_late(service: &MemoryService, coordinator: &Coordinator) {
    let session = session_of(coordinator);
    let enqueues = AtomicU64::new(0);
    service.on_call(move |call| match call.operation {
        _ if call.session != session => Fault::None,
        Operation::Enqueue if enqueues.fetch_add(1, Ordering::SeqCst) == 0 => Fault::DeliverLate(secs(4)),
        Operation::Wait => Fault::Delay(secs(1)),
        _ => Fault::None,
    });
}

fn remove_entry(service: &MemoryService, place: usize) {
    let entry = service.entries(&path("one"))[place].clone();
    assert!(service.remove_entry(&path("one"), entry.attempt));
}

/// A holder's entry is removed. Before the holder is notified, a delayed enqueue recreates the
/// entry at the end of the queue. The grant does not apply to the new entry.
#[tokio::test(start_paused = true)]
async fn recreated_entry_does_not_revive_a_lost_lock() {
    let (service, [holder, next]) = setup().await;
    send_the_first_enqueue_late(&service, &holder);
    let guard = holder.mutex("one").lock().await.unwrap();
    let waiting = tokio::spawn(async move { next.mutex("one").lock().await.unwrap() });
    sleep(millis(3900)).await;
    remove_entry(&service, 0);
    let fresh = waiting.await.unwrap();
    sleep(millis(300)).await;
    assert_eq!(entries(&service), 2, "the delayed enqueue has arrived");
    sleep(secs(2)).await;
    assert!(fresh.is_held() && !guard.is_held(), "only the new holder may hold the lock");
    assert_eq!(guard.lost().await, LossReason::EntryRemoved);
    assert_eq!(entries(&service), 1, "the recreated entry was withdrawn");
}

/// A waiter's entry is removed and recreated. The fencing token must reflect the new position.
#[tokio::test(start_paused = true)]
async fn fencing_token_reflects_the_new_position_of_a_recreated_entry() {
    let (service, [waiter]) = setup().await;
    check_token_of_a_recreated_entry(service, waiter).await;
}

#[tokio::test(start_paused = true)]
async fn a_recreated_entry_is_read_again_even_if_the_backend_proves_that_it_is_first() {
    let (service, []) = setup().await;
    let waiter = builder_for(HookedBackend::new(service.backend(), ProvesFirst)).connect().await.unwrap();
    check_token_of_a_recreated_entry(service, waiter).await;
}

async fn check_token_of_a_recreated_entry(service: MemoryService, waiter: Coordinator) {
    let holder = connect(&service).await;
    let other = connect(&service).await;
    let held = holder.mutex("one").lock().await.unwrap();
    send_the_first_enqueue_late(&service, &waiter);
    let waiting = tokio::spawn(async move { waiter.mutex("one").lock().await.unwrap() });
    sleep(millis(3900)).await;
    remove_entry(&service, 1);
    let overtaking = tokio::spawn(async move { other.mutex("one").lock().await.unwrap() });
    sleep(secs(3)).await;
    held.release().await.unwrap();
    let second = overtaking.await.unwrap();
    let token = second.fencing_token();
    second.release().await.unwrap();
    let third = waiting.await.unwrap();
    assert!(third.fencing_token() > token, "{} after {token}", third.fencing_token());
    sleep(secs(3)).await;
    assert!(third.is_held() && entries(&service) == 1);
}

/// A slow withdrawal of an unusable entry does not extend the caller's timeout.
#[tokio::test(start_paused = true)]
async fn hung_withdrawal_does_not_extend_the_acquire_timeout() {
    let (service, [holder, waiter]) = setup().await;
    let held = holder.mutex("one").lock().await.unwrap();

    for max_wait in [Some(secs(3)), None] {
        inject(&service, Operation::Withdraw, Fault::LoseRequest);
        let start = Instant::now();
        let waiting = tokio::spawn({
            let mutex = waiter.mutex("one");
            async move { mutex.try_lock_for(max_wait.unwrap_or(Duration::MAX)).await }
        });

        sleep(secs(1)).await;
        remove_entry(&service, 1);
        sleep(secs(1)).await;

        if max_wait.is_some() {
            assert!(is_busy(waiting.await.unwrap()));
            assert_about(start.elapsed(), secs(3));
        } else {
            let stopping = tokio::spawn({
                let waiter = waiter.clone();
                async move { waiter.shutdown(secs(1)).await }
            });
            assert_eq!(waiting.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
            assert_about(start.elapsed(), secs(2));
            stopping.await.unwrap().unwrap_err();
        }

        service.clear_on_call();
        sleep(secs(3)).await;
        assert_eq!(entries(&service), 1);
    }

    assert!(held.is_held());
}

/// A contended `try_acquire` looks up the holders, but only within its own timeout.
#[tokio::test(start_paused = true)]
async fn try_acquire_timeout_includes_the_holder_lookup() {
    let (service, [coordinator]) = setup().await;
    let _held = coordinator.semaphore("one", 1).acquire().await.unwrap();
    service.on_call(|call| match call.operation {
        Operation::Enqueue => Fault::DelayReply(millis(1500)),
        Operation::View => Fault::Delay(millis(1500)),
        _ => Fault::None,
    });
    let start = Instant::now();
    assert!(is_busy(coordinator.semaphore("one", 1).try_acquire().await));
    assert!(start.elapsed() <= REQUEST_TIMEOUT + TICK, "{:?}", start.elapsed());
}

/// A caller that arrives during shutdown is rejected and does not count as unfinished.
#[tokio::test(start_paused = true)]
async fn a_call_rejected_during_shutdown_does_not_make_the_shutdown_fail() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let releasing = tokio::spawn({
        let mutex = coordinator.mutex("one");
        async move {
            guard.cancellation_token().cancelled().await;
            guard.release().await.unwrap();
            mutex.lock().await.unwrap_err().kind()
        }
    });
    let stopped = coordinator.shutdown(secs(5)).await;
    assert!(stopped.is_ok());
    assert_eq!(releasing.await.unwrap(), ErrorKind::Closed);
    assert!(service.is_empty());
}

/// A shutdown wakes one task after the other. If its thread is preempted, a holder can release
/// before the next waiter is woken. Here, the waiters likewise find both events at once.
#[tokio::test(start_paused = true)]
async fn no_waiter_is_granted_after_a_shutdown_has_begun() {
    // Each waiter looks at the events in a random order.
    const LOCKS: usize = 100;

    let (service, [holder, coordinator]) = setup().await;
    let mut guards = Vec::new();
    let mut waiters = Vec::new();
    for name in (0..LOCKS).map(|number| number.to_string()) {
        guards.push(holder.mutex(&name).lock().await.unwrap());
        let mutex = coordinator.mutex(&name);
        waiters.push(tokio::spawn(async move { mutex.lock().await }));
    }
    wait_until_idle().await;

    assert!(service.expire_session(session_of(&holder).unwrap()));
    coordinator.shutdown(secs(5)).await.unwrap();

    for waiter in waiters {
        assert_eq!(waiter.await.unwrap().unwrap_err().kind(), ErrorKind::Closed);
    }
}

/// The lock is lost after the grant, before the caller's task runs again.
#[tokio::test(start_paused = true)]
async fn work_does_not_start_if_the_lock_is_already_lost() {
    let service = MemoryService::with_tokio_time();
    // Prevent a grant during the caller's first poll.
    inject(&service, Operation::Enqueue, Fault::Delay(millis(1)));

    for recipe in 0..6 {
        let backend = service.backend();
        let coordinator = builder_for(backend.clone()).connect().await.unwrap();
        let begun = AtomicU64::new(0);
        let count = || {
            begun.fetch_add(1, Ordering::SeqCst);
            std::future::ready(())
        };

        let mutex = coordinator.mutex("a");
        let rw = coordinator.rw_lock("b");
        let semaphore = coordinator.semaphore("c", 1);
        let election = coordinator.election("d");
        let multi = MultiLock::new().member("e", coordinator.mutex("e"));

        let stop = std::future::pending::<()>;
        let mut working: Pin<Box<dyn Future<Output = Option<ErrorKind>>>> = match recipe {
            0 => Box::pin(async { mutex.with(|_| count()).await.err().map(|error| error.kind()) }),
            1 => Box::pin(async { rw.with_read(|_| count()).await.err().map(|error| error.kind()) }),
            2 => Box::pin(async { rw.with_write(|_| count()).await.err().map(|error| error.kind()) }),
            3 => Box::pin(async { semaphore.with(|_| count()).await.err().map(|error| error.kind()) }),
            4 => Box::pin(async { multi.with(|_| count()).await.err().map(|error| error.kind()) }),
            _ => Box::pin(async {
                election
                    .lead(stop(), async |_| {
                        count().await;
                        Ok(())
                    })
                    .await
                    .err()
                    .map(|error| error.kind())
            }),
        };

        assert!(poll!(working.as_mut()).is_pending());
        // The future is not polled, so the driver takes over and completes the acquisition.
        sleep(millis(200)).await;
        backend.cut();
        sleep(TTL).await;

        let polled = poll!(working.as_mut());
        assert_eq!(begun.load(Ordering::SeqCst), 0, "recipe {recipe}");
        match recipe {
            4 | 5 => assert!(polled.is_pending(), "recipe {recipe}: acquires or campaigns again"),
            _ => assert_eq!(polled, Poll::Ready(Some(ErrorKind::Lost)), "recipe {recipe}"),
        }
    }
}

/// A shutdown interrupts a forced release that is waiting for the holder's grace period.
#[tokio::test(start_paused = true)]
async fn shutdown_interrupts_force_release() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let holder = builder_for(backend.clone()).connect().await.unwrap();
    let admin = connect(&service).await;
    let guard = holder.mutex("one").lock().await.unwrap();
    backend.cut();
    let breaking = tokio::spawn({
        let admin = admin.admin().grace(secs(3600));
        async move { admin.force_release(Recipe::Mutex, "one", "a test").await }
    });
    sleep(secs(1)).await;
    let start = Instant::now();
    let _ = admin.shutdown(secs(1)).await;
    let error = breaking.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    assert_about(start.elapsed(), secs(1));
    drop(guard);
}

/// Tokio's timers round a deadline up, which overflows at the end of the clock's range.
#[tokio::test(start_paused = true)]
async fn largest_representable_deadline_does_not_overflow() {
    let service = MemoryService::with_tokio_time();
    let coordinator = builder_for(service.backend()).connect().await.unwrap();

    let now = tokio::time::Instant::now();
    let mut time = Duration::ZERO;
    let mut step = Duration::MAX;
    while !step.is_zero() {
        match time.checked_add(step).filter(|longer| now.checked_add(*longer).is_some()) {
            Some(longer) => time = longer,
            None => step /= 2,
        }
    }

    let mutex = coordinator.mutex("one").max_hold(time);
    let guard = mutex.try_lock_for(time).await.unwrap();

    let releasing = async {
        sleep(secs(1)).await;
        guard.release().await.unwrap();
    };
    let (next, ()) = tokio::join!(mutex.try_lock_for(time), releasing);
    next.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_quorum_lock_accepts_extreme_durations() {
    let mut members = Vec::new();
    for label in ["a", "b", "c"] {
        members
            .push((label, builder_for(MemoryService::with_tokio_time().backend()).connect().await.unwrap()));
    }
    let lock = leasehold::composite::QuorumLock::new(members, "one").unwrap();
    for time in [Duration::ZERO, Duration::from_nanos(1)] {
        let outcome = lock.clone().member_timeout(time).try_lock_for(time).await;
        assert!(outcome.err().is_none_or(|error| error.kind() != ErrorKind::DriverGone));
    }
    let guard = lock.member_timeout(Duration::MAX).try_lock_for(Duration::MAX).await.unwrap();
    guard.release().await.unwrap();
}

/// Every operation treats a duration beyond the clock's range as unlimited.
#[tokio::test(start_paused = true)]
async fn huge_durations_mean_no_limit() {
    let service = MemoryService::with_tokio_time();
    let forever = builder_for(service.backend()).ttl(secs(366 * 24 * 3600)).request_timeout(Duration::MAX);
    let forever = forever.connect_timeout(Duration::MAX).connect().await.unwrap();

    let mutex = forever.mutex("one");
    let guard = mutex.try_lock_for(Duration::MAX).await.unwrap();
    assert_eq!(forever.admin().ask_to_release(Recipe::Mutex, "one", "a test").await.unwrap(), 1);
    assert_eq!(forever.admin().contenders(Recipe::Mutex, "one").await.unwrap().len(), 1);

    let admin = forever.admin().grace(Duration::MAX);
    let releasing = async {
        guard.asked_to_release().await;
        sleep(secs(3600)).await;
        guard.release().await.unwrap();
    };
    let (released, ()) = tokio::join!(admin.force_release(Recipe::Mutex, "one", "a test"), releasing);
    assert_eq!(released.unwrap(), Released::ByHolder);

    let semaphore = forever.semaphore("two", 1);
    let permit = semaphore.acquire().await.unwrap();
    let waiting: Vec<_> = (0..3)
        .map(|_| {
            let semaphore = semaphore.clone();
            tokio::spawn(async move { semaphore.acquire().await?.release().await })
        })
        .collect();
    sleep(secs(100)).await;

    permit.release().await.unwrap();
    for waiter in waiting {
        let done: Result<(), leasehold::Error> = waiter.await.unwrap();
        done.unwrap();
    }

    forever.shutdown(Duration::MAX).await.unwrap();
    assert!(service.is_empty());
}

/// The minimum hold applies only if the caller received the guard.
#[tokio::test(start_paused = true)]
async fn min_hold_applies_only_if_the_caller_received_the_guard() {
    let (service, [coordinator]) = setup().await;
    let mutex = coordinator.mutex("one").min_hold(secs(3600));
    // Prevent a grant during the caller's first poll.
    inject(&service, Operation::Enqueue, Fault::Delay(millis(1)));
    for is_delivered in [false, true] {
        let mut locking = Box::pin(mutex.lock());
        assert!(poll!(locking.as_mut()).is_pending());
        // The future is not polled, so the driver takes over.
        sleep(millis(200)).await;
        assert_eq!(entries(&service), 1);
        assert!(!is_delivered || poll!(locking.as_mut()).is_ready(), "the grant waits for this poll");
        drop(locking);
        wait_until_idle().await;
        assert_eq!(entries(&service), usize::from(is_delivered), "delivered: {is_delivered}");
    }
}

/// The caller never held the members that a failed multi-lock rolls back.
#[tokio::test(start_paused = true)]
async fn min_hold_does_not_apply_to_multi_lock_rollback() {
    let (service, [coordinator, other]) = setup().await;
    let busy = other.mutex("two").lock().await.unwrap();
    let both = MultiLock::new()
        .member("a", coordinator.mutex("one").min_hold(secs(3600)))
        .member("b", coordinator.mutex("two").min_hold(secs(3600)));
    let start = Instant::now();
    assert!(is_busy(both.try_lock().await));
    assert_about(start.elapsed(), Duration::ZERO);
    assert_eq!(entries(&service), 0);
    assert!(is_busy(both.try_lock_for(secs(1)).await));
    assert_about(start.elapsed(), secs(1));
    wait_until_idle().await;
    assert_eq!(entries(&service), 0);
    busy.release().await.unwrap();
    drop(both.lock().await.unwrap());
    wait_until_idle().await;
    assert_eq!(entries(&service), 1, "the minimum applies to a granted multi-lock");
}

/// A blocked application runtime delivers no loss notification. `is_held` is still correct, and a
/// guard dropped after the deadline counts as lost.
#[test]
fn loss_is_visible_while_the_runtime_is_blocked() {
    let driver = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let service = MemoryService::new();
    for asked in [false, true] {
        let builder =
            Coordinator::builder(service.backend()).ttl(millis(100)).runtime(driver.handle().clone());
        let mutex = driver.block_on(builder.connect()).unwrap().mutex("one");
        let guard = driver.block_on(mutex.lock()).unwrap();
        let held = guard.held();
        // Let the deadline pass while no task runs.
        std::thread::sleep(millis(150));
        assert!(!asked || !held.is_held());
        drop(guard);
        assert_eq!(driver.block_on(held.lost()), LossReason::DeadlinePassed, "asked: {asked}");
    }
}

/// Hooks that expire the first three sessions while they are being opened, as if the process were
/// paused.
#[derive(Debug, Clone, Default)]
struct SlowToOpen(Arc<AtomicU64>);

#[async_trait]
impl BackendHooks for SlowToOpen {
    async fn on_session_opened(&self, session: &Arc<dyn Session>) -> Result<(), BackendError> {
        if self.0.fetch_add(1, Ordering::SeqCst) < 3 {
            session.close().await;
            return Err(BackendError::new(BackendErrorKind::SessionLost, "the session has ended"));
        }
        Ok(())
    }
}

/// No lock is lost, so callers keep waiting for a session.
#[tokio::test(start_paused = true)]
async fn session_that_expires_while_opening_is_replaced() {
    let service = MemoryService::with_tokio_time();
    let builder = || builder_for(HookedBackend::new(service.backend(), SlowToOpen::default()));
    for coordinator in [builder().connect().await.unwrap(), builder().connect_lazy().unwrap()] {
        coordinator.mutex("one").lock().await.unwrap().release().await.unwrap();
    }
    assert_eq!(entries(&service), 0);
}

#[tokio::test(start_paused = true)]
async fn a_guarded_write_succeeds_while_a_downgrade_is_pending() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.rw_lock("one").write().await.unwrap();
    let held = guard.held().clone();
    inject(&service, Operation::UpdateEntry, Fault::Delay(secs(1)));

    let (downgraded, written) = tokio::join!(guard.downgrade(), async {
        sleep(millis(500)).await;
        coordinator.register("data").write_held(&held, "new").await
    });

    assert!(downgraded.unwrap().is_held());
    written.unwrap();
}
