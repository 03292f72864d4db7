//! Guarded writes that reach the service after their hold has changed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{ErrorKind, LossReason};
use leasehold_core::backend::{KeyKind, KeyPath};
use tokio::time::sleep;

use crate::fixture::session_of;

const SECOND: Duration = Duration::from_secs(1);

/// The first enqueue and the first write both arrive after an administrator removed the entry.
#[tokio::test(start_paused = true)]
async fn a_write_reported_as_lost_is_not_applied_under_a_recreated_entry() {
    let (service, first) = MemoryService::for_test().await;
    let second = service.backend().connect().await.unwrap();
    let version = second.register("data").write("before").await.unwrap();

    let session = session_of(&first);
    let enqueued = AtomicBool::new(false);
    let written = AtomicBool::new(false);
    service.on_call(move |call| match call.operation {
        _ if call.session != session => Fault::None,
        Operation::Enqueue if !enqueued.swap(true, Ordering::SeqCst) => Fault::DeliverLate(SECOND),
        Operation::Write if !written.swap(true, Ordering::SeqCst) => Fault::DeliverLate(SECOND),
        Operation::Write => Fault::Delay(SECOND * 3 / 10),
        // Keeps the holder from withdrawing the recreated entry.
        Operation::Wait => Fault::Delay(2 * SECOND),
        _ => Fault::None,
    });

    let path = KeyPath::new(first.namespace(), KeyKind::Mutex, "job").unwrap();
    let lost = first.mutex("job").lock().await.unwrap();
    let attempt = service.entries(&path)[0].attempt;
    let queue = path.clone();
    service.after(SECOND / 10, move |service| assert!(service.remove_entry(&queue, attempt)));

    let error = first.register("data").compare_and_set_held(&lost, version, "stale").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Lost);

    let next = second.mutex("job").lock().await.unwrap();
    sleep(SECOND).await;
    assert!(next.is_held() && service.entries(&path).iter().any(|entry| entry.attempt == attempt));
    assert_eq!(second.register("data").read().await.unwrap().unwrap().value, "before");
}

/// The write arrives before or after the holder gets the reply to its downgrade.
#[tokio::test(start_paused = true)]
async fn a_pending_write_is_not_applied_after_a_downgrade() {
    for reply_delay in [Duration::ZERO, 3 * SECOND] {
        let (service, coordinator) = MemoryService::for_test().await;
        service.on_call(move |call| match call.operation {
            Operation::Write => Fault::Delay(2 * SECOND),
            Operation::UpdateEntry => Fault::DelayReply(reply_delay),
            _ => Fault::None,
        });

        let writer = coordinator.rw_lock("job").write().await.unwrap();
        let register = coordinator.register("data");
        let held = writer.held();
        let (late, reader) = tokio::join!(register.write_held(&held, "late"), async {
            sleep(SECOND).await;
            writer.downgrade().await.unwrap()
        });

        assert_eq!(late.unwrap_err().loss_reason(), Some(LossReason::Released));
        assert!(reader.is_held());
        assert_eq!(register.read().await.unwrap(), None);
    }
}
