//! Cases for mutual exclusion, FIFO order and increasing fencing tokens.

use std::time::Duration;

use leasehold_core::{FencingToken, LossReason, OptionalExt};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::adapters::MutexFixture;
use crate::fixture::{
    ExclusionChecker, WATCH_SETUP_TIME, acquire_and_release, granted, release_when_granted, soon, spawn,
    wait_until,
};
use crate::is_busy;

pub(super) async fn many_contenders_one_holder(fixture: MutexFixture) {
    let checker = ExclusionChecker::default();
    let mut workers = JoinSet::new();
    for _ in 0..4 {
        let node = fixture.node().await;
        for _ in 0..4 {
            let mutex = node.mutex("one");
            let checker = checker.clone();
            workers.spawn(async move {
                for _ in 0..5 {
                    let guard = mutex.lock().await.expect("locked");
                    checker.hold_briefly(&guard).await;
                    guard.release().await.expect("released");
                }
            });
        }
    }

    soon("all workers finish", workers.join_all()).await;
    assert_eq!(checker.hold_count(), 4 * 4 * 5);
    fixture.wait_until_empty().await;
}

pub(super) async fn a_waiter_waits_for_all_ahead(fixture: MutexFixture) {
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let (other, counts) = fixture.counting_node().await;
    let mutex = node.mutex("one");
    let first = mutex.lock().await.expect("locked");
    let second = spawn(mutex.lock());
    observer.wait_for_len("one", 2).await;

    let mut third = spawn(other.mutex("one").lock());
    let waits_after = |woken| counts.wake_ups() >= woken && counts.waiting() > 0;
    wait_until("the third waits behind both", async || waits_after(0)).await;
    sleep(WATCH_SETUP_TIME).await;

    let woken = counts.wake_ups();
    // The predecessor of the third contender leaves, but the holder stays.
    second.abort();
    wait_until("the third is woken, and waits again", async || waits_after(woken + 1)).await;
    let early = tokio::time::timeout(Duration::from_millis(300), &mut third).await;
    assert!(early.is_err(), "granted while another holds: {early:?}");

    first.release().await.expect("released");
    release_when_granted("the third is granted", third).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn first_come_first_served(fixture: MutexFixture) {
    let observer = fixture.observer().await;
    let nodes = [fixture.node().await, fixture.node().await, fixture.node().await];
    let held = nodes[0].mutex("one").lock().await.expect("locked");

    let (granted, mut order) = tokio::sync::mpsc::unbounded_channel();
    for waiter in 0..9 {
        let mutex = nodes[waiter % 3].mutex("one");
        let granted = granted.clone();
        spawn(async move {
            let guard = mutex.lock().await.expect("locked");
            granted.send(waiter).expect("the case listens");
            guard.release().await.expect("released");
        });
        observer.wait_for_len("one", waiter + 2).await;
    }

    held.release().await.expect("released");
    for waiter in 0..9 {
        assert_eq!(soon("the next is granted", order.recv()).await, Some(waiter));
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn tasks_of_one_session_exclude_each_other(fixture: MutexFixture) {
    let node = fixture.node().await;
    let first = node.mutex("one").lock().await.expect("locked");
    assert!(is_busy(node.mutex("one").try_lock().await));
    let second = spawn(node.clone().mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    assert!(!second.is_finished());
    first.release().await.expect("released");
    release_when_granted("the second is granted", second).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_hundred_tasks(fixture: MutexFixture) {
    let (node, _) = fixture.counting_node().await;
    let checker = ExclusionChecker::default();
    let mut workers = JoinSet::new();
    for _ in 0..100 {
        let mutex = node.mutex("one");
        let checker = checker.clone();
        workers.spawn(async move {
            let guard = mutex.lock().await.expect("locked");
            checker.hold_briefly(&guard).await;
        });
    }
    soon("all workers finish", workers.join_all()).await;
    assert_eq!(checker.hold_count(), 100);
    fixture.wait_until_empty().await;
}

pub(super) async fn try_lock_from_several_nodes(fixture: MutexFixture) {
    let nodes = [fixture.node().await, fixture.node().await, fixture.node().await];
    for round in 0..10 {
        let name = format!("round {round}");
        let mut guards = Vec::new();
        for tried in nodes.each_ref().map(|node| spawn(node.mutex(&name).try_lock())) {
            guards.extend(tried.await.expect("no panic").optional().expect("answered"));
        }
        assert_eq!(guards.len(), 1, "exactly one node gets the lock");

        let before = fixture.list_keys().await.len();
        for node in &nodes {
            assert!(is_busy(node.mutex(&name).try_lock().await), "the lock is held");
        }
        assert_eq!(fixture.list_keys().await.len(), before, "a busy try leaves nothing");

        for guard in guards {
            guard.release().await.expect("released");
        }
        let again = nodes[0].mutex(&name).try_lock().await.expect("free again");
        again.release().await.expect("released");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn try_lock_does_not_overtake(fixture: MutexFixture) {
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    for round in 0..20 {
        // Use a new name, so that a stale view of the observer cannot show the previous round.
        let name = format!("round {round}");
        let mutex = node.mutex(&name);
        let first = mutex.lock().await.expect("locked");
        let waiting = spawn(mutex.lock());
        observer.wait_for_len(&name, 2).await;
        // `try_lock` must not succeed at any point during the handoff.
        let (released, tried) = tokio::join!(first.release(), mutex.try_lock());
        released.expect("released");
        assert!(is_busy(tried), "the try overtook the waiter");
        release_when_granted("the waiter is granted", waiting).await;
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn a_release_is_reported_and_final(fixture: MutexFixture) {
    let node = fixture.node().await;
    let guard = node.mutex("one").lock().await.expect("locked");
    let held = guard.held();
    let stop = held.cancellation_token();
    assert!(held.is_held() && !stop.is_cancelled());
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
    assert!(!held.is_held() && stop.is_cancelled());
    assert_eq!(held.lost().await, LossReason::Released);
    assert!(held.run_ignoring_stop(async {}).await.is_err(), "no work under a released lock");
    drop(node.mutex("one").lock().await.expect("free at once"));
    fixture.wait_until_empty().await;
}

pub(super) async fn tokens_rise_over_every_handover(fixture: MutexFixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let other = fixture.node().await;
    let mut last: Option<FencingToken> = None;
    let mut rises = |token: FencingToken, over: &str| {
        assert!(last.is_none_or(|last| token > last), "over {over}: {last:?} then {token:?}");
        last = Some(token);
    };
    let mutex = node.mutex("one");

    let guard = mutex.lock().await.expect("locked");
    rises(guard.fencing_token(), "nothing");
    guard.release().await.expect("released");

    let guard = mutex.lock().await.expect("locked");
    rises(guard.fencing_token(), "a release");
    drop(guard);

    let guard = mutex.lock().await.expect("locked");
    rises(guard.fencing_token(), "a drop");
    fixture.expire(&node).await;

    let guard = soon("granted after the expiry", other.mutex("one").lock()).await.expect("locked");
    rises(guard.fencing_token(), "an expiry");
    guard.release().await.expect("released");

    // Simulate the cleanup of an idle queue's parent.
    fixture.service.remove_queue(&fixture.path("one")).await;
    let guard = soon("granted in a new session", mutex.lock()).await.expect("locked");
    rises(guard.fencing_token(), "the removal of the queue");
    fixture.service.remove_queue(&fixture.path("one")).await;
    assert_eq!(soon("the loss is reported", guard.lost()).await, LossReason::EntryRemoved);

    let guard = soon("granted", other.mutex("one").lock()).await.expect("locked");
    rises(guard.fencing_token(), "the removal of a holder");
    guard.release().await.expect("released");

    fixture.service.restart().await;
    let guard = soon("granted after the restart", mutex.lock()).await.expect("locked");
    rises(guard.fencing_token(), "a restart of the service");
    guard.release().await.expect("released");
    fixture.shut_down_and_wait_until_empty(&node).await;
}

pub(super) async fn a_release_wakes_one_waiter(fixture: MutexFixture) {
    const WAITERS: usize = 50;
    let (node, counts) = fixture.counting_node().await;
    let held = node.mutex("one").lock().await.expect("locked");

    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..WAITERS {
        let mutex = node.mutex("one");
        let granted = granted.clone();
        spawn(async move {
            granted.send(mutex.lock().await.expect("locked")).expect("every grant is waited for");
        });
    }
    fixture.observer().await.wait_for_len("one", WAITERS + 1).await;
    sleep(WATCH_SETUP_TIME).await;

    let before = (counts.wake_ups(), counts.reads());
    held.release().await.expect("released");
    for _ in 0..WAITERS {
        let next = soon("the next is granted", grants.recv()).await.expect("a grant");
        next.release().await.expect("released");
    }

    // No waiters remain, so the counts are final. A thundering herd would raise the counts, even if
    // some waiters slept through several releases.
    assert_eq!(counts.wake_ups() - before.0, WAITERS, "one wake-up per release");
    assert!(counts.reads() - before.1 <= WAITERS, "at most one read per wake-up");
    fixture.wait_until_empty().await;
}

pub(super) async fn a_backlog_waits_in_the_process(fixture: MutexFixture) {
    const PLACES: usize = 128;
    let node = fixture.node().await;
    let observer = fixture.observer().await;
    let guard = node.mutex("one").lock().await.expect("free");
    let queued: Vec<_> = (0..PLACES).map(|_| spawn(node.mutex("one").lock())).collect();
    observer.wait_for_len("one", 1 + PLACES).await;

    let local: Vec<_> = (0..5).map(|_| spawn(node.mutex("one").with(async |_held| ()))).collect();
    acquire_and_release("another lock has its own places", node.mutex("two").lock()).await;
    assert_eq!(observer.queue("one").entries().await.expect("listed").len(), 1 + PLACES);

    queued.iter().for_each(|waiter| waiter.abort());
    guard.release().await.expect("released");
    for waiter in local {
        granted("a local waiter gets a place", waiter).await;
    }
    fixture.wait_until_empty().await;
}
