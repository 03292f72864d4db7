//! A connection that drops notifications.

use leasehold_core::LossReason;
use leasehold_core::backend::{LockBackend, QueueScope, RegisterWrite};
use leasehold_memory::MemoryService;
use tokio::time::{Instant, timeout};

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn dropped_notifications_stall_waiters_but_not_requests() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let session = backend.open_session(options(&backend)).await.unwrap();
    let queue = session.queue(&path("q"));
    let register = path("r");
    let [attempt] = attempts();
    enqueue(&queue, attempt).await.unwrap();
    let mut early = queue.wait(QueueScope::Whole, until_deleted(attempt));
    assert!(timeout(TTL, &mut early).await.is_err());

    backend.drop_notifications();
    service.restart();
    withdraw(&queue, attempt).await;
    let write = RegisterWrite { value: "new".into(), if_version: None, if_held: None };
    session.write(&register, write).await.unwrap();
    let mut late = session.register_changed(&register, 0);
    assert!(timeout(TTL * 3, &mut early).await.is_err());
    assert!(timeout(TTL * 3, &mut late).await.is_err());
    assert_eq!(service.sessions(), [session.id()]);

    backend.heal();
    early.await.unwrap();
    late.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_next_renewal_detects_session_expiry_without_notifications() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let session = backend.open_session(options(&backend)).await.unwrap();
    backend.drop_notifications();
    let start = Instant::now();
    service.expire_sessions();
    assert_eq!(session.liveness().lost().await, LossReason::SessionEnded);
    assert!((TTL / 3..TTL / 2).contains(&start.elapsed()), "{:?}", start.elapsed());
}
