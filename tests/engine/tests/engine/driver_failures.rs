//! Backends that panic, and runtimes that shut down before their coordinator.

use std::assert_matches;
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;

use leasehold::ErrorKind;
use leasehold::memory::{Call, Fault, MemoryService, Operation};
use leasehold::observability::{Alert, Alerts, SessionState};
use leasehold_testkit::soon;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::fixture::*;

const PANIC_MESSAGE: &str = "the log disk is full";

fn is_opening(call: &Call) -> bool {
    call.operation == Operation::OpenSession
}

#[tokio::test(start_paused = true)]
async fn connect_fails_within_its_timeout_if_every_attempt_panics() {
    let (service, []) = setup().await;
    let attempts = inject_at(&service, is_opening, |_| panic!("{PANIC_MESSAGE}"));
    let builder = builder_for(service.backend());

    let start = Instant::now();
    let error = builder.connect_timeout(secs(5)).connect().await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(error.to_string().contains(PANIC_MESSAGE), "{error}");
    assert!(start.elapsed() <= secs(5) + TICK);
    assert!(attempts.load(SeqCst) > 1);
}

#[tokio::test(start_paused = true)]
async fn a_panic_while_reconnecting_is_reported_and_retried_with_backoff() {
    let (service, [coordinator]) = setup().await;
    let election = coordinator.election("one");
    let mut leading = pin!(election.lead(pending::<()>(), |_| pending()));
    assert!(timeout(TTL, &mut leading).await.is_err());

    let attempts = inject_at(&service, is_opening, |_| panic!("{PANIC_MESSAGE}"));
    service.expire_sessions();
    assert!(timeout(secs(60), &mut leading).await.is_err());

    let status = coordinator.status().borrow();
    assert_eq!(status.state, SessionState::Connecting);
    assert!(status.last_error.as_ref().unwrap().contains(PANIC_MESSAGE), "{status:?}");
    assert!((10..60).contains(&attempts.load(SeqCst)), "{attempts:?} attempts");

    service.clear_on_call();
    assert!(timeout(TTL, &mut leading).await.is_err());
    assert!(election.is_leader());
}

#[tokio::test(start_paused = true)]
async fn panic_while_closing_a_session_does_not_prevent_reconnecting() {
    let (service, [coordinator]) = setup().await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let expiring = session_of(&coordinator);

    service.on_call(move |call| match call.operation {
        Operation::Renew if call.session == expiring => Fault::Refuse,
        Operation::CloseSession => panic!("{PANIC_MESSAGE}"),
        _ => Fault::None,
    });
    soon(guard.lost()).await;

    soon(coordinator.mutex("one").lock()).await.unwrap().release().await.unwrap();
}

/// Runs in real time, because the loss is reported by the timer thread.
#[tokio::test]
async fn runtime_shutdown_closes_the_coordinator_and_reports_the_loss() {
    let service = MemoryService::new();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    let (sender, mut alerts) = mpsc::unbounded_channel();
    let builder = builder_for(service.backend()).ttl(secs(2)).runtime(runtime.handle().clone());
    let coordinator =
        builder.alerts(Alerts::new(move |alert| drop(sender.send(alert)))).connect().await.unwrap();
    let mut status = coordinator.status();

    runtime.shutdown_background();

    soon(status.wait_for(|status| status.state == SessionState::Closed)).await.unwrap();
    let after_loss = soon(status.wait_for(|status| status.session.is_none())).await.unwrap();
    assert_eq!(after_loss.state, SessionState::Closed);
    assert!(after_loss.last_loss.is_some());
    assert_matches!(soon(alerts.recv()).await, Some(Alert::SessionLost { .. }));
}
