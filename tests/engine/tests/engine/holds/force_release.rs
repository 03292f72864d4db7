//! Forced release.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use leasehold::admin::{Recipe, Released};
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Error, ErrorKind, LossReason};
use tokio::time::sleep;

use super::{connect_via, timed};
use crate::fixture::*;

/// Injects each kind of fault into each request of a forced release.
#[tokio::test(start_paused = true)]
async fn force_release_survives_a_fault_in_any_request() {
    let faults = [Fault::LoseReply, Fault::LoseRequest, Fault::Refuse, Fault::DeliverLate(secs(1))];
    for hanging in [false, true] {
        for fault in faults {
            for nth in 1.. {
                let service = MemoryService::with_tokio_time();
                let backend = service.backend();
                let holder = if hanging { connect_via(&backend).await } else { connect(&service).await };
                let admin = connect(&service).await;
                let next = connect(&service).await;

                let guard = holder.mutex("one").lock().await.unwrap();
                let waiting = tokio::spawn(async move { next.mutex("one").lock().await.unwrap() });
                sleep(millis(100)).await;
                if hanging {
                    backend.cut();
                }

                let calls = inject_for(&service, &admin, only_at(nth, fault, || {}));
                let label = format!("{fault:?} of call {nth}, hanging: {hanging}");
                let admin = admin.admin().grace(secs(1));
                let released = admin.force_release(Recipe::Mutex, "one", "a test").await.expect(&label);
                assert_eq!(released, Released::ByForce, "{label}");

                let fresh = waiting.await.unwrap();
                assert!(fresh.fencing_token() > guard.fencing_token(), "{label}");

                // Wait past the delayed requests and the holder's TTL.
                sleep(TTL * 2).await;
                assert!(fresh.is_held() && entries(&service) == 1, "{label}: the next holder is unaffected");
                let reason = if hanging { LossReason::DeadlinePassed } else { LossReason::ForceReleased };
                assert_eq!(guard.lost().await, reason, "{label}");

                if calls.load(Ordering::SeqCst) < nth {
                    assert!(nth > 3, "{label}: a fault was injected into every call");
                    break;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn force_release_completes_after_its_future_is_dropped() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    let holder = connect_via(&backend).await;
    let admin = connect(&service).await;
    let guard = holder.mutex("one").lock().await.unwrap();
    sleep(secs(1)).await;
    backend.cut();
    let admin = admin.admin().grace(secs(1));
    assert!(admin.force_release(Recipe::Mutex, "one", "a test").now_or_never().is_none());
    assert_eq!(entries(&service), 1);
    sleep(secs(4) + TICK).await;
    assert_eq!(entries(&service), 0, "after the grace and the notice");
    assert!(guard.is_held(), "a disconnected holder notices only at its deadline");
    assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
}

/// The holder is notified of the loss after the grace period. Its entry is removed 3 s later.
#[tokio::test(start_paused = true)]
async fn unresponsive_holder_is_removed_after_grace_and_notice_periods() {
    let service = MemoryService::with_tokio_time();
    let backend = service.backend();
    for grace in [Duration::ZERO, secs(3)] {
        let holder = connect_via(&backend).await;
        let guard = holder.mutex("one").lock().await.unwrap();
        sleep(secs(1)).await;
        backend.cut();
        let admin = connect(&service).await.admin().grace(grace);
        let (released, took) = timed(admin.force_release(Recipe::Mutex, "one", "a test")).await;
        assert_eq!(released.unwrap(), Released::ByForce);
        assert_about(took, grace + secs(3));
        drop(guard);
        backend.heal();
    }
}

/// A holder that releases within the grace period does not lose the lock.
#[tokio::test(start_paused = true)]
async fn holder_can_release_voluntarily_within_the_grace_period() {
    let service = MemoryService::with_tokio_time();
    let holder = connect(&service).await;
    let admin = connect(&service).await.admin().grace(secs(10));
    let guard = holder.mutex("one").lock().await.unwrap();
    let working = tokio::spawn(async move {
        let who = guard.asked_to_release().await;
        sleep(secs(3)).await;
        guard.release().await.map(|()| who)
    });
    let (released, took) = timed(admin.force_release(Recipe::Mutex, "one", "a test")).await;
    assert_eq!(released.unwrap(), Released::ByHolder);
    assert!(took >= secs(3) && took < secs(4), "{took:?}");
    assert_eq!(working.await.unwrap().unwrap(), "a test");
}

#[tokio::test(start_paused = true)]
async fn admin_calls_time_out_if_the_service_is_unresponsive() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    service.on_call(|call| match call.operation {
        Operation::Entries | Operation::Queues => Fault::LoseRequest,
        _ => Fault::None,
    });

    let admin = coordinator.admin();
    let kind = |outcome: Result<(), Error>| outcome.unwrap_err().kind();
    let outcomes = [
        kind(admin.contenders(Recipe::Mutex, "one").await.map(drop)),
        kind(admin.names(Recipe::Mutex, "").await.map(drop)),
        kind(admin.ask_to_release(Recipe::Mutex, "one", "a test").await.map(drop)),
        kind(admin.force_release(Recipe::Mutex, "one", "a test").await.map(drop)),
    ];
    assert_eq!(outcomes, [ErrorKind::Unavailable; 4]);
    assert!(guard.is_held() && !guard.is_asked_to_release());

    inject(&service, Operation::UpdateEntry, Fault::LoseRequest);
    let asked = kind(admin.ask_to_release(Recipe::Mutex, "one", "a test").await.map(drop));
    assert_eq!(asked, ErrorKind::Indeterminate, "the request was sent but got no reply");

    let released = admin.force_release(Recipe::Mutex, "one", "a test").await.unwrap();
    assert_eq!(released, Released::ByForce, "the entry is removed without being marked");
    assert_eq!(guard.lost().await, LossReason::EntryRemoved);

    service.clear_on_call();
    let guard = coordinator.mutex("one").lock().await.unwrap();
    coordinator.shutdown(Duration::ZERO).await.unwrap_err();
    assert_eq!(kind(admin.contenders(Recipe::Mutex, "one").await.map(drop)), ErrorKind::Closed);
    drop(guard);
}
