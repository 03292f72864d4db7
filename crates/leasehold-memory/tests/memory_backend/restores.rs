//! Restoring a service from a backup.

use std::sync::{Arc, Mutex};

use leasehold_core::LossReason;
use leasehold_core::backend::{BackendErrorKind, EnqueueStatus, Mode, QueueScope, RegisterWrite};
use leasehold_memory::{EntryEventKind, Fault, MemoryService, Operation, RemovalReason};
use tokio::time::{sleep, timeout};

use crate::fixture::*;

fn write(value: &'static str) -> RegisterWrite {
    RegisterWrite { value: value.into(), if_version: None, if_held: None }
}

#[tokio::test(start_paused = true)]
async fn restore_rolls_back_entries_tombstones_registers_and_the_order_counter() {
    let (service, session, queue) = service_with_queue().await;
    let [old, new] = attempts();
    let old_order = enqueue(&queue, old).await.unwrap();
    session.write(&path("r"), write("old")).await.unwrap();
    let data = || (service.keys(""), service.entries(&path("q")), service.registers());
    let backup = service.backup();
    let before = data();

    let new_order = enqueue(&queue, new).await.unwrap();
    queue.withdraw(old, EnqueueStatus::Unknown).await.unwrap();
    session.write(&path("r"), write("new")).await.unwrap();
    let events = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&events);
    service.on_change(move |event| seen.lock().unwrap().push((event.attempt, event.kind)));
    service.restore(&backup);

    assert_eq!(data(), before);
    let owner = session.id().parse().unwrap();
    let created = EntryEventKind::Created { order: old_order, mode: Mode::Exclusive, session: owner };
    let removed = EntryEventKind::Removed(RemovalReason::Forced);
    assert_eq!(*events.lock().unwrap(), [(new, removed), (old, created)]);
    assert_eq!(enqueue(&queue, new).await.unwrap(), new_order);
    session.close().await;
    assert!(service.is_empty());
}

#[tokio::test(start_paused = true)]
async fn restore_renews_backed_up_sessions_and_expires_newer_ones() {
    let (service, closed, queue) = service_with_queue().await;
    let survivor = open(&service).await;
    let [attempt] = attempts();
    enqueue(&queue, attempt).await.unwrap();
    let backup = service.backup();
    closed.close().await;
    let later = open(&service).await;
    sleep(TTL * 2).await;

    service.restore(&backup);
    assert_eq!(later.liveness().lost().await, LossReason::SessionEnded);
    sleep(TTL * 9 / 10).await;
    assert_eq!(service.entries(&path("q")).len(), 1);
    sleep(TTL / 5).await;
    assert!(service.entries(&path("q")).is_empty());
    assert_eq!(service.sessions(), [survivor.id()]);
}

#[tokio::test(start_paused = true)]
async fn restore_does_not_wake_waiters_but_the_next_change_does() {
    let (service, session, queue) = service_with_queue().await;
    let backup = service.backup();
    let register = path("r");
    let [attempt] = attempts();
    enqueue(&queue, attempt).await.unwrap();
    session.write(&register, write("forgotten")).await.unwrap();
    let seen = session.read(&register).await.unwrap().unwrap().version;
    let mut entry_gone = queue.wait(QueueScope::Whole, until_deleted(attempt));
    let mut register_changed = session.register_changed(&register, seen);
    service.after(TTL, move |service| service.restore(&backup));
    let waits = tokio::join!(timeout(TTL * 3, &mut entry_gone), timeout(TTL * 3, &mut register_changed));
    assert!(waits.0.is_err() && waits.1.is_err(), "{waits:?}");

    session.write(&register, write("next")).await.unwrap();
    register_changed.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restore_drops_delayed_replies_but_not_stray_replies() {
    let delay = REQUEST_TIMEOUT / 2;
    for (fault, error) in
        [(Fault::StrayReply(delay), None), (Fault::DelayReply(delay), Some(BackendErrorKind::Indeterminate))]
    {
        let (service, _session, queue) = service_with_queue().await;
        let backup = service.backup();
        let [attempt] = attempts();
        service.on_call(fault_on_each(Operation::Enqueue, fault));
        service.after(delay / 2, move |service| service.restore(&backup));
        assert_eq!(enqueue(&queue, attempt).await.err().map(|error| error.kind()), error);
        assert!(service.entries(&path("q")).is_empty());
    }
}

#[test]
#[should_panic(expected = "another service")]
fn restoring_a_backup_from_another_service_panics() {
    MemoryService::new().restore(&MemoryService::new().backup());
}
