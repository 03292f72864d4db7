//! A logger that panics when the client crate logs a failed request.

use std::io;

use leasehold::observability::SessionState;
use leasehold_fixtures::process::{Worker, test_arguments};
use leasehold_fixtures::{spawn_lock, until_queued};

use crate::fixture::{Fixture, TTL, soon};

#[tokio::test]
#[ignore = "a worker process for the other test"]
async fn worker_with_a_full_disk() {
    let Some([]) = test_arguments() else { return };
    let fixture = Fixture::new().await;
    let coordinator = fixture.connect(fixture.via_proxy(), TTL * 3).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let waiter = spawn_lock(coordinator.mutex("a"));
    until_queued(&coordinator, "a", 2).await;
    let mut status = coordinator.status();

    // The subscriber panics like this if neither stdout nor stderr is writable.
    tracing_subscriber::fmt().with_writer(|| -> io::Sink { panic!("the log disk is full") }).init();
    fixture.proxy.reset();
    soon(status.wait_for(|status| status.state != SessionState::Live)).await.unwrap();
    fixture.proxy.heal();
    soon(status.wait_for(|status| status.is_healthy())).await.unwrap();

    assert!(guard.is_held());
    drop(guard);
    soon(waiter).await.unwrap().unwrap().release().await.unwrap();
}

/// Needs its own process, because the logger is global.
#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn locks_are_kept_if_a_connection_resets_while_the_logger_panics() {
    let mut worker = Worker::start_test("failing_log::worker_with_a_full_disk", &[]);
    worker.expect("test result: ok. 1 passed").await;
}
