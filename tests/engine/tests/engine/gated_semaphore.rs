//! Curator's semaphore, which has two steps: acquire a gate lock, then a permit. Tests each point
//! between the steps, on paused time over the memory service.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use leasehold::interop::ClientLayout;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind, OptionalExt, Semaphore, SemaphorePermit};
use leasehold_core::backend::{ForeignQueueLayout, KeyKind, KeyPath, LockBackend};
use leasehold_core::config::Namespace;
use leasehold_testkit::hooks::HookedBackend;
use leasehold_testkit::is_busy;
use leasehold_testkit::polls::drop_at_every_poll;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, advance, sleep, timeout};

use crate::fixture::*;

const PATH: &str = "/app/permits";

/// Returns a coordinator over a memory backend that declares support for Curator's semaphore.
async fn connect(service: &MemoryService) -> Coordinator {
    let mut capabilities = service.backend().capabilities();
    capabilities.client_layouts = &[(ClientLayout::Curator, KeyKind::Semaphore)];
    builder_for(HookedBackend::new(service.backend(), capabilities)).connect().await.unwrap()
}

fn semaphore(coordinator: &Coordinator, limit: u32) -> Semaphore {
    coordinator.at(ClientLayout::Curator, PATH).semaphore(limit).unwrap()
}

fn waiting(coordinator: &Coordinator) -> JoinHandle<SemaphorePermit> {
    let semaphore = semaphore(coordinator, 1);
    tokio::spawn(async move { semaphore.acquire().await.unwrap() })
}

/// Returns the number of entries of the gate lock and of the permit queue.
fn entries(service: &MemoryService, limit: u32) -> (usize, usize) {
    let layout = ForeignQueueLayout::new(ClientLayout::Curator, KeyKind::Semaphore);
    let at = |layout| service.entries(&KeyPath::verbatim(&Namespace::default(), layout, PATH).unwrap()).len();
    (at(layout.for_gate_lock()), at(layout.with_limit(limit)))
}

#[tokio::test(start_paused = true)]
async fn a_free_semaphore_is_not_busy_if_the_driver_is_late() {
    let service = MemoryService::with_tokio_time();
    let semaphore = semaphore(&connect(&service).await, 1);

    // The clock jumps after the call has spawned its task, but before that task first runs.
    let (outcome, _) =
        tokio::join!(biased; semaphore.try_acquire_for(secs(2)), async { advance(secs(3)).now_or_never() });

    assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_permit_that_is_freed_just_before_the_timeout_still_counts_as_busy() {
    for (held_for, expected) in [(millis(1_990), ErrorKind::Busy), (secs(1), ErrorKind::Unavailable)] {
        let service = MemoryService::with_tokio_time();
        let permit = semaphore(&connect(&service).await, 1).acquire().await.unwrap();
        let semaphore = semaphore(&connect(&service).await, 1);

        let release = async {
            sleep(held_for).await;
            inject(&service, Operation::Enqueue, Fault::Delay(millis(1_500)));
            permit.release().await.unwrap();
        };
        let (outcome, ()) = tokio::join!(semaphore.try_acquire_for(secs(2)), release);

        assert_eq!(outcome.unwrap_err().kind(), expected, "held for {held_for:?}");
    }
}

/// Each caller gets the gate lock when the one ahead gives up, just before its own timeout.
#[tokio::test(start_paused = true)]
async fn a_backlog_with_equal_timeouts_is_busy() {
    let service = MemoryService::with_tokio_time();
    let semaphore = semaphore(&connect(&service).await, 1);
    let _permit = semaphore.acquire().await.unwrap();
    inject(&service, Operation::Enqueue, Fault::Delay(millis(20)));

    let mut callers = JoinSet::new();
    for _ in 0..5 {
        let semaphore = semaphore.clone();
        callers.spawn(async move { semaphore.try_acquire_for(secs(2)).await });
        sleep(millis(10)).await;
    }

    for outcome in callers.join_all().await {
        assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Busy);
    }
}

#[tokio::test(start_paused = true)]
async fn limit_is_reached_but_not_exceeded_despite_cancellations() {
    const LIMIT: u32 = 2;
    let service = MemoryService::with_tokio_time();
    let held = Arc::new(AtomicUsize::new(0));
    let most = Arc::new(AtomicUsize::new(0));
    let granted = Arc::new(AtomicUsize::new(0));

    let mut tasks = JoinSet::new();
    for session in 0..3 {
        let coordinator = connect(&service).await;
        for task in 0..5_u64 {
            let semaphore = semaphore(&coordinator, LIMIT);
            let held = held.clone();
            let most = most.clone();
            let granted = granted.clone();

            tasks.spawn(async move {
                for turn in 0..40 {
                    // Acquisitions wait without limit, time out or are dropped.
                    let max_wait = millis((session * 7 + task * 13 + turn * 5) % 60);
                    let permit = match task {
                        0 | 1 => Some(semaphore.acquire().await.unwrap()),
                        2 => semaphore.try_acquire_for(max_wait).await.optional().unwrap(),
                        3 => timeout(max_wait, semaphore.acquire()).await.ok().map(Result::unwrap),
                        _ => semaphore.try_acquire().await.optional().unwrap(),
                    };

                    if let Some(permit) = permit {
                        assert!(permit.is_held());
                        most.fetch_max(held.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                        granted.fetch_add(1, Ordering::SeqCst);
                        sleep(millis(turn % 4)).await;
                        held.fetch_sub(1, Ordering::SeqCst);
                        if turn % 3 > 0 {
                            permit.release().await.unwrap();
                        }
                    }
                }
            });
        }
    }

    timeout(Duration::from_secs(600), tasks.join_all()).await.expect("no task hangs");
    assert_eq!(most.load(Ordering::SeqCst), LIMIT as usize);
    assert!(granted.load(Ordering::SeqCst) >= 240);

    wait_until_idle().await;
    assert_eq!(entries(&service, LIMIT), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn cancellation_at_any_poll_leaves_no_entry() {
    let service = MemoryService::with_tokio_time();
    let holder = connect(&service).await;
    let coordinator = connect(&service).await;
    let semaphore = semaphore(&coordinator, 1);

    // First with a free permit, then behind a temporary holder.
    let permit = drop_at_every_poll(
        millis(50),
        || semaphore.acquire(),
        async |polls| {
            wait_until_idle().await;
            assert_eq!(entries(&service, 1), (0, 0), "dropped at poll {polls}");
        },
    )
    .await;
    permit.unwrap().release().await.unwrap();

    let theirs = self::semaphore(&holder, 1);
    let permit = drop_at_every_poll(
        millis(50),
        async || {
            let held = theirs.acquire().await.unwrap();
            let waiting = semaphore.acquire();
            tokio::pin!(waiting);
            assert!(timeout(millis(120), &mut waiting).await.is_err());
            assert_eq!(entries(&service, 1), (1, 1), "the waiter holds the gate lock");
            drop(held);
            waiting.await
        },
        async |polls| {
            wait_until_idle().await;
            assert_eq!(entries(&service, 1), (0, 0), "dropped at poll {polls}");
        },
    )
    .await;
    permit.unwrap().release().await.unwrap();
    assert_eq!(entries(&service, 1), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn one_timeout_covers_waiting_for_the_gate_lock_and_the_permit() {
    let service = MemoryService::with_tokio_time();
    let holder = connect(&service).await;
    let first = connect(&service).await;
    let second = connect(&service).await;
    let held = semaphore(&holder, 1).acquire().await.unwrap();

    let max_wait = millis(1234);
    // Time out first at the head of the queue, then behind another waiter.
    for in_line in [false, true] {
        let waiting = in_line.then(|| waiting(&first));
        wait_until_idle().await;

        let start = Instant::now();
        let semaphore = semaphore(&second, 1);
        assert!(is_busy(semaphore.try_acquire_for(max_wait).await));
        let took = start.elapsed();
        assert!(took >= max_wait && took <= max_wait + millis(1), "{took:?}");
        wait_until_idle().await;
        assert_eq!(entries(&service, 1), (usize::from(in_line), 1));

        let start = Instant::now();
        assert!(is_busy(semaphore.try_acquire().await));
        assert!(start.elapsed() < millis(5), "`try_acquire` does not wait");
        assert_eq!(entries(&service, 1), (usize::from(in_line), 1));

        if let Some(waiting) = waiting {
            waiting.abort();
        }
        wait_until_idle().await;
    }

    assert!(held.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_loses_its_session_moves_to_the_back_of_the_queue() {
    let service = MemoryService::with_tokio_time();
    let holder = connect(&service).await;
    let first = connect(&service).await;
    let second = connect(&service).await;
    let held = semaphore(&holder, 1).acquire().await.unwrap();
    let expire =
        |coordinator: &Coordinator| assert!(service.expire_session(session_of(coordinator).unwrap()));

    let mut one = waiting(&first);
    let mut two = waiting(&second);
    sleep(millis(100)).await;

    // `first` loses its session while waiting for a permit, then while waiting for the gate lock.
    expire(&first);
    sleep(TTL).await;
    expire(&first);
    sleep(TTL).await;
    assert_eq!(entries(&service, 1), (2, 1));
    assert!(held.is_held() && !one.is_finished());

    held.release().await.unwrap();
    let permit = (&mut two).await.unwrap();
    wait_until_idle().await;
    assert!(!one.is_finished());

    // A holder loses its session, and the permit passes to the next waiter.
    expire(&second);
    assert!(!permit.is_held() || permit.lost().await == leasehold::LossReason::SessionEnded);
    (&mut one).await.unwrap().release().await.unwrap();
    assert_eq!(entries(&service, 1), (0, 0));
}

/// After any fault in any request, the permit is granted and no entry leaks.
#[tokio::test(start_paused = true)]
async fn acquire_survives_a_single_fault_in_any_request() {
    let faults = || [Fault::Refuse, Fault::LoseRequest, Fault::LoseReply, Fault::DeliverLate(millis(700))];
    for kind in 0..faults().len() {
        for at in 0..12 {
            let service = MemoryService::with_tokio_time();
            let holder = connect(&service).await;
            let coordinator = connect(&service).await;
            let held = semaphore(&holder, 1).acquire().await.unwrap();

            let calls = Arc::new(AtomicUsize::new(0));
            let session = session_of(&coordinator).unwrap();
            service.on_call({
                let calls = calls.clone();
                move |call| {
                    let concerned = call.session.as_deref() == Some(session.as_str())
                        && !matches!(call.operation, Operation::Renew | Operation::OpenSession);
                    if concerned && calls.fetch_add(1, Ordering::SeqCst) == at {
                        return faults()[kind];
                    }
                    Fault::None
                }
            });

            let waiting = waiting(&coordinator);
            sleep(millis(5_000)).await;
            assert!(!waiting.is_finished());

            held.release().await.unwrap();
            let permit = timeout(TTL * 3, waiting).await.expect("the waiter is granted").unwrap();
            assert!(permit.is_held());

            let _ = permit.release().await;
            sleep(TTL).await;
            assert_eq!(entries(&service, 1), (0, 0), "fault {kind} at {at}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn gate_and_permit_waiters_fail_on_shutdown_or_permission_denied() {
    let service = MemoryService::with_tokio_time();
    let holder = connect(&service).await;
    let first = connect(&service).await;
    let second = connect(&service).await;
    let held = semaphore(&holder, 1).acquire().await.unwrap();

    let waiting = |coordinator: &Coordinator| {
        let semaphore = semaphore(coordinator, 1);
        tokio::spawn(async move { semaphore.acquire().await.map(drop).unwrap_err() })
    };
    let one = waiting(&first);
    let two = waiting(&second);
    wait_until_idle().await;
    assert_eq!(entries(&service, 1), (2, 1));

    let start = Instant::now();
    tokio::join!(first.shutdown(TTL), second.shutdown(TTL)).0.unwrap();
    for closed in [one, two] {
        let error = closed.await.unwrap();
        assert_eq!((error.kind(), error.name()), (ErrorKind::Closed, Some(PATH)), "{error:?}");
    }
    assert!(start.elapsed() < Duration::from_secs(1));
    assert_eq!(entries(&service, 1), (0, 1));
    drop(held);

    let coordinator = connect(&service).await;
    let enqueues = AtomicUsize::new(0);
    service.on_call(move |call| match call.operation {
        Operation::Enqueue if !enqueues.fetch_add(1, Ordering::SeqCst).is_multiple_of(3) => Fault::Deny,
        _ => Fault::None,
    });

    // The second step is refused, and then the first.
    for _ in 0..2 {
        let error = semaphore(&coordinator, 1).acquire().await.map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error:?}");
        wait_until_idle().await;
        assert_eq!(entries(&service, 1), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_permit_that_is_lost_while_the_gate_lock_is_released_is_not_returned() {
    let service = MemoryService::with_tokio_time();
    let coordinator = connect(&service).await;
    inject_once(&service, Operation::Withdraw, Fault::Delay(secs(1)));
    service.after(millis(500), MemoryService::expire_sessions);

    let permit = semaphore(&coordinator, 1).acquire().await.unwrap();

    assert!(permit.is_held());
}
