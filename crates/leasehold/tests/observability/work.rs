//! The reports on the application's work.

use std::future::pending;
use std::panic::resume_unwind;
use std::time::Duration;
use std::{fmt, io};

use leasehold::Held;
use tokio::time::sleep;
use tracing::{Instrument, Level};

use crate::fixture::TestService;

/// Shorter than the first restart backoff, so the work runs once.
const SINGLE_RUN: Duration = Duration::from_millis(50);

fn failures(test_service: &TestService, kind: &str, cause: &str) -> f64 {
    let labels = format!(r#"backend="memory",kind="{kind}",cause="{cause}""#);
    test_service.metrics.value(&format!("leasehold_work_failures_total{{{labels}}}"))
}

#[derive(Debug)]
struct CopyError(io::Error);

impl fmt::Display for CopyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cannot copy")
    }
}

impl std::error::Error for CopyError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

#[tokio::test(start_paused = true)]
async fn error_is_logged_with_its_causes_and_does_not_affect_health() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let work = async |_| Err(CopyError(io::Error::other("disk full")))?;
    coordinator.election("boss").lead(sleep(SINGLE_RUN), work).await.unwrap();

    let event = test_service.trace.event("work failed");
    let fields = ["lock", "kind", "cause", "error"].map(|field| &*event.fields[field]);
    assert_eq!(
        (event.level, fields),
        (Level::WARN, ["boss", "elections", "error", "cannot copy: disk full"])
    );
    assert_eq!(failures(&test_service, "elections", "error"), 1.0);
    assert!(coordinator.status().borrow().is_healthy());
}

#[tokio::test(start_paused = true)]
async fn control_and_bidi_characters_are_escaped_in_events() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let work = async |_| Err("one\n\x1b[2J\"two\"")?;
    coordinator.election("a\u{202e}b").lead(sleep(SINGLE_RUN), work).await.unwrap();

    let event = test_service.trace.event("work failed");
    assert_eq!(event.fields["lock"], r"a\u{202e}b");
    assert_eq!(event.fields["error"], r#"one\n\u{1b}[2J"two""#);

    let failure = coordinator.status().borrow().last_failure.clone().unwrap();
    assert!(failure.to_string().ends_with(&event.fields["error"]), "{failure}");
}

#[tokio::test(start_paused = true)]
async fn item_panic_is_reported_and_item_spans_keep_their_parent() {
    let test_service = TestService::new();
    let partition = test_service.coordinator().await.group("sync").partition(["a"]).unwrap();
    let run = partition.run(sleep(SINGLE_RUN), async |_| resume_unwind(Box::new("a bug")));
    run.instrument(tracing::info_span!(target: "application", "work")).await.unwrap();

    let event = test_service.trace.event("work failed");
    assert_eq!(["lock", "cause", "error"].map(|field| &*event.fields[field]), ["sync/a", "panic", "a bug"]);
    assert_eq!(failures(&test_service, "partitions", "panic"), 1.0);
    let acquisitions = test_service.trace.spans("acquisition");
    assert!(acquisitions.iter().all(|span| span.parent == Some("work")), "{acquisitions:?}");
}

#[tokio::test(start_paused = true)]
async fn early_return_logs_a_warning_but_a_requested_stop_does_not() {
    let test_service = TestService::new();
    let election = test_service.coordinator().await.election("boss");
    election.lead(sleep(SINGLE_RUN), async |_| Ok(())).await.unwrap();
    assert_eq!(test_service.trace.event("work returned without a stop").level, Level::WARN);

    let hides_its_stop = async |held: Held| {
        held.cancellation_token().cancelled().await;
        Err("the connection was closed".into())
    };
    election.lead(sleep(SINGLE_RUN), hides_its_stop).await.unwrap();
    assert!(test_service.trace.events("work failed").is_empty());
    let event = test_service.trace.event("work stopped");
    assert_eq!((event.level, &*event.fields["error"]), (Level::DEBUG, "the connection was closed"));
}

#[tokio::test(start_paused = true)]
async fn ignoring_a_stop_request_is_logged_as_a_lost_lock() {
    let test_service = TestService::new();
    let election = test_service.coordinator().await.election("boss");
    election.lead(sleep(SINGLE_RUN), |_| pending()).await.unwrap();

    let event = test_service.trace.event("lost");
    assert_eq!((event.level, &*event.fields["reason"]), (Level::WARN, "grace_passed"));
}

#[tokio::test(start_paused = true)]
async fn job_failure_and_completion_during_shutdown_are_logged() {
    let test_service = TestService::new();
    let coordinator = test_service.coordinator().await;
    let job = coordinator.once("report");
    job.run(async |_| Err::<(), _>("disk full")).await.unwrap().unwrap_err();
    assert_eq!(test_service.trace.event("work failed").fields["lock"], "report/");
    assert_eq!(failures(&test_service, "once-runs", "error"), 1.0);

    let run = job.run(async |_| {
        sleep(SINGLE_RUN * 2).await;
        Ok::<_, ()>(())
    });
    let shutdown = async {
        sleep(SINGLE_RUN).await;
        coordinator.shutdown(SINGLE_RUN * 2).await.unwrap();
    };
    assert!(tokio::join!(run, shutdown).0.unwrap().unwrap().ran_here());
    assert_eq!(test_service.trace.event("job done after a stop").level, Level::WARN);
}
