//! The effects of faults, pauses and disconnections on calls.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fixture::*;
use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, EnqueueStatus, LockBackend, Mode, QueueScope, WatchTarget, WithdrawOutcome,
};
use leasehold_memory::{Fault, MemoryService, Operation};
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn each_fault_has_its_documented_effect() {
    use BackendErrorKind::{Indeterminate, PermissionDenied, Unavailable};
    // Fault, error, duration in seconds, applied on return, applied eventually.
    let cases = [
        (Fault::None, None, 0, true, true),
        (Fault::Refuse, Some(Unavailable), 0, false, false),
        (Fault::Deny, Some(PermissionDenied), 0, false, false),
        (Fault::Delay(SECOND), None, 1, true, true),
        (Fault::Delay(SECOND * 3), Some(Indeterminate), 2, false, true),
        (Fault::LoseRequest, Some(Indeterminate), 0, false, false),
        (Fault::LoseReply, Some(Indeterminate), 0, true, true),
        (Fault::DeliverLate(SECOND), Some(Indeterminate), 0, false, true),
    ];

    for (fault, error, seconds, at_once, in_the_end) in cases {
        let service = MemoryService::with_tokio_time();
        let session = open(&service).await;
        let [attempt] = attempts();
        service.on_call(fault_on_each(Operation::Enqueue, fault));

        let start = Instant::now();
        let answer = enqueue(&session.queue(&path("q")), attempt).await;
        assert_eq!(answer.err().map(|error| error.kind()), error, "{fault:?}");
        assert_eq!(start.elapsed().as_secs(), seconds, "{fault:?}");
        assert_eq!(service.entries(&path("q")).len(), usize::from(at_once), "{fault:?}");

        tokio::time::sleep(SECOND * 4).await;
        assert_eq!(service.entries(&path("q")).len(), usize::from(in_the_end), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_hides_only_changes_made_by_other_sessions() {
    let service = MemoryService::with_tokio_time();
    let one = open(&service).await;
    let other = open(&service).await;
    let mine = one.queue(&path("q"));
    let others = other.queue(&path("q"));
    let [first] = attempts();
    let [second] = attempts();
    service.on_call(fault_on_each(Operation::View, Fault::Stale));
    let entries = async || snapshot(&mine).await.iter().count();
    enqueue(&mine, first).await.unwrap();
    assert_eq!((entries().await, service.stale_reads()), (1, 0), "the session's own change is visible");
    enqueue(&others, second).await.unwrap();
    assert_eq!((entries().await, service.stale_reads()), (1, 1), "another session's change is hidden");
    service.on_call(|_| Fault::None);
    assert_eq!((entries().await, service.stale_reads()), (2, 0), "a normal read shows all entries");
}

#[tokio::test(start_paused = true)]
async fn a_late_enqueue_has_no_effect_after_an_ambiguous_withdrawal() {
    let (service, session, queue) = service_with_queue().await;
    let [attempt] = attempts();
    service.on_call(fault_on_each(Operation::Enqueue, Fault::DeliverLate(SECOND)));
    enqueue(&queue, attempt).await.unwrap_err();
    assert_eq!(queue.withdraw(attempt, EnqueueStatus::Unknown).await.unwrap(), WithdrawOutcome::NotFound);
    tokio::time::sleep(SECOND * 2).await;
    assert!(service.entries(&path("q")).is_empty());
    service.clear_on_call();
    let repeated = enqueue(&queue, attempt).await.unwrap_err();
    assert_eq!(repeated.kind(), BackendErrorKind::Withdrawn);
    assert_eq!(service.keys(path("q").as_str()).len(), 1, "the tombstone");
    session.close().await;
    assert!(service.is_empty() && service.keys("").is_empty(), "the tombstone ends with its session");
}

#[tokio::test(start_paused = true)]
async fn a_late_enqueue_from_a_closed_session_has_no_effect() {
    let service = MemoryService::with_tokio_time();
    let session = open(&service).await;
    let [attempt] = attempts();
    service.on_call(fault_on_each(Operation::Enqueue, Fault::DeliverLate(SECOND)));
    enqueue(&session.queue(&path("q")), attempt).await.unwrap_err();
    session.close().await;
    tokio::time::sleep(SECOND * 2).await;
    assert!(service.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_tombstone_outlives_the_session_that_force_removed_the_entry() {
    let service = MemoryService::with_tokio_time();
    let owner = open(&service).await;
    let breaker = open(&service).await;
    let [attempt] = attempts();
    let queue = owner.queue(&path("q"));
    enqueue(&queue, attempt).await.unwrap();
    let broken = breaker.queue(&path("q")).withdraw(attempt, EnqueueStatus::Unknown).await.unwrap();
    assert_eq!(broken, WithdrawOutcome::Removed);
    breaker.close().await;
    assert_eq!(enqueue(&queue, attempt).await.unwrap_err().kind(), BackendErrorKind::Withdrawn);
}

#[tokio::test(start_paused = true)]
async fn the_on_call_hook_sees_every_call_numbered_from_one() {
    let (service, session, queue) = service_with_queue().await;
    let [attempt] = attempts();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&calls);
    service.on_call(move |call| {
        log.lock().unwrap().push(call.clone());
        Fault::None
    });

    enqueue(&queue, attempt).await.unwrap();
    snapshot(&queue).await;
    withdraw(&queue, attempt).await;
    queue.wait(QueueScope::Whole, until_deleted(attempt)).await.unwrap();
    session.close().await;

    let calls = calls.lock().unwrap();
    let seen: Vec<_> = calls.iter().map(|call| (call.nth, call.operation)).collect();
    let expected = [
        (1, Operation::Enqueue),
        (2, Operation::View),
        (3, Operation::Withdraw),
        (4, Operation::Wait),
        (5, Operation::CloseSession),
    ];
    assert_eq!(seen, expected);
    assert!(calls.iter().all(|call| call.session == Some(session.id())));
    assert_eq!((calls[0].attempt, calls[0].path.clone()), (Some(attempt), Some(path("q"))));
}

#[tokio::test(start_paused = true)]
async fn a_paused_service_defers_requests_until_it_resumes() {
    let (service, session, queue) = service_with_queue().await;
    let [first, second] = attempts();

    service.pause();
    let start = Instant::now();
    assert_eq!(enqueue(&queue, first).await.unwrap_err().kind(), BackendErrorKind::Indeterminate);
    assert_eq!(
        queue.view(QueueScope::Whole, &mut |_| {}).await.unwrap_err().kind(),
        BackendErrorKind::Indeterminate
    );
    assert_eq!(start.elapsed(), REQUEST_TIMEOUT * 2);

    let resumed = async {
        tokio::time::sleep(SECOND).await;
        service.resume();
    };
    let (answer, ()) = tokio::join!(enqueue(&queue, second), resumed);
    assert!(answer.unwrap() > 0);
    assert_eq!(snapshot(&queue).await.len(), 2);
    assert!(session.liveness().is_alive());
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_fails_requests_but_not_waiters() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let session = backend.open_session(options(&backend)).await.unwrap();
    let other = open(&service).await;
    let queue = session.queue(&path("q"));
    let [theirs, mine] = attempts();
    enqueue(&other.queue(&path("q")), theirs).await.unwrap();

    service.pause();
    let cut = async {
        tokio::time::sleep(SECOND).await;
        backend.cut();
    };
    let (under_way, ()) = tokio::join!(enqueue(&queue, mine), cut);
    assert_eq!(under_way.unwrap_err().kind(), BackendErrorKind::Indeterminate);
    service.resume();
    assert_eq!(enqueue(&queue, mine).await.unwrap_err().kind(), BackendErrorKind::Unavailable);

    let start = Instant::now();
    let waited = async {
        queue.wait(QueueScope::Whole, until_deleted(theirs)).await.unwrap();
        start.elapsed()
    };
    let meanwhile = async {
        withdraw(&other.queue(&path("q")), theirs).await;
        tokio::time::sleep(SECOND).await;
        backend.heal();
    };
    let (woken, ()) = tokio::join!(waited, meanwhile);
    assert_eq!(woken.as_secs(), 1, "the change is reported only after `heal`");
    assert_eq!(snapshot(&queue).await.first().unwrap().attempt, mine, "the pending request arrived");
}

#[tokio::test(start_paused = true)]
async fn lost_replies_cause_indeterminate_errors_and_local_session_loss() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let session = backend.open_session(options(&backend)).await.unwrap();
    let [attempt] = attempts();
    backend.cut_replies();
    let error = enqueue(&session.queue(&path("q")), attempt).await.unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::Indeterminate);
    assert_eq!(service.entries(&path("q")).len(), 1);
    session.liveness().lost().await;
    assert_eq!(service.sessions(), [session.id()], "its renewals still arrive");
}

/// The caller is polled only after the connection is repaired.
#[tokio::test(start_paused = true)]
async fn a_lost_reply_is_not_delivered_after_heal() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let session = backend.open_session(options(&backend)).await.unwrap();
    let queue = session.queue(&path("q"));
    let [attempt] = attempts();
    backend.cut_replies();
    let mut asked = std::pin::pin!(enqueue(&queue, attempt));
    tokio::select! {
        biased;
        _ = &mut asked => panic!("unexpected reply"),
        () = std::future::ready(()) => {}
    }
    while service.entries(&path("q")).is_empty() {
        tokio::task::yield_now().await;
    }
    backend.heal();
    assert_eq!(asked.await.unwrap_err().kind(), BackendErrorKind::Indeterminate);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_is_still_delivered() {
    let (service, _session, queue) = service_with_queue().await;
    let [attempt] = attempts();
    service.on_call(fault_on_each(Operation::Enqueue, Fault::Delay(SECOND)));
    tokio::time::timeout(SECOND / 2, enqueue(&queue, attempt)).await.unwrap_err();
    assert!(service.entries(&path("q")).is_empty());
    queue
        .wait(QueueScope::Whole, WatchTarget::Queue { revision: snapshot(&queue).await.revision() })
        .await
        .unwrap();
    assert_eq!(service.entries(&path("q")).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn injected_faults_can_wake_fail_or_delay_a_waiter() {
    let (service, _session, queue) = service_with_queue().await;
    let [attempt] = attempts();
    enqueue(&queue, attempt).await.unwrap();
    service.on_call(fault_on_each(Operation::Wait, Fault::Refuse));
    queue.wait(QueueScope::Whole, until_deleted(attempt)).await.unwrap();
    service.on_call(fault_on_each(Operation::Wait, Fault::Deny));
    let denied = queue.wait(QueueScope::Whole, until_deleted(attempt)).await.unwrap_err();
    assert_eq!(denied.kind(), BackendErrorKind::PermissionDenied);
    service.on_call(fault_on_each(Operation::Wait, Fault::Delay(SECOND)));
    withdraw(&queue, attempt).await;
    let start = Instant::now();
    queue.wait(QueueScope::Whole, until_deleted(attempt)).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_release_wakes_one_of_ten_thousand_waiters() {
    let (service, session, queue) = service_with_queue().await;
    let ids = AttemptIds::new().unwrap();
    let all: Vec<_> = (0..10_001).map(|_| ids.next()).collect();
    for attempt in &all {
        enqueue(&queue, *attempt).await.unwrap();
    }

    let woken = Arc::new(Mutex::new(Vec::new()));
    let mut waiters = tokio::task::JoinSet::new();
    for (place, attempt) in all.iter().copied().take(10_000).enumerate() {
        let queue = session.queue(&path("q"));
        let woken = Arc::clone(&woken);
        waiters.spawn(async move {
            queue.wait(QueueScope::Whole, until_deleted(attempt)).await.unwrap();
            woken.lock().unwrap().push(place);
        });
    }
    tokio::time::sleep(SECOND).await;

    for place in [0, 5_000, 9_999] {
        withdraw(&queue, all[place]).await;
        tokio::time::sleep(SECOND).await;
        assert_eq!(std::mem::take(&mut *woken.lock().unwrap()), [place]);
    }

    waiters.shutdown().await;
    session.close().await;
    assert!(service.is_empty(), "dropped waits are unregistered");
}

#[tokio::test(start_paused = true)]
async fn order_numbers_and_revisions_keep_increasing_after_a_queue_is_emptied() {
    let (service, session, queue) = service_with_queue().await;
    let mut order = 0;
    let mut revision = snapshot(&queue).await.revision();

    for (round, attempt) in attempts::<6>().into_iter().enumerate() {
        let next = enqueue(&queue, attempt).await.unwrap();
        let before = std::mem::replace(&mut order, next);
        let now = snapshot(&queue).await.revision();
        assert!(next > before && now > revision);

        match round % 3 {
            0 => assert_eq!(withdraw(&queue, attempt).await, WithdrawOutcome::Removed),
            1 => assert!(service.remove_entry(&path("q"), attempt)),
            _ => service.remove_queue(&path("q")),
        }
        revision = snapshot(&queue).await.revision();
        assert!(revision > now);
        assert_eq!(withdraw(&queue, attempt).await, WithdrawOutcome::NotFound);
    }

    assert!(session.liveness().is_alive());
}

#[tokio::test(start_paused = true)]
async fn reusing_an_attempt_id_from_another_session_is_rejected() {
    let service = MemoryService::with_tokio_time();
    let a = open(&service).await;
    let b = open(&service).await;
    let [attempt] = attempts();
    enqueue(&a.queue(&path("q")), attempt).await.unwrap();
    let error = enqueue(&b.queue(&path("q")), attempt).await.unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::Corrupt);
    assert_eq!(
        snapshot(&b.queue(&path("q"))).await.get(attempt).map(|entry| entry.mode),
        Some(Mode::Exclusive)
    );
}
