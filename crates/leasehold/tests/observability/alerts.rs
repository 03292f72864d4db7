//! The hook for alerts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::LossReason;
use leasehold::observability::{Alert, Alerts};

use crate::fixture::{TTL, TestService, run_until_idle};

/// Returns a hook that records all alerts.
pub(crate) fn recording_alerts() -> (Alerts, Arc<Mutex<Vec<Alert>>>) {
    let recorded = Arc::new(Mutex::new(Vec::new()));
    let sink = recorded.clone();
    (Alerts::new(move |alert| sink.lock().unwrap().push(alert)), recorded)
}

fn raised(test_service: &TestService, alert: &str) -> f64 {
    test_service.metrics.value(&format!("leasehold_alerts_total{{backend=\"memory\",alert=\"{alert}\"}}"))
}

#[tokio::test(start_paused = true)]
async fn long_hold_raises_one_alert() {
    let test_service = TestService::new();
    let (alerts, recorded) = recording_alerts();
    let alerts = alerts.held_longer_than(Duration::from_secs(60));
    let coordinator = test_service.coordinator_with(test_service.service.backend(), alerts).await;
    let mutex = coordinator.mutex("a");
    mutex.with(async |_held| tokio::time::sleep(Duration::from_secs(59)).await).await.unwrap();
    assert!(recorded.lock().unwrap().is_empty(), "a short hold raises no alert");

    let guard = mutex.lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(guard.is_held());
    {
        let recorded = recorded.lock().unwrap();
        let [Alert::HeldLong { name, backend, fencing_token: token, held, .. }] = &recorded[..] else {
            panic!("{recorded:?}")
        };
        assert_eq!((&**name, *backend, *token), ("a", "memory", guard.fencing_token()));
        assert!((60..61).contains(&held.as_secs()), "{held:?}");
    }
    assert!((60.0..61.0).contains(&test_service.trace.event("held long").seconds("held")));
    assert_eq!(raised(&test_service, "held_long"), 1.0);
    guard.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn disconnect_raises_session_suspect_then_session_lost() {
    let test_service = TestService::new();
    let (alerts, recorded) = recording_alerts();
    let backend = test_service.service.backend();
    let coordinator = test_service.coordinator_with(backend.clone(), alerts).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    backend.cut();
    guard.lost().await;
    run_until_idle().await;
    let recorded = recorded.lock().unwrap();
    let [Alert::SessionSuspect { remaining, .. }, Alert::SessionLost { loss, .. }] = &recorded[..] else {
        panic!("{recorded:?}")
    };
    assert!(*remaining > Duration::ZERO && *remaining < TTL);
    assert_eq!(*loss, LossReason::DeadlinePassed);
    assert_eq!((raised(&test_service, "suspect"), raised(&test_service, "session_lost")), (1.0, 1.0));
}

#[tokio::test(start_paused = true)]
async fn panicking_hook_does_not_affect_locks() {
    let test_service = TestService::new();
    let alerts = Alerts::new(|_| panic!("on purpose")).held_longer_than(Duration::from_secs(1));
    let coordinator = test_service.coordinator_with(test_service.service.backend(), alerts).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(raised(&test_service, "held_long"), 1.0);
    guard.release().await.unwrap();
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
}
