//! Endless loops on a service that refuses their requests for a while.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{FutureExt, StreamExt};
use leasehold::memory::{Fault, Operation};
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::{BackendError, BackendErrorKind, Session};
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use leasehold_testkit::is_busy;
use tokio::time::{sleep, timeout};

use crate::fixture::*;

async fn run_loop(coordinator: &Coordinator, kind: &str) {
    let election = coordinator.election("one");
    let group = coordinator.group("one");
    match kind {
        "lead" => drop(election.lead(pending::<()>(), |_| pending()).await),
        "partition" => drop(group.partition(["a"]).unwrap().run(pending::<()>(), |_| pending()).await),
        "member" => {
            let member = group.join_persistent("old").await.unwrap();
            member.set_value("new");
            member.ended().await;
        }
        "leaders" => drop(election.watch().unwrap().count().await),
        "prefix" => drop(coordinator.registers("one").watch().unwrap().count().await),
        _ => drop(coordinator.register("one").watch().unwrap().count().await),
    }
}

#[tokio::test(start_paused = true)]
async fn long_running_calls_retry_rejected_requests_and_report_unhealthy() {
    for (kind, operation, fault) in [
        ("lead", Operation::Enqueue, Fault::Deny),
        ("lead", Operation::Enqueue, Fault::Refuse),
        ("lead", Operation::Wait, Fault::Deny),
        ("partition", Operation::Enqueue, Fault::Deny),
        ("partition", Operation::UpdateEntry, Fault::Deny),
        ("member", Operation::Enqueue, Fault::Refuse),
        ("member", Operation::UpdateEntry, Fault::Deny),
        ("leaders", Operation::View, Fault::Deny),
        ("register", Operation::Read, Fault::Deny),
        ("register", Operation::RegisterChanged, Fault::Deny),
        ("prefix", Operation::Registers, Fault::Deny),
        ("prefix", Operation::Registers, Fault::Refuse),
    ] {
        let (service, [coordinator, rival]) = setup().await;
        let _leadership = rival.election("one").campaign().await.unwrap();
        sleep(secs(1)).await;
        let context = format!("{kind}, {operation}, {fault:?}");

        let calls = inject(&service, operation, fault);
        let mut running = run_loop(&coordinator, kind).boxed_local();
        assert!(timeout(secs(100), &mut running).await.is_err(), "{context}");

        let status = coordinator.status().borrow();
        assert!(!status.is_healthy() && status.last_error.as_ref().unwrap().contains("one"), "{context}");
        assert!(calls.load(SeqCst) < 220, "{context}: {calls:?} calls");

        service.clear_on_call();
        assert!(timeout(TTL / 2, &mut running).await.is_err(), "{context}");
        assert!(coordinator.status().borrow().is_healthy(), "{context}");
    }
}

/// Refuses each new session while the flag is set, as etcd does under its alarm `CORRUPT`.
#[derive(Clone, Default)]
struct CorruptionAlarm(Arc<AtomicBool>);

#[async_trait::async_trait]
impl BackendHooks for CorruptionAlarm {
    async fn on_session_opened(&self, _: &Arc<dyn Session>) -> Result<(), BackendError> {
        match self.0.load(Ordering::SeqCst) {
            true => Err(BackendError::new(BackendErrorKind::Corrupt, "corrupt cluster")),
            false => Ok(()),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn long_running_calls_recover_after_a_corruption_alarm_clears() {
    for kind in ["lead", "partition", "member", "leaders", "register"] {
        let (service, []) = setup().await;
        let alarm = CorruptionAlarm::default();
        let coordinator =
            builder_for(HookedBackend::new(service.backend(), alarm.clone())).connect().await.unwrap();
        let mut running = run_loop(&coordinator, kind).boxed_local();
        assert!(timeout(TTL, &mut running).await.is_err(), "{kind}");

        alarm.0.store(true, Ordering::SeqCst);
        service.expire_sessions();
        assert!(timeout(TTL * 3, &mut running).await.is_err(), "{kind}");

        alarm.0.store(false, Ordering::SeqCst);
        assert!(timeout(TTL * 2, &mut running).await.is_err(), "{kind}");
        assert!(coordinator.status().borrow().is_healthy(), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_loop_exits_on_shutdown() {
    let (service, [coordinator]) = setup().await;
    inject(&service, Operation::Enqueue, Fault::Deny);
    coordinator.election("one").lead(sleep(TTL), |_| pending()).await.unwrap();
    wait_until_idle().await;
    assert!(coordinator.status().borrow().is_healthy());
    tokio::join!(run_loop(&coordinator, "lead"), sleep(TTL).then(|()| coordinator.shutdown(TICK))).1.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leader_loop_fails_if_the_first_session_is_denied() {
    let (service, []) = setup().await;
    inject(&service, Operation::OpenSession, Fault::Deny);
    let coordinator = builder_for(service.backend()).connect_lazy().unwrap();
    let led = coordinator.election("one").lead(sleep(TICK), |_| pending()).await;
    assert_eq!(led.unwrap_err().kind(), ErrorKind::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn follower_without_permissions_does_not_block_the_election() {
    let (service, [leader, denied, healthy]) = setup().await;
    let leadership = leader.election("one").campaign().await.unwrap();
    let session = session_of(&denied);
    let mut following = run_loop(&denied, "lead").boxed_local();
    assert!(timeout(TTL, &mut following).await.is_err());
    service.on_call(move |call| {
        if call.session == session && call.operation != Operation::Renew { Fault::Deny } else { Fault::None }
    });
    drop(leadership);
    assert!(!is_busy(healthy.election("one").try_campaign_for(TTL * 3).await));
}

#[tokio::test(start_paused = true)]
async fn denied_release_keeps_other_locks_valid_until_their_deadline() {
    for is_allowed_in_time in [false, true] {
        let (service, [coordinator, rival]) = setup().await;
        let kept = coordinator.mutex("kept").lock().await.unwrap();
        let released = coordinator.mutex("one").lock().await;
        inject(&service, Operation::Withdraw, Fault::Deny);
        drop(released);
        if is_allowed_in_time {
            sleep(TTL + secs(2)).await;
            service.clear_on_call();
            assert!(timeout(TTL * 3, kept.lost()).await.is_err());
            continue;
        }
        kept.expiring(secs(2)).await;
        assert!(is_busy(rival.mutex("kept").try_lock_for(secs(2) - TICK).await));
        assert!(!is_busy(rival.mutex("one").try_lock_for(secs(1)).await) && !kept.is_held());
    }
}
