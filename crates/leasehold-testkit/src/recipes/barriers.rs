//! The conformance suite for the barrier and the count-down latch.
//!
//! The cases cover:
//!
//! * Setting and lifting a barrier, and waiting on a barrier or latch that does not exist yet.
//! * Server crashes, network partitions, lost sessions and shutdown while clients are waiting.
//! * Many clients, and spurious wake-ups.
//! * Resetting a latch for reuse without missing any waiters.
//! * Exact counts despite lost replies and cancellation at every poll.
//! * Errors for mismatched counts, foreign data and invalid names.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use leasehold_core::backend::{KeyKind, KeyPath, RegisterWrite, Session};
use leasehold_core::barrier::{Barrier, CountDownLatch};
use leasehold_core::{Coordinator, ErrorKind};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::table;
use crate::fixture::{
    Fixture, SHORT_TIMEOUT, TEST_TIMEOUT, assert_fails, assert_fails_for, assert_pending, joined, retry_on,
    soon, spawn, wait_until, write_raw,
};
use crate::polls::{poll_counts, poll_times};
use crate::recipes::helpers::UpdateTally;

table! {
    a_barrier_that_was_never_set_is_open [60]
    a_barrier_blocks_waiters_until_it_is_lifted
    barrier_waiters_survive_a_server_restart [61]
    lifting_a_barrier_wakes_all_waiters [62]
    barrier_waiters_ignore_spurious_wake_ups [64]
    an_unused_latch_starts_at_its_full_count [60]
    latch_waiters_survive_a_server_restart [61]
    concurrent_count_downs_are_each_applied_once [62]
    latch_waiters_ignore_spurious_wake_ups [64]
    waiters_survive_disconnects_and_session_expiry
    zero_or_mismatched_latch_counts_are_rejected
    a_latch_can_be_reset_and_reused
    a_cancelled_count_down_is_applied_at_most_once
    the_latch_count_stays_correct_despite_lost_replies
    waiters_fail_with_closed_on_shutdown
    foreign_data_and_bad_names_are_errors
}

type Wait = JoinHandle<Result<(), leasehold_core::Error>>;

fn spawn_barrier_wait(coordinator: &Coordinator) -> Wait {
    let barrier = coordinator.barrier("one");
    spawn(async move { barrier.wait().await })
}

fn spawn_latch_wait(coordinator: &Coordinator, count: u32) -> Wait {
    let latch = coordinator.latch("one", count);
    spawn(async move { latch.wait().await })
}

/// Panics with the result of any waiter that has returned.
fn assert_still_waiting<'a>(waiting: impl IntoIterator<Item = &'a mut Wait>) {
    for waiting in waiting {
        if let Some(ended) = waiting.now_or_never() {
            panic!("the wait is over: {ended:?}");
        }
    }
}

async fn expect_all_unblocked(waiting: impl IntoIterator<Item = Wait>) {
    for waiting in waiting {
        joined("the waiter is unblocked", waiting).await.expect("the wait succeeds");
    }
}

async fn is_written(fixture: &Fixture, kind: KeyKind) -> bool {
    !fixture.service.list_keys(fixture.path_of(kind, "one").as_str()).await.is_empty()
}

async fn a_barrier_that_was_never_set_is_open(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let barrier = coordinator.barrier("one");
    assert!(!barrier.is_set().await.expect("read"));
    soon("the barrier is open", barrier.wait()).await.expect("the wait succeeds");
    barrier.wait_for(Duration::ZERO).await.expect("answered");
    barrier.lift().await.expect("there is nothing to lift");
    assert!(!is_written(&fixture, KeyKind::Barrier).await, "nothing is written");
}

async fn a_barrier_blocks_waiters_until_it_is_lifted(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let barrier = coordinator.barrier("one");
    let theirs = other.barrier("one");

    for _ in 0..3 {
        theirs.set().await.expect("set");
        theirs.set().await.expect("setting twice succeeds");
        soon("the barrier is seen as set", async { while !barrier.is_set().await.expect("read") {} }).await;

        let mut waiting = spawn_barrier_wait(&coordinator);
        assert_pending("the barrier is set", barrier.wait()).await;
        assert_fails(barrier.wait_for(Duration::ZERO).await, ErrorKind::TimedOut);
        assert_still_waiting([&mut waiting]);

        theirs.lift().await.expect("lifted");
        expect_all_unblocked([waiting]).await;
        soon("the barrier is open", barrier.wait()).await.expect("the wait succeeds");
        theirs.lift().await.expect("lifting twice succeeds");
    }

    theirs.set().await.expect("set");
    let start = Instant::now();
    assert_fails(theirs.wait_for(SHORT_TIMEOUT).await, ErrorKind::TimedOut);
    assert!(start.elapsed() >= SHORT_TIMEOUT);
    theirs.lift().await.expect("lifted");
}

async fn barrier_waiters_survive_a_server_restart(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
    coordinators[0].barrier("one").set().await.expect("set");
    let mut waiting = coordinators.each_ref().map(spawn_barrier_wait);
    assert_pending("the barrier is set", coordinators[1].barrier("one").wait()).await;
    fixture.service.restart().await;
    let [first, second] = coordinators.each_ref().map(|coordinator| coordinator.barrier("one"));
    assert!(retry_on(&[ErrorKind::Unavailable], "the barrier is still set", || first.is_set()).await);
    assert_still_waiting(&mut waiting);
    retry_on(&[ErrorKind::Unavailable], "the barrier is lifted", || second.lift()).await;
    expect_all_unblocked(waiting).await;
}

async fn lifting_a_barrier_wakes_all_waiters(fixture: Fixture) {
    const WAITERS: usize = 100;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.direct_coordinator().await];
    coordinators[0].barrier("one").set().await.expect("set");
    let mut waiting: Vec<_> = coordinators.iter().cycle().take(WAITERS).map(spawn_barrier_wait).collect();
    assert_pending("the barrier is set", coordinators[1].barrier("one").wait()).await;
    assert_still_waiting(&mut waiting);
    coordinators[2].barrier("one").lift().await.expect("lifted");
    expect_all_unblocked(waiting).await;
}

/// Rewrites the current value ten times, so that only the version changes.
async fn touch_repeatedly(session: &Arc<dyn Session>, path: &KeyPath) {
    let read = async || session.read(path).await.expect("read");
    // A latch's waiter may still be writing the initial count.
    wait_until("the register exists", async || read().await.is_some()).await;
    for _ in 0..10 {
        let seen = read().await.expect("the register exists");
        let write = RegisterWrite { value: seen.value, if_version: Some(seen.version), if_held: None };
        session.write(path, write).await.expect("written");
        sleep(Duration::from_millis(5)).await;
    }
}

async fn barrier_waiters_ignore_spurious_wake_ups(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let foreign_client = fixture.direct_session().await;
    let barrier = coordinator.barrier("one");
    barrier.set().await.expect("set");
    let mut waiting = spawn_barrier_wait(&coordinator);
    touch_repeatedly(&foreign_client, &fixture.path_of(KeyKind::Barrier, "one")).await;
    assert_pending("the barrier is set", barrier.wait()).await;
    assert_still_waiting([&mut waiting]);
    barrier.lift().await.expect("lifted");
    expect_all_unblocked([waiting]).await;
}

async fn an_unused_latch_starts_at_its_full_count(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let latch = coordinator.latch("one", 2);
    assert_eq!(latch.count().await.expect("read"), 2);
    assert!(!is_written(&fixture, KeyKind::Latch).await, "nothing is written");
    assert_fails(latch.wait_for(Duration::ZERO).await, ErrorKind::TimedOut);

    let mut waiting = spawn_latch_wait(&coordinator, 2);
    assert_pending("the count is full", latch.wait()).await;

    let theirs = other.latch("one", 2);
    assert_eq!(theirs.count_down().await.expect("counted"), 1);
    assert_pending("the count is 1", latch.wait()).await;
    assert_still_waiting([&mut waiting]);

    assert_eq!(theirs.count_down().await.expect("counted"), 0);
    expect_all_unblocked([waiting]).await;

    assert_eq!(theirs.count_down().await.expect("counted"), 0, "the count stays at zero");
    soon("at once", latch.wait()).await.expect("the wait succeeds");
    latch.wait_for(Duration::ZERO).await.expect("answered");
    assert_eq!(latch.count().await.expect("read"), 0);
}

async fn latch_waiters_survive_a_server_restart(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
    assert_eq!(coordinators[0].latch("one", 2).count_down().await.expect("counted"), 1);
    let mut waiting = coordinators.each_ref().map(|coordinator| spawn_latch_wait(coordinator, 2));
    assert_pending("the count is 1", coordinators[1].latch("one", 2).wait()).await;
    fixture.service.restart().await;
    let [first, second] = coordinators.each_ref().map(|coordinator| coordinator.latch("one", 2));
    assert_eq!(retry_on(&[ErrorKind::Unavailable], "the count is still 1", || first.count()).await, 1);
    assert_still_waiting(&mut waiting);
    assert_eq!(retry_on(&[ErrorKind::Unavailable], "counted", || second.count_down()).await, 0);
    expect_all_unblocked(waiting).await;
}

async fn concurrent_count_downs_are_each_applied_once(fixture: Fixture) {
    const COUNT: u32 = 60;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.direct_coordinator().await];
    let mut waiting: Vec<_> = coordinators
        .iter()
        .cycle()
        .take(30)
        .map(|coordinator| spawn_latch_wait(coordinator, COUNT))
        .collect();
    let counting = coordinators.iter().cycle().take(COUNT as usize - 1).map(|coordinator| {
        let latch = coordinator.latch("one", COUNT);
        async move { latch.count_down().await.expect("counted") }
    });
    let mut left = soon("all have counted", join_all(counting)).await;
    left.sort_unstable();
    assert!(left.into_iter().eq(1..COUNT), "each count was counted once");
    assert_pending("the count is 1", coordinators[0].latch("one", COUNT).wait()).await;
    assert_still_waiting(&mut waiting);
    assert_eq!(coordinators[1].latch("one", COUNT).count_down().await.expect("counted"), 0);
    expect_all_unblocked(waiting).await;
}

async fn latch_waiters_ignore_spurious_wake_ups(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let foreign_client = fixture.direct_session().await;
    let latch = coordinator.latch("one", 1);
    assert_fails(latch.wait_for(Duration::ZERO).await, ErrorKind::TimedOut);
    let mut waiting = spawn_latch_wait(&coordinator, 1);
    assert_pending("the count is 1", latch.wait()).await;
    touch_repeatedly(&foreign_client, &fixture.path_of(KeyKind::Latch, "one")).await;
    assert_pending("the count is 1", latch.wait()).await;
    assert_still_waiting([&mut waiting]);
    assert_eq!(latch.count_down().await.expect("counted"), 0);
    expect_all_unblocked([waiting]).await;
}

async fn waiters_survive_disconnects_and_session_expiry(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;

    other.barrier("one").set().await.expect("set");
    let mut barrier = spawn_barrier_wait(&coordinator);
    let mut latch = spawn_latch_wait(&coordinator, 1);
    assert_pending("the barrier is set", coordinator.barrier("one").wait()).await;

    fixture.expire(&coordinator).await;
    sleep(Duration::from_millis(50)).await;
    fixture.service.cut().await;
    let mut begun_meanwhile = [spawn_barrier_wait(&coordinator), spawn_latch_wait(&coordinator, 1)];

    // Let the second session expire too, so that the waiters continue in a third session.
    sleep(fixture.longer_than_the_ttl()).await;
    assert_still_waiting([&mut barrier, &mut latch]);
    assert_still_waiting(&mut begun_meanwhile);
    assert_fails(
        coordinator.barrier("one").wait_for(Duration::from_millis(100)).await,
        ErrorKind::Unavailable,
    );

    other.barrier("one").lift().await.expect("lifted");
    other.latch("one", 1).count_down().await.expect("counted");
    fixture.service.heal().await;
    expect_all_unblocked([barrier, latch].into_iter().chain(begun_meanwhile)).await;
}

async fn zero_or_mismatched_latch_counts_are_rejected(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;

    let refused = async |latch: CountDownLatch, kind: ErrorKind| {
        assert_fails_for(latch.count().await, kind, "one");
        assert_fails_for(latch.count_down().await, kind, "one");
        assert_fails_for(latch.wait().await, kind, "one");
        assert_fails_for(latch.wait_for(Duration::from_secs(9)).await, kind, "one");
        assert_fails_for(latch.reset().await, kind, "one");
    };
    let written = || is_written(&fixture, KeyKind::Latch);

    refused(coordinator.latch("one", 0), ErrorKind::InvalidArgument).await;
    assert!(!written().await, "nothing is written");

    let mut waiting = spawn_latch_wait(&coordinator, 2);
    wait_until("the first waiter creates the latch", written).await;
    assert_pending("the count is full", coordinator.latch("one", 2).wait()).await;

    refused(other.latch("one", 3), ErrorKind::Mismatch).await;
    assert_eq!(coordinator.latch("one", 2).count().await.expect("read"), 2, "the count is unchanged");
    assert_still_waiting([&mut waiting]);
    waiting.abort();
}

async fn a_latch_can_be_reset_and_reused(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let latch = other.latch("one", 1);
    assert!(!latch.reset().await.expect("answered"), "the latch is unused");

    for _ in 0..20 {
        let waiting = [
            spawn_latch_wait(&coordinator, 1),
            spawn_latch_wait(&coordinator, 1),
            spawn_latch_wait(&other, 1),
        ];
        // A waiter may join this round or the next, but must not wait forever.
        assert_eq!(latch.count_down().await.expect("counted"), 0);
        assert!(latch.reset().await.expect("answered"), "the count was zero");
        assert_eq!(latch.count().await.expect("read"), 1);
        assert!(!latch.reset().await.expect("answered"), "the count is 1");

        assert_eq!(latch.count_down().await.expect("counted"), 0);
        expect_all_unblocked(waiting).await;
        assert!(latch.reset().await.expect("answered"));
    }

    // A waiter notices the end of its round, even if the next round has begun before its next read.
    let (coordinator, counts) = fixture.counting_coordinator().await;
    let waiting = spawn_latch_wait(&coordinator, 1);
    wait_until("the waiter has read the latch", async || counts.register_waits() > 0).await;

    fixture.service.cut().await;
    latch.count_down().await.expect("counted");
    assert!(latch.reset().await.expect("answered"));
    fixture.service.heal().await;

    expect_all_unblocked([waiting]).await;
    assert_eq!(latch.count().await.expect("read"), 1);
}

async fn a_cancelled_count_down_is_applied_at_most_once(fixture: Fixture) {
    const COUNT: u32 = 1_000_000;
    let coordinator = fixture.coordinator().await;
    let latch = coordinator.latch("one", COUNT);
    let poll_interval = Duration::from_micros(300);

    let mut before = COUNT;
    for polls in poll_counts() {
        let finished = poll_times(latch.count_down(), polls, poll_interval).await;
        let after = latch.count_down().await.expect("counted");
        assert!(
            (before - 2..=before - 1).contains(&after),
            "{after} after {before}, dropped after {polls} polls"
        );

        if let Some(left) = finished {
            assert_eq!((left.expect("counted"), after), (before - 1, before - 2));
            break;
        }

        sleep(poll_interval * 10).await;
        assert_eq!(latch.count().await.expect("read"), after, "no late update is applied");
        before = after;
    }

    // Dropping a `wait` future does not change the latch.
    for polls in 1..30 {
        assert!(poll_times(latch.wait(), polls, poll_interval).await.is_none());
    }
    assert_eq!(latch.count().await.expect("read"), before - 2);
}

async fn the_latch_count_stays_correct_despite_lost_replies(fixture: Fixture) {
    const COUNT: u32 = 10_000;
    let fixture = fixture.with_disconnects();
    let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
    let healthy = fixture.direct_coordinator().await;
    let latches = coordinators.each_ref().map(|coordinator| coordinator.latch("one", COUNT));
    let mut updates = UpdateTally::default();
    for _ in 0..3 {
        let cut_after = Duration::from_millis(2);
        updates.run_with_lost_replies(&fixture, cut_after, &latches, CountDownLatch::count_down).await;
    }
    let left = healthy.latch("one", COUNT).count_down().await.expect("counted");
    updates.assert_consistent_with((COUNT - left - 1).into());
}

async fn waiters_fail_with_closed_on_shutdown(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    coordinator.barrier("one").set().await.expect("set");
    let waiting = [spawn_barrier_wait(&coordinator), spawn_latch_wait(&coordinator, 1)];
    assert_pending("the count is full", coordinator.latch("one", 1).wait()).await;
    soon("the shutdown finishes", coordinator.shutdown(TEST_TIMEOUT)).await.expect("nothing is held");
    for waiting in waiting {
        assert_fails(joined("the wait ends", waiting).await, ErrorKind::Closed);
    }
    assert_fails(coordinator.barrier("one").set().await, ErrorKind::Closed);
    assert_fails(coordinator.latch("one", 1).count_down().await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}

async fn foreign_data_and_bad_names_are_errors(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let foreign_client = fixture.direct_session().await;

    let refused = async |barrier: Barrier, latch: CountDownLatch, kind: ErrorKind| {
        assert_fails_for(barrier.set().await, kind, barrier.name());
        assert_fails_for(barrier.lift().await, kind, barrier.name());
        assert_fails_for(barrier.is_set().await, kind, barrier.name());
        assert_fails_for(barrier.wait().await, kind, barrier.name());
        assert_fails_for(latch.count().await, kind, barrier.name());
        assert_fails_for(latch.count_down().await, kind, barrier.name());
        assert_fails_for(latch.wait().await, kind, barrier.name());
        assert_fails_for(latch.reset().await, kind, barrier.name());
    };

    for name in ["", "a\0", &"x".repeat(256)] {
        refused(coordinator.barrier(name), coordinator.latch(name, 1), ErrorKind::InvalidName).await;
    }

    for foreign in [&b"set"[..], b"leasehold/1 0:1\nround=0", b"\xff\n"] {
        for kind in [KeyKind::Barrier, KeyKind::Latch] {
            write_raw(&foreign_client, &fixture.path_of(kind, "one"), foreign).await;
        }
        soon("the foreign data is visible", async {
            while coordinator.barrier("one").is_set().await.is_ok()
                || coordinator.latch("one", 1).count().await.is_ok()
            {}
        })
        .await;
        refused(coordinator.barrier("one"), coordinator.latch("one", 1), ErrorKind::Corrupt).await;
    }
}
