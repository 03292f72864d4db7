//! Cases for a coordinator's lifecycle, from connecting to shutting down.

use std::time::Duration;

use leasehold_core::observability::SessionState;
use leasehold_core::{ErrorKind, LossReason};

use super::adapters::MutexFixture;
use crate::fixture::{assert_fails, granted, join_thread, release_when_granted, soon, spawn};
use crate::is_busy;

pub(super) async fn shutdown_waits_for_running_work_then_releases_the_lock(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let (begun, beginning) = tokio::sync::oneshot::channel();
    let working = spawn(coordinator.mutex("one").with(|held| async move {
        begun.send(()).expect("the receiver is alive");
        held.cancellation_token().cancelled().await;
        // After a stop request, the closure can still finish while the lock is held.
        tokio::time::sleep(Duration::from_millis(50)).await;
        held.is_held()
    }));
    soon("the work begins", beginning).await.expect("begun");

    let waiting = spawn(coordinator.mutex("one").lock());
    observer.wait_for_len("one", 2).await;
    let next = spawn(other.mutex("one").lock());
    observer.wait_for_len("one", 3).await;

    soon("the shutdown finishes", coordinator.shutdown(Duration::from_secs(20)))
        .await
        .expect("everything ended in time");
    let next = granted("handed over without waiting for the TTL", next).await;
    assert!(working.await.expect("no panic").expect("not lost"), "held to the end of the work");
    assert_fails(waiting.await.expect("no panic"), ErrorKind::Closed);

    let refused = coordinator.mutex("two").lock().await.expect_err("shut down");
    assert_eq!((refused.kind(), refused.name()), (ErrorKind::Closed, Some("two")));
    assert_fails(coordinator.mutex("two").try_lock().await, ErrorKind::Closed);
    assert_eq!(coordinator.status().borrow().state, SessionState::Closed);
    coordinator.shutdown(Duration::ZERO).await.expect("a second shutdown succeeds");

    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn timed_out_shutdown_frees_locks_only_after_the_ttl(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let unreleased = coordinator.mutex("one").lock().await.expect("locked");
    let error = coordinator.shutdown(Duration::from_millis(50)).await.expect_err("the guard is not given up");
    assert!(error.detail().contains(r#""one" still held"#));
    assert_eq!(soon("the loss is reported", unreleased.lost()).await, LossReason::ShutDown);
    assert!(!unreleased.is_held());
    assert!(is_busy(other.mutex("one").try_lock().await), "not before the TTL");
    let next = soon("free after the TTL", other.mutex("one").lock()).await.expect("locked");
    assert!(unreleased.release().await.expect_err("lost").loss_reason().is_some());
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn dropping_the_last_handle_closes_the_session(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let mut status = coordinator.status();
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    drop(coordinator);
    assert!(guard.is_held(), "a guard keeps the session");
    assert_eq!(status.borrow_and_update().state, SessionState::Live);
    drop(guard);
    soon("the session is closed", status.wait_for(|s| s.state == SessionState::Closed))
        .await
        .expect("reported");
    fixture.wait_until_empty().await;
}

pub(super) async fn guards_and_waiters_can_be_dropped_outside_a_runtime(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let mut waiting = coordinator.mutex("one").lock();
    assert!(futures::poll!(&mut waiting).is_pending(), "the lock is held");
    std::thread::spawn(move || {
        assert!(tokio::runtime::Handle::try_current().is_err());
        drop(waiting);
        drop(guard);
        drop(coordinator);
    })
    .join()
    .expect("no panic");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_coordinator_can_be_used_from_several_runtimes(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    for _ in 0..3 {
        let mutex = coordinator.mutex("one");
        let worked = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().build().expect("a runtime without drivers");
            runtime.block_on(mutex.with(|_held| async {}))
        });
        join_thread(worked).await.expect("locked, worked and released");
    }
    // The caller needs no tokio runtime at all.
    let mutex = coordinator.mutex("one");
    let worked = std::thread::spawn(move || futures::executor::block_on(mutex.with(|_held| async {})));
    join_thread(worked).await.expect("worked");
    fixture.wait_until_empty().await;
}

pub(super) async fn status_reflects_the_session_state(fixture: MutexFixture) {
    let fixture = fixture.with_expiry();
    let coordinator = fixture.coordinator().await;
    let mut status = coordinator.status();
    {
        let now = status.borrow_and_update();
        assert!(now.is_healthy() && now.backend == fixture.service.name() && now.ttl.is_some(), "{now:?}");
    }

    fixture.service.cut().await;
    // On a busy machine, the state may already have changed from `Suspect` to `Connecting`.
    soon("suspect", status.wait_for(|s| matches!(s.state, SessionState::Suspect | SessionState::Connecting)))
        .await
        .expect("reported");
    soon("lost", status.wait_for(|s| s.state == SessionState::Connecting && s.session.is_none()))
        .await
        .expect("reported");

    fixture.service.heal().await;
    soon("live again", status.wait_for(|s| s.is_healthy())).await.expect("reported");

    coordinator.shutdown(Duration::from_secs(5)).await.expect("nothing is held");
    assert_eq!(status.borrow().state, SessionState::Closed);
}

pub(super) async fn a_lazy_coordinator_connects_once_the_service_is_reachable(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    fixture.service.cut().await;
    let short_timeout = || fixture.builder().connect_timeout(Duration::from_secs(1));
    let error = soon("an answer", short_timeout().connect()).await.expect_err("no reply");
    assert_eq!((error.kind(), error.backend()), (ErrorKind::Unavailable, Some(fixture.service.name())));
    let lazy = (fixture.wrap_coordinator)(short_timeout().connect_lazy().expect("a valid configuration"));
    assert_fails(lazy.mutex("one").try_lock_for(Duration::from_millis(200)).await, ErrorKind::Unavailable);
    let waiting = spawn(lazy.mutex("one").lock());
    fixture.service.heal().await;
    release_when_granted("granted as soon as there is a service", waiting).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_coordinator_with_a_different_ttl_gets_its_own_session(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let longer = fixture.connect(coordinator.to_builder().ttl(fixture.service.ttl() * 4)).await;
    let first = coordinator.status().borrow().clone();
    let second = longer.status().borrow().clone();
    assert_ne!(first.session, second.session);
    assert!(second.ttl > first.ttl, "{:?} > {:?}", second.ttl, first.ttl);
    let guard = longer.mutex("one").lock().await.expect("locked");
    assert!(is_busy(coordinator.mutex("one").try_lock().await), "the names are the same");
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}
