//! Sessions: renewal, expiry, loss, close.

use std::assert_matches;
use std::time::Duration;

use crate::fixture::*;
use leasehold_core::LossReason;
use leasehold_core::backend::{
    BackendErrorKind, Liveness, LivenessCell, LockBackend, QueueScope, SessionOptions,
};
use leasehold_memory::{Fault, MemoryService, Operation};
use tokio::time::Instant;

async fn run_ready_tasks() {
    tokio::time::sleep(Duration::from_millis(5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_session_lives_as_long_as_it_is_renewed() {
    let service = MemoryService::with_tokio_time();
    let session = open(&service).await;
    tokio::time::sleep(TTL * 20).await;
    assert!(session.liveness().is_alive());
    assert_eq!(service.sessions(), [session.id()]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_session_expires_exactly_a_ttl_after_its_last_renewal() {
    let service = MemoryService::with_tokio_time();
    let a = open(&service).await;
    let b = open(&service).await;
    let [attempt] = attempts();
    enqueue(&a.queue(&path("q")), attempt).await.unwrap();
    let renewed = Instant::now();
    drop(a);
    b.queue(&path("q")).wait(QueueScope::Whole, until_deleted(attempt)).await.unwrap();
    let late = renewed.elapsed() - TTL;
    assert!(late <= Duration::from_millis(2), "{late:?}");
    assert_eq!(service.sessions(), [b.id()]);
}

#[tokio::test(start_paused = true)]
async fn the_local_deadline_passes_before_the_session_expires() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let a = backend.open_session(options(&backend)).await.unwrap();
    let b = open(&service).await;
    let [attempt] = attempts();
    enqueue(&a.queue(&path("q")), attempt).await.unwrap();

    tokio::time::sleep(TTL * 2 + TTL / 7).await;
    backend.cut();
    run_ready_tasks().await;
    assert_matches!(a.liveness().current(), Liveness::Suspect { .. });

    let b_queue = b.queue(&path("q"));
    let seen = until_deleted(attempt);
    let handed_on = async {
        b_queue.wait(QueueScope::Whole, seen).await.unwrap();
        assert!(!a.liveness().is_alive());
        Instant::now()
    };
    let lost = async {
        assert_eq!(a.liveness().lost().await, LossReason::DeadlinePassed);
        Instant::now()
    };

    let (handed_on, lost) = tokio::join!(handed_on, lost);
    let margin = handed_on - lost;
    assert!(margin >= TTL / 100 && margin <= TTL / 100 + Duration::from_millis(15), "{margin:?}");
}

#[tokio::test]
async fn expiry_wakes_a_waiter_after_the_holder_runtime_is_dropped() {
    let service = MemoryService::new();
    let [attempt] = attempts();

    let holder = service.clone();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let session = runtime.block_on(async {
            let backend = holder.backend();
            let options = SessionOptions { ttl: Duration::from_millis(300), ..options(&backend) };
            let session = backend.open_session(options).await.unwrap();
            enqueue(&session.queue(&path("q")), attempt).await.unwrap();
            session
        });
        drop(runtime);
        session
    })
    .join()
    .unwrap();

    let session = open(&service).await;
    let queue = session.queue(&path("q"));
    let waited =
        tokio::time::timeout(Duration::from_secs(5), queue.wait(QueueScope::Whole, until_deleted(attempt)));
    waited.await.expect("woken by the expiry").unwrap();
    assert!(service.entries(&path("q")).is_empty());
}

#[tokio::test(start_paused = true)]
async fn session_expiry_is_reported_immediately_and_fails_waiters() {
    let service = MemoryService::with_tokio_time();
    let a = open(&service).await;
    let b = open(&service).await;
    let [mine, theirs] = attempts();
    let queue = a.queue(&path("q"));
    enqueue(&b.queue(&path("q")), theirs).await.unwrap();
    enqueue(&queue, mine).await.unwrap();

    let waiting = queue.wait(QueueScope::Whole, until_deleted(theirs));
    let ended = async {
        run_ready_tasks().await;
        assert!(service.expire_session(a.id()) && !service.expire_session(a.id()));
        let before = Instant::now();
        assert_eq!(a.liveness().lost().await, LossReason::SessionEnded);
        assert_eq!(Instant::now(), before);
    };
    let (waited, ()) = tokio::join!(waiting, ended);
    assert_eq!(waited.unwrap_err().kind(), BackendErrorKind::SessionLost);

    let late = enqueue(&queue, mine).await.unwrap_err();
    assert_eq!(late.kind(), BackendErrorKind::SessionLost);
    assert!(!service.expire_session("17") && !service.expire_session("nonsense"));
    assert_eq!(service.entries(&path("q")).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn close_cleans_up_even_if_its_replies_are_lost() {
    let service = MemoryService::with_tokio_time();
    for fault in [Fault::None, Fault::LoseReply] {
        let session = open(&service).await;
        let [attempt] = attempts();
        enqueue(&session.queue(&path("q")), attempt).await.unwrap();
        assert!(!service.is_empty());
        service.on_call(fault_on_each(Operation::CloseSession, fault));
        session.close().await;
        assert!(service.is_empty(), "{fault:?}");
        assert_eq!(session.liveness().lost().await, LossReason::ShutDown);
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_is_suspect_until_a_renewal_succeeds() {
    let is_live = |cell: &LivenessCell| matches!(cell.current(), Liveness::Live { .. });
    for fault in [Fault::Refuse, Fault::LoseRequest, Fault::LoseReply, Fault::Delay(TTL)] {
        let service = MemoryService::with_tokio_time();
        let session = open(&service).await;
        service.on_call(fault_on_each(Operation::Renew, fault));
        tokio::time::sleep(TTL * 6 / 10).await;
        assert!(!is_live(session.liveness()) && session.liveness().is_alive(), "{fault:?}");
        service.clear_on_call();
        tokio::time::sleep(TTL * 3 / 10).await;
        assert!(is_live(session.liveness()), "{fault:?}");
        tokio::time::sleep(TTL * 2).await;
        assert!(is_live(session.liveness()), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_breaks_connections_but_keeps_data() {
    let service = MemoryService::with_tokio_time();
    let session = open(&service).await;
    let [attempt] = attempts();
    enqueue(&session.queue(&path("q")), attempt).await.unwrap();
    let mut states = session.liveness().subscribe();
    // Delay the renewal, so the suspect state is observable.
    service.on_call(fault_on_each(Operation::Renew, Fault::Delay(Duration::from_millis(1))));
    service.restart();
    states.wait_for(|state| matches!(state, Liveness::Suspect { .. })).await.unwrap();
    states.wait_for(|state| matches!(state, Liveness::Live { .. })).await.unwrap();
    assert_eq!(service.entries(&path("q")).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn open_session_fails_within_the_connect_timeout_during_an_outage() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let kind = async || backend.open_session(options(&backend)).await.map(drop).unwrap_err().kind();
    backend.cut();
    assert_eq!(kind().await, BackendErrorKind::Unavailable);
    backend.heal();
    service.pause();
    let start = Instant::now();
    assert_eq!(kind().await, BackendErrorKind::Unavailable);
    assert_eq!(start.elapsed(), REQUEST_TIMEOUT);
    service.resume();
    tokio::time::sleep(TTL + Duration::from_millis(10)).await;
    assert!(service.is_empty(), "the session from the timed-out request has expired");
}

#[tokio::test]
async fn only_services_with_the_same_name_share_state() {
    let [one, two, other] = ["meet", "meet", "elsewhere"].map(MemoryService::named);
    let session = open(&one).await;
    assert_eq!(two.sessions(), [session.id()]);
    assert!(other.is_empty() && MemoryService::new().is_empty());
    assert_eq!(two.backend().endpoint(), "memory://meet");
    session.close().await;
}
