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
use crate::recipes::common::UpdateTally;

table! {
    a_barrier_that_was_never_set [60]
    a_barrier_is_set_and_lifted
    a_restart_while_waiting_at_a_barrier [61]
    many_wait_at_a_barrier [62]
    spurious_wake_ups_at_a_barrier [64]
    an_unused_latch_starts_at_its_full_count [60]
    a_restart_while_waiting_for_a_latch [61]
    many_count_a_latch_down [62]
    spurious_wake_ups_at_a_latch [64]
    waits_outlast_cuts_and_lost_sessions
    disagreeing_counts_are_refused
    a_latch_is_used_again
    a_dropped_count_is_counted_at_most_once
    a_latch_is_exact_over_lost_replies
    a_shutdown_ends_the_waits
    foreign_data_and_bad_names_are_errors
}

type Wait = JoinHandle<Result<(), leasehold_core::Error>>;

fn spawn_barrier_wait(node: &Coordinator) -> Wait {
    let barrier = node.barrier("one");
    spawn(async move { barrier.wait().await })
}

fn spawn_latch_wait(node: &Coordinator, count: u32) -> Wait {
    let latch = node.latch("one", count);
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

async fn expect_waits_end(waiting: impl IntoIterator<Item = Wait>) {
    for waiting in waiting {
        joined("the waiter goes on", waiting).await.expect("the wait succeeds");
    }
}

async fn is_written(fixture: &Fixture, kind: KeyKind) -> bool {
    !fixture.service.list_keys(fixture.path_of(kind, "one").as_str()).await.is_empty()
}

async fn a_barrier_that_was_never_set(fixture: Fixture) {
    let node = fixture.node().await;
    let barrier = node.barrier("one");
    assert!(!barrier.is_set().await.expect("read"));
    soon("the barrier is open", barrier.wait()).await.expect("the wait succeeds");
    barrier.wait_for(Duration::ZERO).await.expect("answered");
    barrier.lift().await.expect("there is nothing to lift");
    assert!(!is_written(&fixture, KeyKind::Barrier).await, "nothing is written");
}

async fn a_barrier_is_set_and_lifted(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.direct_node().await;
    let barrier = node.barrier("one");
    let theirs = other.barrier("one");

    for _ in 0..3 {
        theirs.set().await.expect("set");
        theirs.set().await.expect("setting twice succeeds");
        soon("the barrier is seen as set", async { while !barrier.is_set().await.expect("read") {} }).await;

        let mut waiting = spawn_barrier_wait(&node);
        assert_pending("the barrier is set", barrier.wait()).await;
        assert_fails(barrier.wait_for(Duration::ZERO).await, ErrorKind::TimedOut);
        assert_still_waiting([&mut waiting]);

        theirs.lift().await.expect("lifted");
        expect_waits_end([waiting]).await;
        soon("the barrier is open", barrier.wait()).await.expect("the wait succeeds");
        theirs.lift().await.expect("lifting twice succeeds");
    }

    theirs.set().await.expect("set");
    let start = Instant::now();
    assert_fails(theirs.wait_for(SHORT_TIMEOUT).await, ErrorKind::TimedOut);
    assert!(start.elapsed() >= SHORT_TIMEOUT);
    theirs.lift().await.expect("lifted");
}

async fn a_restart_while_waiting_at_a_barrier(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let nodes = [fixture.node().await, fixture.node().await];
    nodes[0].barrier("one").set().await.expect("set");
    let mut waiting = nodes.each_ref().map(spawn_barrier_wait);
    assert_pending("the barrier is set", nodes[1].barrier("one").wait()).await;
    fixture.service.restart().await;
    let [first, second] = nodes.each_ref().map(|node| node.barrier("one"));
    assert!(retry_on(&[ErrorKind::Unavailable], "the barrier is still set", || first.is_set()).await);
    assert_still_waiting(&mut waiting);
    retry_on(&[ErrorKind::Unavailable], "the barrier is lifted", || second.lift()).await;
    expect_waits_end(waiting).await;
}

async fn many_wait_at_a_barrier(fixture: Fixture) {
    const WAITERS: usize = 100;
    let nodes = [fixture.node().await, fixture.node().await, fixture.direct_node().await];
    nodes[0].barrier("one").set().await.expect("set");
    let mut waiting: Vec<_> = nodes.iter().cycle().take(WAITERS).map(spawn_barrier_wait).collect();
    assert_pending("the barrier is set", nodes[1].barrier("one").wait()).await;
    assert_still_waiting(&mut waiting);
    nodes[2].barrier("one").lift().await.expect("lifted");
    expect_waits_end(waiting).await;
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

async fn spurious_wake_ups_at_a_barrier(fixture: Fixture) {
    let node = fixture.node().await;
    let foreign_client = fixture.direct_session().await;
    let barrier = node.barrier("one");
    barrier.set().await.expect("set");
    let mut waiting = spawn_barrier_wait(&node);
    touch_repeatedly(&foreign_client, &fixture.path_of(KeyKind::Barrier, "one")).await;
    assert_pending("the barrier is set", barrier.wait()).await;
    assert_still_waiting([&mut waiting]);
    barrier.lift().await.expect("lifted");
    expect_waits_end([waiting]).await;
}

async fn an_unused_latch_starts_at_its_full_count(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.direct_node().await;
    let latch = node.latch("one", 2);
    assert_eq!(latch.count().await.expect("read"), 2);
    assert!(!is_written(&fixture, KeyKind::Latch).await, "nothing is written");
    assert_fails(latch.wait_for(Duration::ZERO).await, ErrorKind::TimedOut);

    let mut waiting = spawn_latch_wait(&node, 2);
    assert_pending("the count is full", latch.wait()).await;

    let theirs = other.latch("one", 2);
    assert_eq!(theirs.count_down().await.expect("counted"), 1);
    assert_pending("the count is 1", latch.wait()).await;
    assert_still_waiting([&mut waiting]);

    assert_eq!(theirs.count_down().await.expect("counted"), 0);
    expect_waits_end([waiting]).await;

    assert_eq!(theirs.count_down().await.expect("counted"), 0, "the count stays at zero");
    soon("at once", latch.wait()).await.expect("the wait succeeds");
    latch.wait_for(Duration::ZERO).await.expect("answered");
    assert_eq!(latch.count().await.expect("read"), 0);
}

async fn a_restart_while_waiting_for_a_latch(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let nodes = [fixture.node().await, fixture.node().await];
    assert_eq!(nodes[0].latch("one", 2).count_down().await.expect("counted"), 1);
    let mut waiting = nodes.each_ref().map(|node| spawn_latch_wait(node, 2));
    assert_pending("the count is 1", nodes[1].latch("one", 2).wait()).await;
    fixture.service.restart().await;
    let [first, second] = nodes.each_ref().map(|node| node.latch("one", 2));
    assert_eq!(retry_on(&[ErrorKind::Unavailable], "the count is still 1", || first.count()).await, 1);
    assert_still_waiting(&mut waiting);
    assert_eq!(retry_on(&[ErrorKind::Unavailable], "counted", || second.count_down()).await, 0);
    expect_waits_end(waiting).await;
}

async fn many_count_a_latch_down(fixture: Fixture) {
    const COUNT: u32 = 60;
    let nodes = [fixture.node().await, fixture.node().await, fixture.direct_node().await];
    let mut waiting: Vec<_> =
        nodes.iter().cycle().take(30).map(|node| spawn_latch_wait(node, COUNT)).collect();
    let counting = nodes.iter().cycle().take(COUNT as usize - 1).map(|node| {
        let latch = node.latch("one", COUNT);
        async move { latch.count_down().await.expect("counted") }
    });
    let mut left = soon("all have counted", join_all(counting)).await;
    left.sort_unstable();
    assert!(left.into_iter().eq(1..COUNT), "each count was counted once");
    assert_pending("the count is 1", nodes[0].latch("one", COUNT).wait()).await;
    assert_still_waiting(&mut waiting);
    assert_eq!(nodes[1].latch("one", COUNT).count_down().await.expect("counted"), 0);
    expect_waits_end(waiting).await;
}

async fn spurious_wake_ups_at_a_latch(fixture: Fixture) {
    let node = fixture.node().await;
    let foreign_client = fixture.direct_session().await;
    let latch = node.latch("one", 1);
    assert_fails(latch.wait_for(Duration::ZERO).await, ErrorKind::TimedOut);
    let mut waiting = spawn_latch_wait(&node, 1);
    assert_pending("the count is 1", latch.wait()).await;
    touch_repeatedly(&foreign_client, &fixture.path_of(KeyKind::Latch, "one")).await;
    assert_pending("the count is 1", latch.wait()).await;
    assert_still_waiting([&mut waiting]);
    assert_eq!(latch.count_down().await.expect("counted"), 0);
    expect_waits_end([waiting]).await;
}

async fn waits_outlast_cuts_and_lost_sessions(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let node = fixture.node().await;
    let other = fixture.direct_node().await;

    other.barrier("one").set().await.expect("set");
    let mut barrier = spawn_barrier_wait(&node);
    let mut latch = spawn_latch_wait(&node, 1);
    assert_pending("the barrier is set", node.barrier("one").wait()).await;

    fixture.expire(&node).await;
    sleep(Duration::from_millis(50)).await;
    fixture.service.cut().await;
    let mut begun_meanwhile = [spawn_barrier_wait(&node), spawn_latch_wait(&node, 1)];

    // Let the second session expire too, so that the waiters continue in a third session.
    sleep(fixture.longer_than_the_ttl()).await;
    assert_still_waiting([&mut barrier, &mut latch]);
    assert_still_waiting(&mut begun_meanwhile);
    assert_fails(node.barrier("one").wait_for(Duration::from_millis(100)).await, ErrorKind::Unavailable);

    other.barrier("one").lift().await.expect("lifted");
    other.latch("one", 1).count_down().await.expect("counted");
    fixture.service.heal().await;
    expect_waits_end([barrier, latch].into_iter().chain(begun_meanwhile)).await;
}

async fn disagreeing_counts_are_refused(fixture: Fixture) {
    let node = fixture.node().await;
    let other = fixture.node().await;

    let refused = async |latch: CountDownLatch, kind: ErrorKind| {
        assert_fails_for(latch.count().await, kind, "one");
        assert_fails_for(latch.count_down().await, kind, "one");
        assert_fails_for(latch.wait().await, kind, "one");
        assert_fails_for(latch.wait_for(Duration::from_secs(9)).await, kind, "one");
        assert_fails_for(latch.reset().await, kind, "one");
    };
    let written = || is_written(&fixture, KeyKind::Latch);

    refused(node.latch("one", 0), ErrorKind::InvalidArgument).await;
    assert!(!written().await, "nothing is written");

    let mut waiting = spawn_latch_wait(&node, 2);
    wait_until("the first waiter creates the latch", written).await;
    assert_pending("the count is full", node.latch("one", 2).wait()).await;

    refused(other.latch("one", 3), ErrorKind::Mismatch).await;
    assert_eq!(node.latch("one", 2).count().await.expect("read"), 2, "the count is unchanged");
    assert_still_waiting([&mut waiting]);
    waiting.abort();
}

async fn a_latch_is_used_again(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let other = fixture.direct_node().await;
    let latch = other.latch("one", 1);
    assert!(!latch.reset().await.expect("answered"), "the latch is unused");

    for _ in 0..20 {
        let waiting = [spawn_latch_wait(&node, 1), spawn_latch_wait(&node, 1), spawn_latch_wait(&other, 1)];
        // A waiter may join this round or the next, but must not wait forever.
        assert_eq!(latch.count_down().await.expect("counted"), 0);
        assert!(latch.reset().await.expect("answered"), "the count was zero");
        assert_eq!(latch.count().await.expect("read"), 1);
        assert!(!latch.reset().await.expect("answered"), "the count is 1");

        assert_eq!(latch.count_down().await.expect("counted"), 0);
        expect_waits_end(waiting).await;
        assert!(latch.reset().await.expect("answered"));
    }

    // A waiter notices the end of its round, even if the next round has begun before its next read.
    let (node, counts) = fixture.counting_node().await;
    let waiting = spawn_latch_wait(&node, 1);
    wait_until("the waiter has read the latch", async || counts.register_waits() > 0).await;

    fixture.service.cut().await;
    latch.count_down().await.expect("counted");
    assert!(latch.reset().await.expect("answered"));
    fixture.service.heal().await;

    expect_waits_end([waiting]).await;
    assert_eq!(latch.count().await.expect("read"), 1);
}

async fn a_dropped_count_is_counted_at_most_once(fixture: Fixture) {
    const COUNT: u32 = 1_000_000;
    let node = fixture.node().await;
    let latch = node.latch("one", COUNT);
    let pace = Duration::from_micros(300);

    let mut before = COUNT;
    for polls in poll_counts() {
        let finished = poll_times(latch.count_down(), polls, pace).await;
        let after = latch.count_down().await.expect("counted");
        assert!(
            (before - 2..=before - 1).contains(&after),
            "{after} after {before}, dropped after {polls} polls"
        );

        if let Some(left) = finished {
            assert_eq!((left.expect("counted"), after), (before - 1, before - 2));
            break;
        }

        sleep(pace * 10).await;
        assert_eq!(latch.count().await.expect("read"), after, "no late update is applied");
        before = after;
    }

    // Dropping a `wait` future does not change the latch.
    for polls in 1..30 {
        assert!(poll_times(latch.wait(), polls, pace).await.is_none());
    }
    assert_eq!(latch.count().await.expect("read"), before - 2);
}

async fn a_latch_is_exact_over_lost_replies(fixture: Fixture) {
    const COUNT: u32 = 10_000;
    let fixture = fixture.with_cuts();
    let nodes = [fixture.node().await, fixture.node().await];
    let sound = fixture.direct_node().await;
    let latches = nodes.each_ref().map(|node| node.latch("one", COUNT));
    let mut updates = UpdateTally::default();
    for _ in 0..3 {
        let cut_after = Duration::from_millis(2);
        updates.run_over_lost_replies(&fixture, cut_after, &latches, CountDownLatch::count_down).await;
    }
    let left = sound.latch("one", COUNT).count_down().await.expect("counted");
    updates.assert_explains((COUNT - left - 1).into());
}

async fn a_shutdown_ends_the_waits(fixture: Fixture) {
    let node = fixture.node().await;
    node.barrier("one").set().await.expect("set");
    let waiting = [spawn_barrier_wait(&node), spawn_latch_wait(&node, 1)];
    assert_pending("the count is full", node.latch("one", 1).wait()).await;
    soon("the shutdown ends", node.shutdown(TEST_TIMEOUT)).await.expect("nothing is held");
    for waiting in waiting {
        assert_fails(joined("the wait ends", waiting).await, ErrorKind::Closed);
    }
    assert_fails(node.barrier("one").set().await, ErrorKind::Closed);
    assert_fails(node.latch("one", 1).count_down().await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}

async fn foreign_data_and_bad_names_are_errors(fixture: Fixture) {
    let node = fixture.node().await;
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
        refused(node.barrier(name), node.latch(name, 1), ErrorKind::InvalidName).await;
    }

    for foreign in [&b"set"[..], b"leasehold/1 0:1\nround=0", b"\xff\n"] {
        for kind in [KeyKind::Barrier, KeyKind::Latch] {
            write_raw(&foreign_client, &fixture.path_of(kind, "one"), foreign).await;
        }
        soon("the foreign data is visible", async {
            while node.barrier("one").is_set().await.is_ok() || node.latch("one", 1).count().await.is_ok() {}
        })
        .await;
        refused(node.barrier("one"), node.latch("one", 1), ErrorKind::Corrupt).await;
    }
}
