//! The conformance suite for `SingleFlight`.
//!
//! The cases prove:
//!
//! * A cache hit doesn't contact the service.
//! * Concurrent misses cause a single load, and one non-blocking attempt per coordinator. Waiters
//!   do not poll.
//! * A single waiter takes over from a load that fails, panics, is dropped or loses its lock.
//! * A coordinator doesn't depend on any one caller or lookup to keep waiting.
//! * Each coordinator runs at most two failing loads for its waiters.
//! * Every call returns, even if no value is ever stored or each process has its own cache.
//! * The timeout only applies to waiting, and the lock is the mutex of the same name.
//! * A loaded value is returned even if the release stalls, and the release still completes.

use std::future::{Ready, ready};
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use leasehold_core::admin::Recipe;
use leasehold_core::backend::{KeyPath, Queue, Session};
use leasehold_core::{CancellationToken, Coordinator, Error, ErrorKind};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::table;
use crate::call_counter::CallCounter;
use crate::fixture::{
    ExclusionChecker, Fixture, QUIET_PERIOD, Release, assert_fails, assert_fails_for, assert_pending,
    assert_timed_out, joined, soon, spawn, wait_until,
};
use crate::hooks::{BackendHooks, HookedBackend};
use crate::is_busy;
use crate::queue_hooks::{HookedQueue, QueueHooks};

table! {
    a_hit_needs_no_service
    concurrent_misses_cause_a_single_load
    processes_do_not_take_the_lock_in_turn
    a_wait_outlasts_its_first_caller
    a_waiter_takes_over_after_a_failure
    a_waiter_takes_over_after_a_panic
    a_waiter_takes_over_after_a_drop
    a_waiter_takes_over_after_a_lost_session
    a_waiter_takes_over_after_a_crash
    a_failed_lookup_ends_only_its_own_call
    failing_loads_end_the_waits
    each_process_loads_into_its_own_cache
    every_call_ends_without_a_stored_value
    a_holder_of_the_mutex_delays_the_load
    a_stalled_release_does_not_hold_up_the_value
}

type Outcome = Result<Result<u32, &'static str>, Error>;

/// A cache for a single value, which counts the loads.
#[derive(Default)]
struct Cache {
    value: OnceLock<u32>,
    loads: AtomicUsize,
}

impl Cache {
    fn lookup(self: &Arc<Self>) -> impl FnOnce() -> Ready<Result<Option<u32>, &'static str>> + Clone + use<> {
        let cache = self.clone();
        move || ready(Ok(cache.value.get().copied()))
    }

    /// Calls with a new handle, and stores the result of `compute` in a load.
    async fn get(
        self: &Arc<Self>,
        node: &Coordinator,
        compute: impl Future<Output = Result<u32, &'static str>> + Send + 'static,
    ) -> Outcome {
        let cache = self.clone();
        let load = |_held| async move {
            cache.loads.fetch_add(1, SeqCst);
            let value = compute.await?;
            Ok(*cache.value.get_or_init(|| value))
        };
        node.single_flight("page").get_or_load(self.lookup(), load).await
    }
}

/// A running load and the callers waiting for it.
struct Crowd {
    cache: Arc<Cache>,
    /// Completes the load. Dropping the sender makes it panic.
    finish: oneshot::Sender<Result<u32, &'static str>>,
    loader: JoinHandle<Outcome>,
    waiters: JoinHandle<Vec<Outcome>>,
    counters: Vec<Arc<CallCounter>>,
}

impl Crowd {
    /// Starts a load on `first`, and `callers` waiters on each of `nodes` other coordinators.
    async fn gather(fixture: &Fixture, first: &Coordinator, nodes: usize, callers: usize) -> Self {
        let cache = Arc::<Cache>::default();
        let (finish, finished) = oneshot::channel();
        let loader = spawn({
            let cache = cache.clone();
            let node = first.clone();
            async move {
                cache
                    .get(&node, async {
                        finished.await.unwrap_or_else(|error| resume_unwind(Box::new(error)))
                    })
                    .await
            }
        });
        wait_until("the load begins", async || cache.loads.load(SeqCst) == 1).await;

        let (mut nodes, counters): (Vec<_>, Vec<_>) =
            join_all((0..nodes).map(|_| fixture.counting_node())).await.into_iter().unzip();
        nodes.push(first.clone());
        let waiters = spawn({
            let cache = cache.clone();
            async move {
                let calls =
                    (0..nodes.len() * callers).map(|at| cache.get(&nodes[at % nodes.len()], async { Ok(2) }));
                join_all(calls).await
            }
        });
        wait_until("all coordinators wait", async || counters.iter().all(|calls| calls.waiting() == 1)).await;

        Self { cache, finish, loader, waiters, counters }
    }
}

async fn assert_all_get(value: u32, waiters: JoinHandle<Vec<Outcome>>) {
    for outcome in joined("the waiters go on", waiters).await {
        assert_eq!(outcome.expect("answered"), Ok(value));
    }
}

async fn a_hit_needs_no_service(fixture: Fixture) {
    let (node, calls) = fixture.counting_node().await;
    let cache = Arc::new(Cache { value: 1.into(), ..Cache::default() });
    assert_eq!(cache.get(&node, async { Ok(2) }).await.expect("a hit"), Ok(1));
    assert_eq!((calls.enqueues(), calls.reads()), (0, 0));
    node.shutdown(QUIET_PERIOD).await.expect("nothing is held");
    assert_eq!(cache.get(&node, async { Ok(2) }).await.expect("a hit"), Ok(1));
    assert_fails_for(Arc::<Cache>::default().get(&node, async { Ok(2) }).await, ErrorKind::Closed, "page");
    let unnamed = node.single_flight("").get_or_load(cache.lookup(), async |_| Ok(2)).await;
    assert_fails(unnamed, ErrorKind::InvalidName);
}

async fn concurrent_misses_cause_a_single_load(fixture: Fixture) {
    let nodes = join_all((0..3).map(|_| fixture.counting_node())).await;
    let cache = Arc::<Cache>::default();
    let calls = (0..300).map(|at| cache.get(&nodes[at % 3].0, async { Ok(1) }));
    for outcome in soon("all are served", join_all(calls)).await {
        assert_eq!(outcome.expect("answered"), Ok(1));
    }
    assert_eq!(cache.loads.load(SeqCst), 1);
    // An enqueue causes at most two commits: the entry and its removal.
    let enqueues: usize = nodes.iter().map(|(_, calls)| calls.enqueues()).sum();
    assert!(enqueues <= 6, "{enqueues} enqueues");
    fixture.wait_until_empty().await;
}

async fn processes_do_not_take_the_lock_in_turn(fixture: Fixture) {
    let node = fixture.node().await;
    let mut crowd = Crowd::gather(&fixture, &node, 8, 3).await;
    assert_pending("the load is running", &mut crowd.waiters).await;
    assert_eq!(node.admin().contenders(Recipe::Mutex, "page").await.expect("listed").len(), 1);
    crowd.finish.send(Ok(1)).expect("the load is running");
    assert_all_get(1, crowd.waiters).await;
    for calls in crowd.counters {
        assert_eq!((calls.enqueues(), calls.withdrawals()), (1, 0));
        assert!(calls.reads() <= 6, "{} reads", calls.reads());
    }
    assert_eq!(joined("the load ends", crowd.loader).await.expect("answered"), Ok(1));
    fixture.wait_until_empty().await;
}

async fn a_wait_outlasts_its_first_caller(fixture: Fixture) {
    let (node, calls) = fixture.counting_node().await;
    let cache = Arc::<Cache>::default();
    let guard = soon("granted", fixture.node().await.mutex("page").lock()).await.expect("granted");
    let mut caller = Box::pin(cache.get(&node, ready(Ok(1))));
    tokio::select! {
        _ = &mut caller => panic!("the mutex is held"),
        () = wait_until("the coordinator waits", async || calls.waiting() == 1) => {}
    }
    for _ in 0..2 {
        let mut next = Box::pin(cache.get(&node, ready(Ok(1))));
        assert_pending("the mutex is held", &mut next).await;
        caller = next;
    }
    assert_eq!(calls.enqueues(), 1);
    guard.expect_released().await;
    assert_eq!(soon("the last caller loads", caller).await.expect("answered"), Ok(1));
    fixture.wait_until_empty().await;
}

async fn assert_taken_over(fixture: &Fixture, cache: &Cache, waiters: JoinHandle<Vec<Outcome>>) {
    assert_all_get(2, waiters).await;
    assert_eq!(cache.loads.load(SeqCst), 2);
    fixture.wait_until_empty().await;
}

async fn a_waiter_takes_over_after_a_failure(fixture: Fixture) {
    let crowd = Crowd::gather(&fixture, &fixture.node().await, 2, 20).await;
    crowd.finish.send(Err("no luck")).expect("the load is running");
    assert_eq!(joined("the load ends", crowd.loader).await.expect("answered"), Err("no luck"));
    assert_taken_over(&fixture, &crowd.cache, crowd.waiters).await;
}

async fn a_waiter_takes_over_after_a_panic(fixture: Fixture) {
    let crowd = Crowd::gather(&fixture, &fixture.node().await, 2, 20).await;
    drop(crowd.finish);
    assert!(soon("the load ends", crowd.loader).await.expect_err("a panic").is_panic());
    assert_taken_over(&fixture, &crowd.cache, crowd.waiters).await;
}

async fn a_waiter_takes_over_after_a_drop(fixture: Fixture) {
    let crowd = Crowd::gather(&fixture, &fixture.node().await, 2, 20).await;
    crowd.loader.abort();
    assert_taken_over(&fixture, &crowd.cache, crowd.waiters).await;
}

async fn a_waiter_takes_over_after_a_lost_session(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let node = fixture.node().await;
    let crowd = Crowd::gather(&fixture, &node, 2, 20).await;
    fixture.expire(&node).await;
    assert_fails_for(joined("the load is dropped", crowd.loader).await, ErrorKind::Lost, "page");
    assert_taken_over(&fixture, &crowd.cache, crowd.waiters).await;
}

async fn a_waiter_takes_over_after_a_crash(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let mut node = fixture.killable_node().await;
    let crowd = Crowd::gather(&fixture, &node.coordinator, 2, 1).await;
    node.kill();
    // The last waiter belongs to the dead process.
    for outcome in joined("the waiters go on", crowd.waiters).await.into_iter().take(2) {
        assert_eq!(outcome.expect("answered"), Ok(2));
    }
    assert_eq!(crowd.cache.loads.load(SeqCst), 2);
}

async fn a_failed_lookup_ends_only_its_own_call(fixture: Fixture) {
    let node = fixture.node().await;
    let cache = Arc::<Cache>::default();
    let flight = node.single_flight("page");
    // The oldest caller gets the lock, and its second lookup fails.
    let broken = (0..3).map(|_| {
        let lookups = Arc::new(AtomicUsize::new(0));
        let lookup = async move || if lookups.fetch_add(1, SeqCst) == 0 { Ok(None) } else { Err("no cache") };
        flight.get_or_load(lookup, async |_| Ok(2))
    });
    let all = async { tokio::join!(biased; join_all(broken), cache.get(&node, async { Ok(1) })) };
    let (broken, healthy) = soon("all end", all).await;
    broken.into_iter().for_each(|outcome| assert_eq!(outcome.expect("answered"), Err("no cache")));
    assert_eq!(healthy.expect("answered"), Ok(1));
    fixture.wait_until_empty().await;
}

async fn each_process_loads_into_its_own_cache(fixture: Fixture) {
    let nodes = join_all((0..5).map(async |_| (fixture.node().await, Arc::<Cache>::default()))).await;
    let calls = nodes.iter().cycle().take(50).map(|(node, cache)| cache.get(node, async { Ok(1) }));
    for outcome in soon("all are served", join_all(calls)).await {
        assert_eq!(outcome.expect("answered"), Ok(1));
    }
    assert!(nodes.iter().all(|(_, cache)| cache.loads.load(SeqCst) == 1));
    fixture.wait_until_empty().await;
}

async fn failing_loads_end_the_waits(fixture: Fixture) {
    let nodes = join_all((0..3).map(|_| fixture.node())).await;
    let cache = Arc::<Cache>::default();
    // Hold the lock until all callers have missed.
    let guard = soon("granted", nodes[0].mutex("page").lock()).await.expect("granted");
    let mut calls = join_all((0..300).map(|at| cache.get(&nodes[at % 3], async { Err("no luck") })));
    assert_pending("the mutex is held", &mut calls).await;
    guard.expect_released().await;
    let (own, shared): (Vec<_>, Vec<_>) = soon("all fail", calls).await.into_iter().partition(Result::is_ok);
    assert_eq!((own.len(), cache.loads.load(SeqCst)), (6, 6));
    shared.into_iter().for_each(|outcome| assert_fails_for(outcome, ErrorKind::LoadFailed, "page"));
    assert_eq!(soon("a later call", cache.get(&nodes[0], async { Ok(1) })).await.expect("answered"), Ok(1));
    fixture.wait_until_empty().await;
}

async fn every_call_ends_without_a_stored_value(fixture: Fixture) {
    let nodes = &join_all((0..3).map(|_| fixture.node())).await;
    let checker = &ExclusionChecker::default();
    let calls = (0..15).map(|at| async move {
        let checker = checker.clone();
        let load = move |held| async move {
            checker.hold_briefly(&held).await;
            Ok::<_, ()>(at)
        };
        let outcome = nodes[at % 3].single_flight("page").get_or_load(async || Ok(None), load).await;
        assert_eq!(outcome.expect("answered"), Ok(at));
    });
    soon("every caller loads", join_all(calls)).await;
    fixture.wait_until_empty().await;
}

async fn a_holder_of_the_mutex_delays_the_load(fixture: Fixture) {
    let node = fixture.node().await;
    let cache = Arc::<Cache>::default();
    let guard = soon("granted", node.mutex("page").lock()).await.expect("granted");
    let flight = node.single_flight("page");
    let get = |timeout| flight.try_get_or_load_for(timeout, cache.lookup(), async |_| Ok(1));
    assert!(is_busy(soon("a try ends", get(Duration::ZERO)).await));
    assert_timed_out(soon("the wait ends", get(QUIET_PERIOD)).await);
    guard.expect_released().await;
    assert_eq!(soon("a try ends", get(Duration::ZERO)).await.expect("answered"), Ok(1));
    fixture.wait_until_empty().await;
}

/// Holds back all withdrawals until `resume` is cancelled.
#[derive(Clone, Default)]
struct StalledWithdrawals {
    resume: CancellationToken,
}

impl BackendHooks for StalledWithdrawals {
    fn queue(&self, session: &Arc<dyn Session>, path: &KeyPath) -> Arc<dyn Queue> {
        Arc::new(HookedQueue { inner: session.queue(path), hooks: self.clone() })
    }
}

#[async_trait]
impl QueueHooks for StalledWithdrawals {
    async fn on_withdraw(&self) {
        self.resume.cancelled().await;
    }
}

async fn a_stalled_release_does_not_hold_up_the_value(fixture: Fixture) {
    let stalled = StalledWithdrawals::default();
    let backend = HookedBackend::new(fixture.service.backend(), stalled.clone());
    let node = fixture.connect(fixture.builder_over(backend)).await;
    let crowd = Crowd::gather(&fixture, &node, 0, 3).await;

    crowd.finish.send(Ok(1)).expect("the load is running");
    assert_eq!(joined("the loader returns", crowd.loader).await.expect("answered"), Ok(1));
    assert_all_get(1, crowd.waiters).await;
    assert_eq!(node.admin().contenders(Recipe::Mutex, "page").await.expect("listed").len(), 1);

    stalled.resume.cancel();
    fixture.wait_until_empty().await;
}
