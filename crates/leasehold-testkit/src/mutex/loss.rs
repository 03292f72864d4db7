//! Locks that go away under their holders, and what the holders are told.

use std::time::{Duration, Instant};

use leasehold_core::{ErrorKind, LossReason, ReleaseError};
use tokio::time::sleep;

use super::fixture::{MutexFixture, MutexNode, MutexTestService};
use crate::fixture::{soon, spawn};

pub(super) async fn a_lost_session_is_reported_and_hands_over(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let (node, other) = (fixture.node().await, fixture.node().await);
    let guard = node.mutex("one").lock().await.expect("locked");
    let stop = guard.cancellation_token();
    let waiting = spawn(async move { other.mutex("one").lock().await });
    fixture.observer().await.wait_for_len("one", 2).await;
    fixture.expire(&node).await;
    let next = soon("the next is granted", waiting).await.expect("no panic").expect("locked");
    let reason = soon("the loss is told", guard.lost()).await;
    // Whichever is noticed first: the end of the session, or that of the entry that went with it.
    let reasons = [LossReason::SessionEnded, LossReason::EntryRemoved, LossReason::DeadlinePassed];
    assert!(reasons.contains(&reason), "{reason:?}");
    assert!(!guard.is_held() && stop.is_cancelled());
    assert!(next.fencing_token() > guard.fencing_token());
    assert!(next.is_held());
}

pub(super) async fn a_lost_guard_stays_lost(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    fixture.expire(&node).await;
    soon("the loss is told", guard.lost()).await;
    // Also after the coordinator has its next session.
    drop(soon("a session follows", node.mutex("two").lock()).await.expect("locked"));
    assert!(!guard.is_held());
    let worked = guard.while_held(async { panic!("no work is begun under a lost lock") }).await;
    assert_eq!(worked.expect_err("lost").kind(), ErrorKind::Lost);
    soon("it is told at once the second time", guard.lost()).await;
    let error = guard.release().await.expect_err("lost");
    assert!(error.is_lost(), "{error}");
    assert_eq!((error.error().name(), error.error().backend()), (Some("one"), Some(service.name())));
}

pub(super) async fn a_stale_release_does_not_affect_the_next_holder(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let (node, other) = (fixture.node().await, fixture.node().await);
    let stale = node.mutex("one").lock().await.expect("locked");
    fixture.expire(&node).await;
    let fresh = soon("the next is granted", other.mutex("one").lock()).await.expect("locked");
    // How many there are, and not what they are called: where a grant is announced, that may still be under way.
    let before = fixture.list_keys().await.len();
    assert!(matches!(stale.release().await, Err(ReleaseError::Lost(_))));
    let third = soon("a session follows", node.mutex("one").try_lock()).await.expect("answered");
    assert!(third.is_none(), "the second still holds");
    assert_eq!(fixture.list_keys().await.len(), before);
    assert!(fresh.is_held());
    fresh.release().await.expect("still its own to release");
}

pub(super) async fn an_entry_removed_by_hand_is_reported_as_lost(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let work = spawn(async move { (guard.while_held(std::future::pending::<()>()).await, guard) });
    fixture.observer().await.wait_for_len("one", 1).await;
    service.remove_queue(&fixture.path("one")).await;
    let removed = Instant::now();
    let (outcome, guard) = soon("the work is ended", work).await.expect("no panic");
    let error = outcome.expect_err("lost");
    assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved));
    // By a watch, or where the service tells nobody of that, with a renewal.
    assert!(
        removed.elapsed() < fixture.longer_than_the_ttl(),
        "not by the end of the session: {:?}",
        removed.elapsed()
    );
    assert!(guard.release().await.expect_err("lost").is_lost());
    let again = soon("the session lives", node.mutex("one").lock()).await.expect("locked");
    again.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_waiters_lost_session_is_no_grant(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let observer = fixture.observer().await;
    let (holder, loser, later) = (fixture.node().await, fixture.node().await, fixture.node().await);
    let held = holder.mutex("one").lock().await.expect("locked");
    let losing = spawn({
        let mutex = loser.mutex("one");
        async move { mutex.lock().await }
    });
    observer.wait_for_len("one", 2).await;
    let behind = spawn(async move { later.mutex("one").lock().await });
    observer.wait_for_len("one", 3).await;
    let mut sessions = loser.status();
    let lost = sessions.borrow_and_update().session.clone();
    fixture.expire(&loser).await;
    // It comes back at the queue's end, in its next session.
    soon("the next session", sessions.wait_for(|s| s.session.is_some() && s.session != lost))
        .await
        .expect("open");
    observer.wait_for_len("one", 3).await;
    assert!(!losing.is_finished() && !behind.is_finished(), "nobody is granted while the holder holds");
    held.release().await.expect("released");
    let second = soon("the one behind is next", behind).await.expect("no panic").expect("locked");
    assert!(!losing.is_finished(), "the lost session has cost its place");
    second.release().await.expect("released");
    let last = soon("the wait went on", losing).await.expect("no panic").expect("locked");
    assert!(last.is_held());
    last.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_cut_holder_is_notified_before_its_entry_expires(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_expiry();
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let held = guard.held();
    service.cut().await;
    let cut = Instant::now();
    // Whatever was listed before the holder has given up: nobody tells him but his own deadline, which is not after the service's.
    let looks = async {
        loop {
            let listing = fixture.list_keys().await;
            if !held.is_held() {
                return;
            }
            assert_eq!(listing.len(), 1, "the service gave the lock away before: {listing:?}");
            sleep(Duration::from_millis(2)).await;
        }
    };
    // The listings take time of their own.
    let told = async { (held.lost().await, cut.elapsed()) };
    let ((reason, after), ()) = soon("the local deadline", async { tokio::join!(told, looks) }).await;
    assert_eq!(reason, LossReason::DeadlinePassed);
    assert!(after < service.ttl() * 3, "by the TTL, and what a busy machine takes to say so: {after:?}");
    assert!(guard.release().await.expect_err("lost").is_lost());
    service.heal().await;
    let again = soon("the next session", node.mutex("one").lock()).await.expect("locked");
    again.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_dead_holder_frees_its_lock(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let mut killable = fixture.killable_node().await;
    let guard = killable.coordinator.mutex("one").lock().await.expect("locked");
    killable.kill();
    assert_eq!(soon("the guard is told", guard.lost()).await, LossReason::DriverGone);
    assert!(!guard.is_held());
    let error = killable.coordinator.mutex("two").lock().await.expect_err("nothing drives it");
    assert_eq!(error.kind(), ErrorKind::DriverGone);
    let node = fixture.node().await;
    let next = soon("the service frees it", node.mutex("one").lock()).await.expect("locked");
    assert!(next.fencing_token() > guard.fencing_token());
    // Neither of these may panic or wait.
    drop(guard);
    drop(killable);
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_dead_waiter_does_not_stall_the_queue(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let (node, observer) = (fixture.node().await, fixture.observer().await);
    let mut killable = fixture.killable_node().await;
    let held = node.mutex("one").lock().await.expect("locked");
    let dead = spawn({
        let mutex = killable.coordinator.mutex("one");
        async move { mutex.lock().await }
    });
    observer.wait_for_len("one", 2).await;
    let mutex = node.mutex("one");
    let behind = spawn(async move { mutex.lock().await });
    observer.wait_for_len("one", 3).await;
    killable.kill();
    assert_eq!(dead.await.expect("no panic").expect_err("its driver is gone").kind(), ErrorKind::DriverGone);
    held.release().await.expect("released");
    let next =
        soon("granted when the dead one's session ends", behind).await.expect("no panic").expect("locked");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_holder_outlives_its_ttl(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let lost = tokio::time::timeout(fixture.longer_than_the_ttl(), guard.lost()).await;
    assert!(lost.is_err(), "renewed all the time, and yet {lost:?}");
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_blocked_application_keeps_its_locks(service: MutexTestService) {
    let fixture = MutexFixture::new(&service).with_session_kills();
    let (builder, blocked, adapter) = (fixture.builder(), fixture.longer_than_the_ttl(), fixture.adapter());
    let other = fixture.node().await;
    // An application that blocks the only thread of its runtime.
    let application = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let node = builder.connect().await.expect("the service is reached");
            let node = MutexNode::new(node, adapter);
            let guard = node.mutex("one").lock().await.expect("locked");
            std::thread::sleep(blocked);
            let held = guard.is_held();
            guard.release().await.expect("released by the one who held it all the time");
            held
        })
    });
    let observer = fixture.observer().await;
    observer.wait_for_len("one", 1).await;
    let next = soon("granted after the release", other.mutex("one").lock()).await.expect("locked");
    let held =
        tokio::task::spawn_blocking(move || application.join()).await.expect("joined").expect("no panic");
    assert!(held, "the lock was lost while the application was blocked");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;
}
