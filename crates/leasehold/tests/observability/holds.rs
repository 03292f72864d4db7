//! Acquisitions and holds.

use std::time::Duration;

use leasehold::admin::Recipe;
use leasehold::memory::{Fault, Operation};
use leasehold_testkit::is_busy;
use tracing::{Instrument, Level};

use crate::fixture::{TestService, run_until_idle};

const LABELS: &str = r#"backend="memory",kind="locks""#;

fn acquisitions(outcome: &str) -> String {
    format!("leasehold_acquisitions_total{{{LABELS},outcome=\"{outcome}\"}}")
}

#[tokio::test(start_paused = true)]
async fn grant_and_release_are_traced_and_counted() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let token = guard.fencing_token().to_string();
    let granted = test_service.trace.event("granted");
    assert_eq!(granted.level, Level::DEBUG);
    assert_eq!(granted.fields["lock"], "a");
    assert_eq!(granted.fields["kind"], "locks");
    assert_eq!(granted.fields["backend"], "memory");
    assert_eq!(granted.fields["token"], token);
    assert_eq!(granted.fields["attempt"].len(), 32);
    assert_eq!(granted.seconds("waited"), 0.0);
    assert_eq!(test_service.metrics.value(&format!("leasehold_holds{{{LABELS}}}")), 1.0);

    tokio::time::sleep(Duration::from_secs(3)).await;
    guard.release().await.unwrap();
    let released = test_service.trace.event("released");
    assert_eq!(released.level, Level::DEBUG);
    assert_eq!(released.fields["token"], token);
    assert_eq!(released.fields["attempt"], granted.fields["attempt"]);
    assert!((3.0..3.1).contains(&released.seconds("held")), "{released:?}");
    assert_eq!(test_service.metrics.value(&acquisitions("acquired")), 1.0);
    assert_eq!(test_service.metrics.value(&format!("leasehold_holds{{{LABELS}}}")), 0.0);
    let (held, count) = test_service.metrics.get(&format!("leasehold_hold_seconds{{{LABELS}}}"));
    assert!(count == 1 && (3.0..3.1).contains(&held));
}

#[tokio::test(start_paused = true)]
async fn wait_time_is_traced_and_measured() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let first = coordinator.mutex("a").lock().await.unwrap();
    let second = tokio::spawn({
        let mutex = coordinator.mutex("a");
        async move { mutex.lock().await }
    });
    tokio::time::sleep(Duration::from_secs(2)).await;
    first.release().await.unwrap();
    let second = second.await.unwrap().unwrap();
    let granted = test_service.trace.events("granted");
    assert_eq!(granted.len(), 2);
    assert!((2.0..2.1).contains(&granted[1].seconds("waited")), "{granted:?}");
    let (waited, count) = test_service.metrics.get(&format!("leasehold_wait_seconds{{{LABELS}}}"));
    assert!(count == 2 && (2.0..2.1).contains(&waited));
    second.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn wait_time_counts_from_the_call_even_if_the_driver_starts_late() {
    let test_service = TestService::new();
    let mutex = test_service.coordinator().await.mutex("a");

    let delay = tokio::time::advance(Duration::from_secs(2));
    let (locked, ()) = tokio::join!(biased; mutex.try_lock_for(Duration::from_secs(3)), delay);

    locked.unwrap().release().await.unwrap();
    let (waited, count) = test_service.metrics.get(&format!("leasehold_wait_seconds{{{LABELS}}}"));
    assert!(count == 1 && (2.0..2.1).contains(&waited), "{waited} s");
}

#[tokio::test(start_paused = true)]
async fn busy_timed_out_and_cancelled_calls_are_traced_and_counted() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    assert!(is_busy(coordinator.mutex("a").try_lock().await));
    assert_eq!(test_service.trace.event("busy").fields["lock"], "a");
    assert_eq!(test_service.metrics.value(&acquisitions("contended")), 1.0);

    assert!(is_busy(coordinator.mutex("a").try_lock_for(Duration::from_secs(2)).await));
    assert!((2.0..2.1).contains(&test_service.trace.event("timed out").seconds("waited")));
    assert_eq!(test_service.metrics.value(&acquisitions("timed_out")), 1.0);

    let mutex = coordinator.mutex("a");
    assert!(tokio::time::timeout(Duration::from_secs(1), mutex.lock()).await.is_err());
    run_until_idle().await;
    assert!((1.0..1.1).contains(&test_service.trace.event("cancelled").seconds("waited")));
    assert_eq!(test_service.metrics.value(&acquisitions("cancelled")), 1.0);
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn failed_acquisition_is_traced_and_counted() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    test_service.service.on_call(|call| match call.operation {
        Operation::Enqueue => Fault::Deny,
        _ => Fault::None,
    });
    let error = coordinator.mutex("a").lock().await.unwrap_err();
    let failed = test_service.trace.event("failed");
    assert_eq!(failed.level, Level::WARN);
    assert_eq!(failed.fields["error"], error.to_string());
    assert_eq!(failed.fields["error_kind"], "permission_denied");
    assert_eq!(test_service.metrics.value(&acquisitions("failed")), 1.0);
}

#[tokio::test(start_paused = true)]
async fn losses_are_traced_and_counted_by_reason() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let lost = |reason: &str| {
        let series = format!("leasehold_losses_total{{{LABELS},reason=\"{reason}\"}}");
        let events = test_service.trace.events("lost");
        let logged = events.iter().filter(|event| event.fields["reason"] == reason).count();
        assert!(events.iter().all(|event| event.level == Level::WARN && !event.fields["token"].is_empty()));
        (logged, test_service.metrics.value(&series))
    };

    let guard = coordinator.mutex("a").lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    test_service.remove_entries("a");
    guard.lost().await;
    assert_eq!(lost("entry_removed"), (1, 1.0));

    let guard = coordinator.mutex("a").lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let admin = coordinator.admin().grace(Duration::ZERO);
    admin.force_release(Recipe::Mutex, "a", "an administrator").await.unwrap();
    guard.lost().await;
    assert_eq!(lost("force_released"), (1, 1.0));

    let guard = coordinator.mutex("a").max_hold(Duration::from_secs(1)).lock().await.unwrap();
    guard.lost().await;
    assert_eq!(lost("max_hold_passed"), (1, 1.0));

    let guard = coordinator.mutex("a").lock().await.unwrap();
    for session in test_service.service.sessions() {
        assert!(test_service.service.expire_session(&session));
    }
    guard.lost().await;
    assert_eq!(lost("session_ended"), (1, 1.0));

    let guard = coordinator.mutex("a").lock().await.unwrap();
    test_service.service.pause();
    guard.lost().await;
    assert_eq!(lost("deadline_passed"), (1, 1.0));
    test_service.service.resume();
    run_until_idle().await;

    let guard = coordinator.mutex("a").lock().await.unwrap();
    coordinator.shutdown(Duration::ZERO).await.unwrap_err();
    guard.lost().await;
    assert_eq!(lost("shut_down"), (1, 1.0));
    assert_eq!(test_service.trace.events("lost").len(), 6);
}

#[tokio::test(start_paused = true)]
async fn metrics_aggregate_across_handles() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let one = coordinator.mutex("a");
    let other = coordinator.mutex("a");
    for _ in 0..3 {
        let guard = one.lock().await.unwrap();
        assert!(is_busy(other.try_lock().await));
        guard.release().await.unwrap();
    }
    assert_eq!(test_service.metrics.value(&acquisitions("acquired")), 3.0);
    assert_eq!(test_service.metrics.value(&acquisitions("contended")), 3.0);
    assert_eq!(test_service.metrics.get(&format!("leasehold_hold_seconds{{{LABELS}}}")).1, 3);
}

#[tokio::test(start_paused = true)]
async fn spans_stay_open_until_the_lock_is_released() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let mutex = coordinator.mutex("a");
    let caller = tracing::info_span!(target: "application", "work");
    let guard = mutex.lock().instrument(caller).await.unwrap();
    run_until_idle().await;
    let [acquisition] = &test_service.trace.spans("acquisition")[..] else { panic!("one acquisition") };
    assert_eq!(acquisition.fields["operation"], "lock");
    assert_eq!(acquisition.fields["lock"], "a");
    assert_eq!(acquisition.parent, Some("work"));
    let [hold] = &test_service.trace.spans("hold")[..] else { panic!("one hold") };
    assert_eq!(hold.fields["token"], guard.fencing_token().to_string());
    assert_eq!(hold.parent, Some("acquisition"));
    assert!(!acquisition.closed && !hold.closed);
    guard.release().await.unwrap();
    run_until_idle().await;
    assert!(test_service.trace.spans("acquisition")[0].closed && test_service.trace.spans("hold")[0].closed);
}

/// A withdrawal counts as pending until the service confirms it.
#[tokio::test(start_paused = true)]
async fn gauge_counts_unconfirmed_withdrawals() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let pending = || test_service.metrics.value(r#"leasehold_withdrawals_pending{backend="memory"}"#);
    test_service.service.on_call(|call| match call.operation {
        Operation::Withdraw => Fault::Refuse,
        _ => Fault::None,
    });
    drop(coordinator.mutex("a").lock().await.unwrap());
    drop(coordinator.mutex("b").lock().await.unwrap());
    run_until_idle().await;
    assert_eq!(pending(), 2.0);
    test_service.service.clear_on_call();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(pending(), 0.0);
}

#[tokio::test(start_paused = true)]
async fn failed_record_cleanup_logs_a_warning() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    test_service
        .service
        .on_call(|call| if call.operation == Operation::Registers { Fault::Refuse } else { Fault::None });
    coordinator.once("billing").run(async |_| Ok::<_, ()>("")).await.unwrap().unwrap();
    let failed = test_service.trace.event("cleanup failed");
    assert_eq!((failed.level, &*failed.fields["error_kind"]), (Level::WARN, "unavailable"));
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_loop_logs_a_single_warning() {
    let test_service = TestService::new();
    let election = test_service.coordinator().await.election("boss");
    test_service
        .service
        .on_call(|call| if call.operation == Operation::Enqueue { Fault::Deny } else { Fault::None });
    election.lead(tokio::time::sleep(Duration::from_secs(60)), async |_| Ok(())).await.unwrap();
    let stalled = test_service.trace.event("loop stalled");
    assert_eq!((stalled.level, &*stalled.fields["error_kind"]), (Level::WARN, "permission_denied"));
}
