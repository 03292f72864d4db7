//! The conformance suite of the barrier and the count-down latch.
//!
//! The cases cover:
//!
//! * Setting and lifting a barrier, and waiting on a barrier or latch that does not exist yet.
//! * Server crashes, cuts, lost sessions and shutdown while clients wait.
//! * Many clients, and spurious wake-ups.
//! * Reuse of a latch: a reset misses no waiter.
//! * Exact counts despite lost replies and cancellation at every poll.
//! * Errors for mismatched counts, foreign data and invalid names.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use leasehold_core::{
    Barrier, Coordinator, CountDownLatch, ErrorKind, KeyPath, Kind, RegisterWrite, Session,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::table;
use crate::contract::TestService;
use crate::fixture::{Fixture, SHORT_TIMEOUT, TEST_TIMEOUT, assert_pending, soon, spawn};
use crate::polls::{poll_counts, poll_times};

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

fn spawn_barrier_wait(node: &Coordinator) -> JoinHandle<Result<(), leasehold_core::Error>> {
    let barrier = node.barrier("one");
    spawn(async move { barrier.wait().await })
}

fn spawn_latch_wait(node: &Coordinator, count: u32) -> JoinHandle<Result<(), leasehold_core::Error>> {
    let latch = node.latch("one", count);
    spawn(async move { latch.wait().await })
}

/// Panics with the result of any wait that has ended.
fn assert_still_waiting<'a>(
    waiting: impl IntoIterator<Item = &'a mut JoinHandle<Result<(), leasehold_core::Error>>>,
) {
    for waiting in waiting {
        if let Some(ended) = waiting.now_or_never() {
            panic!("the wait is over: {ended:?}");
        }
    }
}

async fn expect_wait_ends(waiting: JoinHandle<Result<(), leasehold_core::Error>>) {
    soon("the waiter goes on", waiting).await.expect("no panic").expect("the wait succeeds");
}

/// Retries an operation while the service is unavailable, for example during a restart.
async fn retry_unavailable<H, T, F>(what: &str, handle: H, operation: impl Fn(H) -> F + Sync) -> T
where
    H: Clone + Send + Sync,
    T: Send,
    F: Future<Output = Result<T, leasehold_core::Error>> + Send,
{
    soon(what, async {
        loop {
            match operation(handle.clone()).await {
                Ok(done) => return done,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
            }
        }
    })
    .await
}

async fn a_barrier_that_was_never_set(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let node = fixture.node().await;
    let barrier = node.barrier("one");
    assert!(!barrier.is_set().await.expect("read"));
    soon("the barrier is open", barrier.wait()).await.expect("the wait succeeds");
    assert!(barrier.wait_for(Duration::ZERO).await.expect("answered"));
    barrier.lift().await.expect("there is nothing to lift");
    assert!(
        fixture.service.list_keys(fixture.path_of(Kind::Barrier, "one").as_str()).await.is_empty(),
        "nothing is written"
    );
}

async fn a_barrier_is_set_and_lifted(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.direct_node().await);
    let (barrier, theirs) = (node.barrier("one"), other.barrier("one"));
    for _ in 0..3 {
        theirs.set().await.expect("set");
        theirs.set().await.expect("setting twice succeeds");
        soon("the barrier is seen as set", async { while !barrier.is_set().await.expect("read") {} }).await;
        let mut waiting = spawn_barrier_wait(&node);
        assert_pending("the barrier is set", barrier.wait()).await;
        assert!(!barrier.wait_for(Duration::ZERO).await.expect("answered"));
        assert_still_waiting([&mut waiting]);
        theirs.lift().await.expect("lifted");
        expect_wait_ends(waiting).await;
        soon("the barrier is open", barrier.wait()).await.expect("the wait succeeds");
        theirs.lift().await.expect("lifting twice succeeds");
    }
    theirs.set().await.expect("set");
    let start = Instant::now();
    assert!(!theirs.wait_for(SHORT_TIMEOUT).await.expect("answered"));
    assert!(start.elapsed() >= SHORT_TIMEOUT);
    theirs.lift().await.expect("lifted");
}

async fn a_restart_while_waiting_at_a_barrier(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_cuts();
    let nodes = [fixture.node().await, fixture.node().await];
    nodes[0].barrier("one").set().await.expect("set");
    let mut waiting = nodes.each_ref().map(spawn_barrier_wait);
    assert_pending("the barrier is set", nodes[1].barrier("one").wait()).await;
    service.restart().await;
    assert!(
        retry_unavailable("the barrier is still set", nodes[0].barrier("one"), |it| async move {
            it.is_set().await
        })
        .await
    );
    assert_still_waiting(&mut waiting);
    retry_unavailable("the barrier is lifted", nodes[1].barrier("one"), |it| async move { it.lift().await })
        .await;
    for waiting in waiting {
        expect_wait_ends(waiting).await;
    }
}

async fn many_wait_at_a_barrier(service: Arc<dyn TestService>) {
    const WAITERS: usize = 100;
    let fixture = Fixture::new(&service);
    let nodes = [fixture.node().await, fixture.node().await, fixture.direct_node().await];
    nodes[0].barrier("one").set().await.expect("set");
    let mut waiting: Vec<_> = nodes.iter().cycle().take(WAITERS).map(spawn_barrier_wait).collect();
    assert_pending("the barrier is set", nodes[1].barrier("one").wait()).await;
    assert_still_waiting(&mut waiting);
    nodes[2].barrier("one").lift().await.expect("lifted");
    for waiting in waiting {
        expect_wait_ends(waiting).await;
    }
}

/// Rewrites the current value, so that only the version changes. First waits until the register
/// exists, because a latch's waiter may still be writing the initial count.
async fn touch(session: &Arc<dyn Session>, path: &KeyPath) {
    let there = async {
        loop {
            match session.read(path).await.expect("read") {
                Some(seen) => break seen,
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let seen = soon("the register exists", there).await;
    let write = RegisterWrite { value: seen.value, if_version: Some(seen.version), if_held: None };
    session.write(path, write).await.expect("written");
}

async fn spurious_wake_ups_at_a_barrier(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, foreign_client) = (fixture.node().await, fixture.raw_session().await);
    let barrier = node.barrier("one");
    barrier.set().await.expect("set");
    let mut waiting = spawn_barrier_wait(&node);
    for _ in 0..10 {
        touch(&foreign_client, &fixture.path_of(Kind::Barrier, "one")).await;
        sleep(Duration::from_millis(5)).await;
    }
    assert_pending("the barrier is set", barrier.wait()).await;
    assert_still_waiting([&mut waiting]);
    barrier.lift().await.expect("lifted");
    expect_wait_ends(waiting).await;
}

async fn an_unused_latch_starts_at_its_full_count(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.direct_node().await);
    let latch = node.latch("one", 2);
    assert_eq!(latch.count().await.expect("read"), 2);
    assert!(
        fixture.service.list_keys(fixture.path_of(Kind::Latch, "one").as_str()).await.is_empty(),
        "nothing is written"
    );
    assert!(!latch.wait_for(Duration::ZERO).await.expect("answered"));
    let mut waiting = spawn_latch_wait(&node, 2);
    assert_pending("the count is full", latch.wait()).await;
    let theirs = other.latch("one", 2);
    assert_eq!(theirs.count_down().await.expect("counted"), 1);
    assert_pending("the count is 1", latch.wait()).await;
    assert_still_waiting([&mut waiting]);
    assert_eq!(theirs.count_down().await.expect("counted"), 0);
    expect_wait_ends(waiting).await;
    assert_eq!(theirs.count_down().await.expect("counted"), 0, "the count stays at zero");
    soon("at once", latch.wait()).await.expect("the wait succeeds");
    assert!(latch.wait_for(Duration::ZERO).await.expect("answered"));
    assert_eq!(latch.count().await.expect("read"), 0);
}

async fn a_restart_while_waiting_for_a_latch(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_cuts();
    let nodes = [fixture.node().await, fixture.node().await];
    assert_eq!(nodes[0].latch("one", 2).count_down().await.expect("counted"), 1);
    let mut waiting = nodes.each_ref().map(|node| spawn_latch_wait(node, 2));
    assert_pending("the count is 1", nodes[1].latch("one", 2).wait()).await;
    service.restart().await;
    assert_eq!(
        retry_unavailable(
            "the count is still 1",
            nodes[0].latch("one", 2),
            |it| async move { it.count().await }
        )
        .await,
        1
    );
    assert_still_waiting(&mut waiting);
    assert_eq!(
        retry_unavailable("counted", nodes[1].latch("one", 2), |it| async move { it.count_down().await })
            .await,
        0
    );
    for waiting in waiting {
        expect_wait_ends(waiting).await;
    }
}

async fn many_count_a_latch_down(service: Arc<dyn TestService>) {
    const COUNT: u32 = 60;
    let fixture = Fixture::new(&service);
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
    for waiting in waiting {
        expect_wait_ends(waiting).await;
    }
}

async fn spurious_wake_ups_at_a_latch(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, foreign_client) = (fixture.node().await, fixture.raw_session().await);
    let latch = node.latch("one", 1);
    let mut waiting = spawn_latch_wait(&node, 1);
    assert_pending("the count is 1", latch.wait()).await;
    for _ in 0..10 {
        touch(&foreign_client, &fixture.path_of(Kind::Latch, "one")).await;
        sleep(Duration::from_millis(5)).await;
    }
    assert_pending("the count is 1", latch.wait()).await;
    assert_still_waiting([&mut waiting]);
    assert_eq!(latch.count_down().await.expect("counted"), 0);
    expect_wait_ends(waiting).await;
}

async fn waits_outlast_cuts_and_lost_sessions(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_expiry();
    let (node, other) = (fixture.node().await, fixture.direct_node().await);
    other.barrier("one").set().await.expect("set");
    let (mut barrier, mut latch) = (spawn_barrier_wait(&node), spawn_latch_wait(&node, 1));
    assert_pending("the barrier is set", node.barrier("one").wait()).await;
    fixture.expire(&node).await;
    sleep(Duration::from_millis(50)).await;
    service.cut().await;
    let mut begun_meanwhile = [spawn_barrier_wait(&node), spawn_latch_wait(&node, 1)];
    // Let the second session expire too, so that the waits continue in a third session.
    sleep(fixture.longer_than_the_ttl()).await;
    assert_still_waiting([&mut barrier, &mut latch]);
    assert_still_waiting(&mut begun_meanwhile);
    let unreached = node.barrier("one").wait_for(Duration::from_millis(100)).await.expect_err("no reply");
    assert_eq!(unreached.kind(), ErrorKind::Unavailable, "{unreached}");
    other.barrier("one").lift().await.expect("lifted");
    other.latch("one", 1).count_down().await.expect("counted");
    service.heal().await;
    for waiting in [barrier, latch].into_iter().chain(begun_meanwhile) {
        expect_wait_ends(waiting).await;
    }
}

async fn disagreeing_counts_are_refused(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other) = (fixture.node().await, fixture.node().await);
    let refused = async |latch: CountDownLatch, kind: ErrorKind| {
        for error in [
            latch.count().await.expect_err("refused"),
            latch.count_down().await.expect_err("refused"),
            latch.wait().await.expect_err("refused"),
            latch.wait_for(Duration::from_secs(9)).await.expect_err("refused"),
            latch.reset().await.expect_err("refused"),
        ] {
            assert_eq!((error.kind(), error.name()), (kind, Some("one")), "{error}");
        }
    };
    let path = fixture.path_of(Kind::Latch, "one");
    let written = async || !fixture.service.list_keys(path.as_str()).await.is_empty();
    refused(node.latch("one", 0), ErrorKind::InvalidArgument).await;
    assert!(!written().await, "nothing is written");
    let mut waiting = spawn_latch_wait(&node, 2);
    soon("the first waiter creates the latch", async {
        while !written().await {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert_pending("the count is full", node.latch("one", 2).wait()).await;
    refused(other.latch("one", 3), ErrorKind::Mismatch).await;
    assert_eq!(node.latch("one", 2).count().await.expect("read"), 2, "the count is unchanged");
    assert_still_waiting([&mut waiting]);
    waiting.abort();
}

async fn a_latch_is_used_again(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_cuts();
    let (node, other) = (fixture.node().await, fixture.direct_node().await);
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
        for waiting in waiting {
            expect_wait_ends(waiting).await;
        }
        assert!(latch.reset().await.expect("answered"));
    }
    // A waiter notices the end of its round, even if the next round has begun before its next read.
    let (node, counts) = fixture.counting_node().await;
    let waiting = spawn_latch_wait(&node, 1);
    soon("the waiter has read the latch", async {
        while counts.register_waits() == 0 {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    service.cut().await;
    latch.count_down().await.expect("counted");
    assert!(latch.reset().await.expect("answered"));
    service.heal().await;
    expect_wait_ends(waiting).await;
    assert_eq!(latch.count().await.expect("read"), 1);
}

async fn a_dropped_count_is_counted_at_most_once(service: Arc<dyn TestService>) {
    const COUNT: u32 = 1_000_000;
    let fixture = Fixture::new(&service);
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
    // A dropped wait does not change the latch.
    for polls in 1..30 {
        assert!(poll_times(latch.wait(), polls, pace).await.is_none());
    }
    assert_eq!(latch.count().await.expect("read"), before - 2);
}

async fn a_latch_is_exact_over_lost_replies(service: Arc<dyn TestService>) {
    const COUNT: u32 = 10_000;
    let fixture = Fixture::new(&service).with_cuts();
    let (nodes, sound) = ([fixture.node().await, fixture.node().await], fixture.direct_node().await);
    let (mut counted, mut doubtful) = (0, 0);
    for _ in 0..3 {
        let healed = &AtomicBool::new(false);
        let counting = join_all(nodes.iter().map(|node| {
            let latch = node.latch("one", COUNT);
            async move {
                let mut outcomes = Vec::new();
                while !healed.load(Ordering::SeqCst) {
                    outcomes.push(latch.count_down().await);
                    sleep(Duration::from_millis(2)).await;
                }
                outcomes
            }
        }));
        let disturbance = async {
            sleep(Duration::from_millis(2)).await;
            service.cut_replies().await;
            sleep(service.ttl() / 20).await;
            service.heal().await;
            healed.store(true, Ordering::SeqCst);
        };
        let (outcomes, ()) = soon("all are answered", async { tokio::join!(counting, disturbance) }).await;
        for outcome in outcomes.concat() {
            match outcome {
                Ok(_) => counted += 1,
                Err(error) if error.kind() == ErrorKind::Indeterminate => doubtful += 1,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}"),
            }
        }
    }
    let left = sound.latch("one", COUNT).count_down().await.expect("counted");
    let done = COUNT - left - 1;
    assert!((counted..=counted + doubtful).contains(&done), "{done} of {counted} and {doubtful} in doubt");
}

async fn a_shutdown_ends_the_waits(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let node = fixture.node().await;
    node.barrier("one").set().await.expect("set");
    let waiting = [spawn_barrier_wait(&node), spawn_latch_wait(&node, 1)];
    assert_pending("the count is full", node.latch("one", 1).wait()).await;
    soon("the shutdown ends", node.shutdown(TEST_TIMEOUT)).await.expect("nothing is held");
    for waiting in waiting {
        let error = soon("the wait ends", waiting).await.expect("no panic").expect_err("closed");
        assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    }
    assert_eq!(node.barrier("one").set().await.expect_err("closed").kind(), ErrorKind::Closed);
    assert_eq!(node.latch("one", 1).count_down().await.expect_err("closed").kind(), ErrorKind::Closed);
    fixture.wait_until_empty().await;
}

async fn foreign_data_and_bad_names_are_errors(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, foreign_client) = (fixture.node().await, fixture.raw_session().await);
    let refused = async |barrier: Barrier, latch: CountDownLatch, kind: ErrorKind| {
        for error in [
            barrier.set().await.expect_err("refused"),
            barrier.lift().await.expect_err("refused"),
            barrier.is_set().await.expect_err("refused"),
            barrier.wait().await.expect_err("refused"),
            latch.count().await.expect_err("refused"),
            latch.count_down().await.expect_err("refused"),
            latch.wait().await.expect_err("refused"),
            latch.reset().await.expect_err("refused"),
        ] {
            assert_eq!((error.kind(), error.name()), (kind, Some(barrier.name())), "{error}");
        }
    };
    for name in ["", "a\0", &"x".repeat(256)] {
        refused(node.barrier(name), node.latch(name, 1), ErrorKind::InvalidName).await;
    }
    for foreign in [&b"set"[..], b"leasehold/1 0:1\nround=0", b"\xff\n"] {
        for kind in [Kind::Barrier, Kind::Latch] {
            let write = RegisterWrite { value: foreign.into(), if_version: None, if_held: None };
            foreign_client.write(&fixture.path_of(kind, "one"), write).await.expect("written");
        }
        soon("the foreign data is visible", async {
            while node.barrier("one").is_set().await.is_ok() || node.latch("one", 1).count().await.is_ok() {}
        })
        .await;
        refused(node.barrier("one"), node.latch("one", 1), ErrorKind::Corrupt).await;
    }
}
