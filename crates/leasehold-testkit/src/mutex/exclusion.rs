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

pub(super) async fn only_one_contender_holds_the_lock_at_a_time(fixture: MutexFixture) {
    let checker = ExclusionChecker::default();
    let mut workers = JoinSet::new();
    for _ in 0..4 {
        let coordinator = fixture.coordinator().await;
        for _ in 0..4 {
            let mutex = coordinator.mutex("one");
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

pub(super) async fn a_waiter_keeps_waiting_when_its_predecessor_cancels(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let (other, counts) = fixture.counting_coordinator().await;
    let mutex = coordinator.mutex("one");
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

pub(super) async fn waiters_acquire_in_fifo_order(fixture: MutexFixture) {
    let observer = fixture.observer().await;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    let held = coordinators[0].mutex("one").lock().await.expect("locked");

    let (granted, mut order) = tokio::sync::mpsc::unbounded_channel();
    for waiter in 0..9 {
        let mutex = coordinators[waiter % 3].mutex("one");
        let granted = granted.clone();
        spawn(async move {
            let guard = mutex.lock().await.expect("locked");
            granted.send(waiter).expect("the receiver is alive");
            guard.release().await.expect("released");
        });
        observer.wait_for_len("one", waiter + 2).await;
    }

    held.release().await.expect("released");
    for waiter in 0..9 {
        assert_eq!(soon("the next waiter acquires", order.recv()).await, Some(waiter));
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn tasks_sharing_a_session_exclude_each_other(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let first = coordinator.mutex("one").lock().await.expect("locked");
    assert!(is_busy(coordinator.mutex("one").try_lock().await));
    let second = spawn(coordinator.clone().mutex("one").lock());
    fixture.observer().await.wait_for_len("one", 2).await;
    assert!(!second.is_finished());
    first.release().await.expect("released");
    release_when_granted("the second is granted", second).await;
    fixture.wait_until_empty().await;
}

pub(super) async fn a_hundred_tasks_acquire_the_lock_one_at_a_time(fixture: MutexFixture) {
    let (coordinator, _) = fixture.counting_coordinator().await;
    let checker = ExclusionChecker::default();
    let mut workers = JoinSet::new();
    for _ in 0..100 {
        let mutex = coordinator.mutex("one");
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

pub(super) async fn exactly_one_concurrent_try_lock_succeeds(fixture: MutexFixture) {
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.coordinator().await];
    for round in 0..10 {
        let name = format!("round {round}");
        let mut guards = Vec::new();
        for tried in coordinators.each_ref().map(|coordinator| spawn(coordinator.mutex(&name).try_lock())) {
            guards.extend(tried.await.expect("no panic").optional().expect("answered"));
        }
        assert_eq!(guards.len(), 1, "exactly one coordinator gets the lock");

        let before = fixture.list_keys().await.len();
        for coordinator in &coordinators {
            assert!(is_busy(coordinator.mutex(&name).try_lock().await), "the lock is held");
        }
        assert_eq!(fixture.list_keys().await.len(), before, "a `Busy` result leaves no entry");

        for guard in guards {
            guard.release().await.expect("released");
        }
        let again = coordinators[0].mutex(&name).try_lock().await.expect("free again");
        again.release().await.expect("released");
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn try_lock_does_not_jump_the_queue(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    for round in 0..20 {
        // Use a new name, so that a stale view of the observer cannot show the previous round.
        let name = format!("round {round}");
        let mutex = coordinator.mutex(&name);
        let first = mutex.lock().await.expect("locked");
        let waiting = spawn(mutex.lock());
        observer.wait_for_len(&name, 2).await;
        // `try_lock` must not succeed at any point during the handoff.
        let (released, tried) = tokio::join!(first.release(), mutex.try_lock());
        released.expect("released");
        assert!(is_busy(tried), "`try_lock` overtook the waiter");
        release_when_granted("the waiter is granted", waiting).await;
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn release_invalidates_held_handles_and_frees_the_lock(fixture: MutexFixture) {
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    let held = guard.held();
    let stop = held.cancellation_token();
    assert!(held.is_held() && !stop.is_cancelled());
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
    assert!(!held.is_held() && stop.is_cancelled());
    assert_eq!(held.lost().await, LossReason::Released);
    assert!(held.run_ignoring_stop(async {}).await.is_err(), "no work under a released lock");
    drop(coordinator.mutex("one").lock().await.expect("free at once"));
    fixture.wait_until_empty().await;
}

pub(super) async fn fencing_tokens_increase_with_every_handoff(fixture: MutexFixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let mut last: Option<FencingToken> = None;
    let mut assert_increases = |token: FencingToken, over: &str| {
        assert!(last.is_none_or(|last| token > last), "over {over}: {last:?} then {token:?}");
        last = Some(token);
    };
    let mutex = coordinator.mutex("one");

    let guard = mutex.lock().await.expect("locked");
    assert_increases(guard.fencing_token(), "nothing");
    guard.release().await.expect("released");

    let guard = mutex.lock().await.expect("locked");
    assert_increases(guard.fencing_token(), "a release");
    drop(guard);

    let guard = mutex.lock().await.expect("locked");
    assert_increases(guard.fencing_token(), "a drop");
    fixture.expire(&coordinator).await;

    let guard = soon("granted after the expiry", other.mutex("one").lock()).await.expect("locked");
    assert_increases(guard.fencing_token(), "an expiry");
    guard.release().await.expect("released");

    // Simulate the cleanup of an idle queue's parent.
    fixture.service.remove_queue(&fixture.path("one")).await;
    let guard = soon("granted in a new session", mutex.lock()).await.expect("locked");
    assert_increases(guard.fencing_token(), "the removal of the queue");
    fixture.service.remove_queue(&fixture.path("one")).await;
    assert_eq!(soon("the loss is reported", guard.lost()).await, LossReason::EntryRemoved);

    let guard = soon("granted", other.mutex("one").lock()).await.expect("locked");
    assert_increases(guard.fencing_token(), "the removal of a holder");
    guard.release().await.expect("released");

    fixture.service.restart().await;
    let guard = soon("granted after the restart", mutex.lock()).await.expect("locked");
    assert_increases(guard.fencing_token(), "a restart of the service");
    guard.release().await.expect("released");
    fixture.shut_down_and_wait_until_empty(&coordinator).await;
}

pub(super) async fn a_release_wakes_one_waiter(fixture: MutexFixture) {
    const WAITERS: usize = 50;
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let held = coordinator.mutex("one").lock().await.expect("locked");

    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    for _ in 0..WAITERS {
        let mutex = coordinator.mutex("one");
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
        let next = soon("the next waiter acquires", grants.recv()).await.expect("a grant");
        next.release().await.expect("released");
    }

    // No waiters remain, so the counts are final. A thundering herd would raise the counts, even if
    // some waiters slept through several releases.
    assert_eq!(counts.wake_ups() - before.0, WAITERS, "one wake-up per release");
    assert!(counts.reads() - before.1 <= WAITERS, "at most one read per wake-up");
    fixture.wait_until_empty().await;
}

pub(super) async fn excess_waiters_are_queued_locally(fixture: MutexFixture) {
    const MAX_QUEUED: usize = 128;
    let coordinator = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let guard = coordinator.mutex("one").lock().await.expect("free");
    let queued: Vec<_> = (0..MAX_QUEUED).map(|_| spawn(coordinator.mutex("one").lock())).collect();
    observer.wait_for_len("one", 1 + MAX_QUEUED).await;

    let local: Vec<_> = (0..5).map(|_| spawn(coordinator.mutex("one").with(async |_held| ()))).collect();
    acquire_and_release("the limit is per lock", coordinator.mutex("two").lock()).await;
    assert_eq!(observer.queue("one").entries().await.expect("listed").len(), 1 + MAX_QUEUED);

    queued.iter().for_each(|waiter| waiter.abort());
    guard.release().await.expect("released");
    for waiter in local {
        granted("a local waiter joins the queue", waiter).await;
    }
    fixture.wait_until_empty().await;
}
