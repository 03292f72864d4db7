//! Tests of session events and metrics.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold::backend::{BackendError, Capabilities, LockBackend, ServerReport};
use leasehold::memory::{Fault, MemoryBackend, Operation};
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::{Clock, Session, SessionOptions};
use tokio::runtime::Handle;
use tracing::Level;

use crate::fixture::{TTL, TestService, run_until_idle};

fn changes(test_service: &TestService, change: &str) -> f64 {
    test_service
        .metrics
        .value(&format!("leasehold_session_changes_total{{backend=\"memory\",change=\"{change}\"}}"))
}

#[tokio::test(start_paused = true)]
async fn session_open_and_close_are_traced_and_counted() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    run_until_idle().await;
    let id = coordinator.status().borrow().session.clone().unwrap();
    let opened = test_service.trace.event("session opened");
    assert_eq!(opened.level, Level::INFO);
    assert_eq!((&opened.fields["session"], opened.seconds("ttl")), (&id, TTL.as_secs_f64()));
    coordinator.shutdown(Duration::from_secs(1)).await.unwrap();
    assert_eq!(test_service.trace.event("session closed").fields["session"], id);
    assert_eq!((changes(&test_service, "opened"), changes(&test_service, "closed")), (1.0, 1.0));
}

#[tokio::test(start_paused = true)]
async fn session_that_outlives_a_shutdown_is_reported_when_it_closes() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let _guard = coordinator.mutex("one").lock().await.unwrap();

    coordinator.shutdown(Duration::from_secs(1)).await.unwrap_err();
    tokio::time::sleep(TTL / 2).await;
    assert!(test_service.trace.events("session closed").is_empty());
    assert_eq!(changes(&test_service, "closed"), 0.0);

    tokio::time::sleep(TTL).await;
    assert_eq!(test_service.trace.events("session closed").len(), 1);
    assert_eq!(changes(&test_service, "closed"), 1.0);
}

#[tokio::test(start_paused = true)]
async fn recovery_after_a_late_renewal_is_traced_and_counted() {
    let test_service = TestService::new();
    let backend = test_service.service.backend();
    let _coordinator = test_service.connect(backend.clone()).await;

    // Some time after a renewal.
    tokio::time::sleep(TTL * 3 + Duration::from_secs(1)).await;
    assert!(test_service.trace.events("renewal late").is_empty(), "no renewal is late yet");

    backend.cut();
    run_until_idle().await;
    let suspect = test_service.trace.event("session suspect");
    assert_eq!(suspect.level, Level::WARN);
    let remaining = suspect.seconds("remaining");
    assert!(remaining > 0.0 && remaining < TTL.as_secs_f64(), "{suspect:?}");

    tokio::time::sleep(Duration::from_secs_f64(remaining) - Duration::from_secs(2)).await;
    backend.heal();
    run_until_idle().await;
    let late = test_service.trace.event("renewal late");
    assert_eq!(late.level, Level::WARN);
    assert!(late.seconds("remaining") < TTL.as_secs_f64() / 4.0, "{late:?}");
    assert!(test_service.trace.event("session recovered").seconds("remaining") > TTL.as_secs_f64() / 2.0);

    assert_eq!(test_service.metrics.value(r#"leasehold_late_renewals_total{backend="memory"}"#), 1.0);
    assert_eq!((changes(&test_service, "suspect"), changes(&test_service, "recovered")), (1.0, 1.0));
    assert_eq!(changes(&test_service, "lost"), 0.0);
}

#[tokio::test(start_paused = true)]
async fn session_loss_and_reopening_are_traced_and_counted() {
    let test_service = TestService::new();
    let _coordinator = test_service.coordinator().await;
    run_until_idle().await;
    let [session] = &test_service.service.sessions()[..] else { panic!("one session") };
    assert!(test_service.service.expire_session(session));
    run_until_idle().await;
    let lost = test_service.trace.event("session lost");
    assert_eq!(lost.level, Level::WARN);
    assert_eq!((&lost.fields["session"], lost.fields["reason"].as_str()), (session, "session_ended"));
    assert_eq!(test_service.trace.events("session opened").len(), 2);
    assert_eq!((changes(&test_service, "opened"), changes(&test_service, "lost")), (2.0, 1.0));
}

#[tokio::test(start_paused = true)]
async fn refused_session_is_traced_and_counted() {
    let test_service = TestService::new();
    test_service.service.on_call(|call| match call.operation {
        Operation::OpenSession => Fault::Deny,
        _ => Fault::None,
    });
    let builder = Coordinator::builder(test_service.service.backend()).runtime(Handle::current());
    let error = builder.connect().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
    let refused = test_service.trace.event("session refused");
    assert_eq!(refused.level, Level::WARN);
    assert!(!refused.fields["error"].is_empty());
    assert_eq!(changes(&test_service, "refused"), 1.0);
}

/// A backend that grants at most [`TTL`].
#[derive(Debug)]
struct LimitedTtl(MemoryBackend);

#[async_trait]
#[warn(clippy::missing_trait_methods)]
impl LockBackend for LimitedTtl {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn endpoint(&self) -> String {
        self.0.endpoint()
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn clock(&self) -> Clock {
        self.0.clock()
    }

    async fn server_reports(&self, timeout: Duration) -> Result<Vec<ServerReport>, BackendError> {
        self.0.server_reports(timeout).await
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        self.0.open_read_only(options).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        self.0.open_session(SessionOptions { ttl: options.ttl.min(TTL), ..options }).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_shortened_ttl_causes_one_warning_for_all_sessions() {
    let test_service = TestService::new();
    let builder = Coordinator::builder(LimitedTtl(test_service.service.backend())).runtime(Handle::current());
    let _unchanged = builder.clone().ttl(TTL).connect().await.unwrap();
    let shortened = builder.ttl(TTL * 2).connect().await.unwrap();
    assert_eq!(shortened.status().borrow().shortened_ttl(), Some(TTL));
    test_service.service.expire_sessions();
    run_until_idle().await;
    assert_eq!(test_service.trace.events("session opened").len(), 4);
    let [warning] = &test_service.trace.events("ttl shortened")[..] else { panic!("one warning") };
    assert_eq!((warning.seconds("ttl"), warning.seconds("requested")), (12.0, 24.0));
}
