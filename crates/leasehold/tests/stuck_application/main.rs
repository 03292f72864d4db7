//! Tests that no lock waits for the application's subscriber, recorder, hook or borrowed status,
//! and that no notice of a loss waits for the driver.
//!
//! The coordinators run on the library's own thread. The subscriber and the recorder are global, so
//! the tests take turns.

mod application;
mod blocked_driver;
#[allow(dead_code)]
#[path = "../observability/recording.rs"]
mod recording;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use application::{ALERTS, Behaviour, CURRENT, LOG, METRICS, TRACE, alerts, set_all};
use leasehold::admin::Recipe;
use leasehold::cohort::CohortConfig;
use leasehold::composite::QuorumLock;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::observability::{Alert, SessionState, dropped_reports};
use leasehold::{Coordinator, CoordinatorBuilder, LossReason};
use tokio::runtime::{Builder, Handle};
use tokio::time::sleep;

/// The time limit of a test.
const LONG: Duration = Duration::from_secs(120);

/// Runs a test on a new thread, because a failure blocks the thread.
fn run(test: impl AsyncFnOnce() + Send + 'static) {
    let _turn = application::install();
    let (running, ended) = mpsc::channel::<()>();
    let thread = thread::spawn(move || {
        let _running = running;
        Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
            test().await;
            set_all(Behaviour::Work);
            wait_for_reports().await;
        });
    });
    assert_eq!(ended.recv_timeout(LONG), Err(RecvTimeoutError::Disconnected), "the test hangs");
    thread.join().unwrap();
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until the subscriber and the recorder have received all earlier reports.
async fn wait_for_reports() {
    let closed = || METRICS.value(r#"leasehold_session_changes_total{backend="memory",change="closed"}"#);
    loop {
        let before = (TRACE.events("session closed").len(), closed());
        let start = std::time::Instant::now();
        connect(&MemoryService::new()).await.shutdown(LONG).await.unwrap();
        // After a second, the shutdown may have stopped waiting.
        if start.elapsed() < Duration::from_secs(1) && TRACE.events("session closed").len() > before.0 {
            return assert!(closed() > before.1);
        }
    }
}

fn builder(service: &MemoryService) -> CoordinatorBuilder {
    Coordinator::builder(service.backend()).ttl(10 * LONG).connect_timeout(LONG).request_timeout(LONG)
}

async fn connect(service: &MemoryService) -> Coordinator {
    builder(service).connect().await.unwrap()
}

/// Starts a runtime on which reports are made in place.
fn start_current_thread_runtime() -> Handle {
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let handle = runtime.handle().clone();
    thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
}

/// Uses all safety mechanisms of a lock, while the application's code misbehaves.
async fn locks_stay_safe(behaviour: Behaviour, runtime: Option<Handle>) {
    let service = MemoryService::new();
    let renewals = Arc::new(AtomicU32::new(0));
    let counted = renewals.clone();
    service.on_call(move |call| {
        counted.fetch_add(u32::from(call.operation == Operation::Renew), Ordering::Relaxed);
        Fault::None
    });
    let alerts = alerts().held_longer_than(Duration::ZERO);
    let mut configured = builder(&service).alerts(alerts);
    if let Some(runtime) = runtime {
        configured = configured.runtime(runtime);
    }
    let coordinator = configured.connect().await.unwrap();
    let early = coordinator.mutex("early").lock().await.unwrap();
    until(|| !TRACE.spans("hold").iter().all(|span| span.closed)).await;
    set_all(behaviour);

    let rival = coordinator.to_builder().connect().await.unwrap();
    let broken = coordinator.mutex("a").lock().await.unwrap();
    let kept = coordinator.mutex("b").lock().await.unwrap();
    let token = broken.cancellation_token();
    rival.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, "a", "an administrator").await.unwrap();
    token.cancelled().await;
    broken.lost().await;
    assert!(!broken.is_held() && kept.is_held());

    drop(early);
    rival.mutex("early").lock().await.unwrap().release().await.unwrap();
    drop(coordinator.mutex("c").cohort(CohortConfig::default()).lock().await.unwrap());

    // This coordinator can lose its session on a busy machine, but then renews the next session.
    let short_lived = coordinator.to_builder().ttl(Duration::from_secs(1)).connect_lazy().unwrap();
    until(|| renewals.load(Ordering::Relaxed) >= 3).await;
    drop(short_lived);

    service.expire_sessions();
    assert_eq!(kept.lost().await, LossReason::SessionEnded);
    coordinator.mutex("b").lock().await.unwrap().release().await.unwrap();
    coordinator.shutdown(LONG).await.unwrap();
    rival.shutdown(LONG).await.unwrap();

    // The driver drops the last reference to this hook.
    let last = builder(&service).alerts(application::alerts());
    let mut status = last.connect().await.unwrap().status();
    while status.changed().await.is_ok() {}
    connect(&service).await.mutex("a").lock().await.unwrap().release().await.unwrap();
}

#[test]
fn locks_stay_safe_while_the_application_blocks() {
    run(async || locks_stay_safe(Behaviour::Block, None).await);
}

/// If a report were made inline and blocked, a holder would miss its notifications while other
/// threads kept renewing its session.
#[test]
fn locks_stay_safe_on_a_multi_thread_runtime_while_the_app_blocks() {
    let runtime = Builder::new_multi_thread().worker_threads(4).enable_time().build().unwrap();
    let handle = Box::leak(Box::new(runtime)).handle().clone();
    run(async || locks_stay_safe(Behaviour::Block, Some(handle)).await);
}

#[test]
fn locks_stay_safe_while_the_application_panics() {
    run(async || locks_stay_safe(Behaviour::Panic, None).await);
}

#[test]
fn borrowed_status_does_not_block_the_coordinator() {
    run(async || {
        let service = MemoryService::new();
        let coordinator = connect(&service).await;
        let guard = coordinator.mutex("a").lock().await.unwrap();
        let status = coordinator.status();
        let kept = status.borrow();
        service.expire_sessions();
        guard.lost().await;
        coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
        assert_eq!(kept.state, SessionState::Live);
        assert_ne!(kept.session, status.borrow().session);
    });
}

#[test]
fn blocked_log_does_not_delay_alerts_or_metrics() {
    run(async || {
        let service = MemoryService::new();
        let builder = builder(&service);
        let coordinator = builder.alerts(alerts().held_longer_than(Duration::ZERO)).connect().await.unwrap();
        let raised = || METRICS.value(r#"leasehold_alerts_total{backend="memory",alert="held_long"}"#);
        let before = raised();
        LOG.set(Behaviour::Block);
        let _guard = coordinator.mutex("alerted").lock().await.unwrap();
        let is_ours = |alert: &Alert| matches!(alert, Alert::HeldLong { name, .. } if &**name == "alerted");
        until(|| ALERTS.lock().unwrap().iter().any(is_ours) && raised() > before).await;
    });
}

/// A quorum lock starts the acquisitions of all members on the driver of the first member.
#[test]
fn coordinator_on_another_runtime_does_not_block_the_driver() {
    run(async || {
        let first = connect(&MemoryService::new()).await;
        let second = connect(&MemoryService::new()).await;
        let third = builder(&MemoryService::new()).runtime(start_current_thread_runtime());
        let members = [("a", first), ("b", second), ("c", third.connect().await.unwrap())];
        let quorum_lock = QuorumLock::new(members, "a").unwrap();
        LOG.set(Behaviour::Block);
        drop(quorum_lock.lock().await.unwrap());
        drop(quorum_lock.lock().await.unwrap());
    });
}

#[test]
fn telemetry_overflow_is_counted_without_skewing_metrics_or_leaking_spans() {
    run(async || {
        const LABELS: &str = r#"backend="memory",kind="rw-locks""#;
        let counted = |queue| METRICS.value(&format!("leasehold_dropped_reports_total{{queue=\"{queue}\"}}"));
        let coordinator = connect(&MemoryService::new()).await;
        let early = coordinator.rw_lock("early").write().await.unwrap();
        set_all(Behaviour::Block);
        // Each cycle has two samples, so both queues overflow.
        let cycles = 8_300;
        for _ in 0..cycles {
            coordinator.rw_lock("a").write().await.unwrap().release().await.unwrap();
        }
        let late =
            [coordinator.rw_lock("b").read().await.unwrap(), coordinator.rw_lock("b").read().await.unwrap()];
        early.release().await.unwrap();
        assert!(dropped_reports() > 0);

        set_all(Behaviour::Work);
        wait_for_reports().await;
        assert_eq!(METRICS.value(&format!("leasehold_holds{{{LABELS}}}")), 2.0);
        let acquired =
            METRICS.value(&format!("leasehold_acquisitions_total{{{LABELS},outcome=\"acquired\"}}"));
        assert_eq!(acquired, f64::from(cycles + 3));
        drop(late);
        coordinator.shutdown(LONG).await.unwrap();
        wait_for_reports().await;
        assert_eq!(METRICS.value(&format!("leasehold_holds{{{LABELS}}}")), 0.0);
        assert!(TRACE.all_spans().iter().all(|span| span.closed || span.fields["kind"] != "rw-locks"));

        let announced = |queue: &str| -> f64 {
            let events = TRACE.events("reports dropped").into_iter();
            let events = events.filter(|event| event.fields["queue"] == queue);
            events.map(|event| event.fields["count"].parse::<f64>().unwrap()).sum()
        };
        for queue in ["events", "metrics"] {
            until(|| counted(queue) > 0.0 && announced(queue) == counted(queue)).await;
        }
        assert_eq!(counted("events") + counted("metrics"), dropped_reports() as f64);
    });
}

#[test]
fn single_flight_acquisition_keeps_its_parent_span() {
    run(async || {
        let coordinator = connect(&MemoryService::new()).await;
        CURRENT.set(Some(tracing::info_span!(target: "application", "request")));
        let flight = coordinator.single_flight("loaded");
        flight.get_or_load(async || Ok(None), async |_| Ok::<_, ()>(())).await.unwrap().unwrap();
        CURRENT.take();
        until(|| TRACE.spans("request")[0].closed).await;
        let ours = TRACE.spans("acquisition").into_iter().find(|span| span.fields["lock"] == "loaded");
        assert_eq!(ours.unwrap().parent, Some("request"));
    });
}

#[test]
fn shutdown_waits_for_pending_reports_and_preserves_span_parents() {
    run(async || {
        let coordinator = connect(&MemoryService::new()).await;
        CURRENT.set(Some(tracing::info_span!(target: "application", "work")));
        let guard = coordinator.mutex("flushed").lock().await.unwrap();
        CURRENT.take();
        LOG.set(Behaviour::Block);
        guard.release().await.unwrap();
        let start = std::time::Instant::now();
        coordinator.shutdown(LONG).await.unwrap();
        assert!(start.elapsed() >= Duration::from_secs(1));

        LOG.set(Behaviour::Work);
        wait_for_reports().await;
        let ours =
            |name| TRACE.spans(name).into_iter().find(|span| span.fields["lock"] == "flushed").unwrap();
        assert!(ours("acquisition").closed && ours("hold").closed);
        assert_eq!((ours("acquisition").parent, ours("hold").parent), (Some("work"), Some("acquisition")));
        assert!(TRACE.spans("work")[0].closed);
        assert!(TRACE.events("released").iter().any(|event| event.fields["lock"] == "flushed"));
    });
}
