//! Cases for a coordinator's lifecycle, from connecting to shutting down.

use std::time::Duration;

use leasehold_core::observability::SessionState;
use leasehold_core::{ErrorKind, LossReason};

use super::adapters::MutexFixture;
use crate::fixture::{assert_fails, granted, join_thread, release_when_granted, soon, spawn};
use crate::is_busy;

pub(super) async fn a_shutdown_waits_for_the_work_and_hands_over(fixture: MutexFixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;
    let observer = fixture.observer().await;

    let (begun, beginning) = tokio::sync::oneshot::channel();
    let working = spawn(node.mutex("one").with(|held| async move {
        begun.send(()).expect("the case listens");
        held.cancellation_token().cancelled().await;
        // After a stop request, the closure can still finish while the lock is held.
        tokio::time::sleep(Duration::from_millis(50)).await;
        held.is_held()
    }));
    soon("the work begins", beginning).await.expect("begun");

    let waiting = spawn(node.mutex("one").lock());
    observer.wait_for_len("one", 2).await;
    let next = spawn(other.mutex("one").lock());
    observer.wait_for_len("one", 3).await;

    soon("the shutdown ends", node.shutdown(Duration::from_secs(20)))
        .await
        .expect("everything ended in time");
    let next = granted("handed over without waiting for the TTL", next).await;
    assert!(working.await.expect("no panic").expect("not lost"), "held to the end of the work");
    assert_fails(waiting.await.expect("no panic"), ErrorKind::Closed);

    let refused = node.mutex("two").lock().await.expect_err("shut down");
    assert_eq!((refused.kind(), refused.name()), (ErrorKind::Closed, Some("two")));
    assert_fails(node.mutex("two").try_lock().await, ErrorKind::Closed);
    assert_eq!(node.status().borrow().state, SessionState::Closed);
    node.shutdown(Duration::ZERO).await.expect("a second shutdown succeeds");

    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn timed_out_shutdown_frees_locks_only_after_the_ttl(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let stubborn = node.mutex("one").lock().await.expect("locked");
    let error = node.shutdown(Duration::from_millis(50)).await.expect_err("the guard is not given up");
    assert!(error.detail().starts_with("1 acquisition(s)"));
    assert_eq!(soon("the loss is reported", stubborn.lost()).await, LossReason::ShutDown);
    assert!(!stubborn.is_held());
    assert!(is_busy(other.mutex("one").try_lock().await), "not before the TTL");
    let next = soon("free after the TTL", other.mutex("one").lock()).await.expect("locked");
    assert!(stubborn.release().await.expect_err("lost").loss_reason().is_some());
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn the_last_handle_closes_the_session(fixture: MutexFixture) {
    let node = fixture.node().await;
    let mut status = node.status();
    let guard = node.mutex("one").lock().await.expect("locked");
    drop(node);
    assert!(guard.is_held(), "a guard keeps the session");
    assert_eq!(status.borrow_and_update().state, SessionState::Live);
    drop(guard);
    soon("the session is closed", status.wait_for(|s| s.state == SessionState::Closed))
        .await
        .expect("reported");
    fixture.wait_until_empty().await;
}

pub(super) async fn dropped_outside_a_runtime(fixture: MutexFixture) {
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let mut waiting = node.mutex("one").lock();
    assert!(futures::poll!(&mut waiting).is_pending(), "the lock is held");
    std::thread::spawn(move || {
        assert!(tokio::runtime::Handle::try_current().is_err());
        drop(waiting);
        drop(guard);
        drop(node);
    })
    .join()
    .expect("no panic");
    fixture.wait_until_empty().await;
}

pub(super) async fn one_coordinator_serves_several_runtimes(fixture: MutexFixture) {
    let node = fixture.node().await;
    for _ in 0..3 {
        let mutex = node.mutex("one");
        let worked = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().build().expect("a runtime without drivers");
            runtime.block_on(mutex.with(|_held| async {}))
        });
        join_thread(worked).await.expect("locked, worked and released");
    }
    // The caller needs no tokio runtime at all.
    let mutex = node.mutex("one");
    let worked = std::thread::spawn(move || futures::executor::block_on(mutex.with(|_held| async {})));
    join_thread(worked).await.expect("worked");
    fixture.wait_until_empty().await;
}

pub(super) async fn the_status_follows_the_session(fixture: MutexFixture) {
    let fixture = fixture.with_expiry();
    let node = fixture.node().await;
    let mut status = node.status();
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

    node.shutdown(Duration::from_secs(5)).await.expect("nothing is held");
    assert_eq!(status.borrow().state, SessionState::Closed);
}

pub(super) async fn a_lazy_coordinator_waits_for_its_service(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    fixture.service.cut().await;
    let impatient = || fixture.builder().connect_timeout(Duration::from_secs(1));
    let error = soon("an answer", impatient().connect()).await.expect_err("no reply");
    assert_eq!((error.kind(), error.backend()), (ErrorKind::Unavailable, Some(fixture.service.name())));
    let lazy = (fixture.make_node)(impatient().connect_lazy().expect("a valid configuration"));
    assert_fails(lazy.mutex("one").try_lock_for(Duration::from_millis(200)).await, ErrorKind::Unavailable);
    let waiting = spawn(lazy.mutex("one").lock());
    fixture.service.heal().await;
    release_when_granted("granted as soon as there is a service", waiting).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn another_ttl_is_another_session(fixture: MutexFixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let longer = fixture.connect(node.to_builder().ttl(fixture.service.ttl() * 4)).await;
    let first = node.status().borrow().clone();
    let second = longer.status().borrow().clone();
    assert_ne!(first.session, second.session);
    assert!(second.ttl > first.ttl, "{:?} > {:?}", second.ttl, first.ttl);
    let guard = longer.mutex("one").lock().await.expect("locked");
    assert!(is_busy(node.mutex("one").try_lock().await), "the names are the same");
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}
