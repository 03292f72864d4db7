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
use futures::poll;
use leasehold_core::admin::Recipe;
use leasehold_core::backend::{
    AttemptId, BackendError, EnqueueStatus, KeyPath, Queue, Session, WithdrawOutcome,
};
use leasehold_core::{CancellationToken, Coordinator, Error, ErrorKind};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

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
    a_cache_hit_does_not_contact_the_service
    concurrent_misses_cause_a_single_load
    waiting_processes_get_the_value_without_taking_the_lock
    cancelling_the_first_caller_does_not_restart_the_shared_wait
    a_waiter_takes_over_after_a_failure
    a_waiter_takes_over_after_a_panic
    a_waiter_takes_over_after_the_loader_is_cancelled
    a_waiter_takes_over_after_a_lost_session
    a_waiter_takes_over_after_a_crash
    a_failed_lookup_affects_only_its_own_caller
    repeated_load_failures_are_propagated_to_waiters
    each_process_loads_into_its_own_cache
    every_call_returns_even_if_the_value_is_never_cached
    holding_the_mutex_of_the_same_name_blocks_the_load
    the_value_is_returned_even_if_the_release_stalls
}

/// How long a coordinator waits for a load before it joins the lock's queue.
const LONG_WAIT: Duration = Duration::from_secs(3);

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
        coordinator: &Coordinator,
        compute: impl Future<Output = Result<u32, &'static str>> + Send + 'static,
    ) -> Outcome {
        let cache = self.clone();
        let load = |_held| async move {
            cache.loads.fetch_add(1, SeqCst);
            let value = compute.await?;
            Ok(*cache.value.get_or_init(|| value))
        };
        coordinator.single_flight("page").get_or_load(self.lookup(), load).await
    }
}

/// A running load and the callers waiting for it.
struct Stampede {
    cache: Arc<Cache>,
    /// Completes the load. Dropping the sender makes it panic.
    finish: oneshot::Sender<Result<u32, &'static str>>,
    loader: JoinHandle<Outcome>,
    waiters: JoinHandle<Vec<Outcome>>,
    waiting_since: Instant,
    counters: Vec<Arc<CallCounter>>,
}

impl Stampede {
    /// Starts a load on `first`, and `callers` waiters on each of `peers` other coordinators.
    async fn start(fixture: &Fixture, first: &Coordinator, peers: usize, callers: usize) -> Self {
        let cache = Arc::<Cache>::default();
        let (finish, finished) = oneshot::channel();
        let loader = spawn({
            let cache = cache.clone();
            let coordinator = first.clone();
            async move {
                cache
                    .get(&coordinator, async {
                        finished.await.unwrap_or_else(|error| resume_unwind(Box::new(error)))
                    })
                    .await
            }
        });
        wait_until("the load begins", async || cache.loads.load(SeqCst) == 1).await;

        let (mut coordinators, counters): (Vec<_>, Vec<_>) =
            join_all((0..peers).map(|_| fixture.counting_coordinator())).await.into_iter().unzip();
        coordinators.push(first.clone());
        let mut waiting = Box::pin({
            let cache = cache.clone();
            async move {
                let calls = (0..coordinators.len() * callers)
                    .map(|at| cache.get(&coordinators[at % coordinators.len()], async { Ok(2) }));
                join_all(calls).await
            }
        });

        let waiting_since = Instant::now();

        // The first poll makes the callers join their flights. A caller whose miss raced with the
        // end of the load would start a new flight instead, and wait for the lock to be released.
        assert!(poll!(&mut waiting).is_pending());
        let waiters = spawn(waiting);
        wait_until("all coordinators wait", async || counters.iter().all(|calls| calls.waiting() == 1)).await;

        Self { cache, finish, loader, waiters, waiting_since, counters }
    }
}

async fn assert_all_get(value: u32, waiters: JoinHandle<Vec<Outcome>>) {
    for outcome in joined("the waiters return", waiters).await {
        assert_eq!(outcome.expect("answered"), Ok(value));
    }
}

async fn a_cache_hit_does_not_contact_the_service(fixture: Fixture) {
    let (coordinator, calls) = fixture.counting_coordinator().await;
    let cache = Arc::new(Cache { value: 1.into(), ..Cache::default() });
    assert_eq!(cache.get(&coordinator, async { Ok(2) }).await.expect("a hit"), Ok(1));
    assert_eq!((calls.enqueues(), calls.reads()), (0, 0));
    coordinator.shutdown(QUIET_PERIOD).await.expect("nothing is held");
    assert_eq!(cache.get(&coordinator, async { Ok(2) }).await.expect("a hit"), Ok(1));
    assert_fails_for(
        Arc::<Cache>::default().get(&coordinator, async { Ok(2) }).await,
        ErrorKind::Closed,
        "page",
    );
    let unnamed = coordinator.single_flight("").get_or_load(cache.lookup(), async |_| Ok(2)).await;
    assert_fails(unnamed, ErrorKind::InvalidName);
}

async fn concurrent_misses_cause_a_single_load(fixture: Fixture) {
    let coordinators = join_all((0..3).map(|_| fixture.counting_coordinator())).await;
    let cache = Arc::<Cache>::default();
    let calls = (0..300).map(|at| cache.get(&coordinators[at % 3].0, async { Ok(1) }));
    for outcome in soon("all are served", join_all(calls)).await {
        assert_eq!(outcome.expect("answered"), Ok(1));
    }
    assert_eq!(cache.loads.load(SeqCst), 1);
    // An enqueue causes at most two commits: the entry and its removal.
    let enqueues: usize = coordinators.iter().map(|(_, calls)| calls.enqueues()).sum();
    assert!(enqueues <= 6, "{enqueues} enqueues");
    fixture.wait_until_empty().await;
}

async fn waiting_processes_get_the_value_without_taking_the_lock(fixture: Fixture) {
    const MAX_ATTEMPTS: usize = 5;

    let coordinator = fixture.coordinator().await;
    for attempt in 1..=MAX_ATTEMPTS {
        let mut stampede = Stampede::start(&fixture, &coordinator, 8, 3).await;
        assert_pending("the load is running", &mut stampede.waiters).await;
        let contenders = coordinator.admin().contenders(Recipe::Mutex, "page").await.expect("listed");

        stampede.finish.send(Ok(1)).expect("the load is running");
        assert_all_get(1, stampede.waiters).await;
        let waited = stampede.waiting_since.elapsed();

        assert_eq!(joined("the load ends", stampede.loader).await.expect("answered"), Ok(1));
        fixture.wait_until_empty().await;

        // On a busy machine, the waiters may have waited long enough to join the queue. A missed
        // wake-up looks the same, so this case can't catch one that happens only rarely.
        if waited >= LONG_WAIT && attempt < MAX_ATTEMPTS {
            continue;
        }

        assert_eq!(contenders.len(), 1, "after waiting for {waited:?}");
        for calls in stampede.counters {
            assert_eq!((calls.enqueues(), calls.withdrawals()), (1, 0), "after waiting for {waited:?}");
            assert!(calls.reads() <= 6, "{} reads", calls.reads());
        }
        return;
    }
}

async fn cancelling_the_first_caller_does_not_restart_the_shared_wait(fixture: Fixture) {
    let (coordinator, calls) = fixture.counting_coordinator().await;
    let cache = Arc::<Cache>::default();
    let guard = soon("granted", fixture.coordinator().await.mutex("page").lock()).await.expect("granted");
    let mut caller = Box::pin(cache.get(&coordinator, ready(Ok(1))));
    tokio::select! {
        _ = &mut caller => panic!("the mutex is held"),
        () = wait_until("the coordinator waits", async || calls.waiting() == 1) => {}
    }
    for _ in 0..2 {
        let mut next = Box::pin(cache.get(&coordinator, ready(Ok(1))));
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
    let stampede = Stampede::start(&fixture, &fixture.coordinator().await, 2, 20).await;
    stampede.finish.send(Err("no luck")).expect("the load is running");
    assert_eq!(joined("the load ends", stampede.loader).await.expect("answered"), Err("no luck"));
    assert_taken_over(&fixture, &stampede.cache, stampede.waiters).await;
}

async fn a_waiter_takes_over_after_a_panic(fixture: Fixture) {
    let stampede = Stampede::start(&fixture, &fixture.coordinator().await, 2, 20).await;
    drop(stampede.finish);
    assert!(soon("the load ends", stampede.loader).await.expect_err("a panic").is_panic());
    assert_taken_over(&fixture, &stampede.cache, stampede.waiters).await;
}

async fn a_waiter_takes_over_after_the_loader_is_cancelled(fixture: Fixture) {
    let stampede = Stampede::start(&fixture, &fixture.coordinator().await, 2, 20).await;
    stampede.loader.abort();
    assert_taken_over(&fixture, &stampede.cache, stampede.waiters).await;
}

async fn a_waiter_takes_over_after_a_lost_session(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let stampede = Stampede::start(&fixture, &coordinator, 2, 20).await;
    fixture.expire(&coordinator).await;
    assert_fails_for(joined("the load is dropped", stampede.loader).await, ErrorKind::Lost, "page");
    assert_taken_over(&fixture, &stampede.cache, stampede.waiters).await;
}

async fn a_waiter_takes_over_after_a_crash(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let mut killable = fixture.killable_coordinator().await;
    let stampede = Stampede::start(&fixture, &killable.coordinator, 2, 1).await;
    killable.kill();
    // The last waiter belongs to the dead process.
    for outcome in joined("the waiters return", stampede.waiters).await.into_iter().take(2) {
        assert_eq!(outcome.expect("answered"), Ok(2));
    }
    assert_eq!(stampede.cache.loads.load(SeqCst), 2);
}

async fn a_failed_lookup_affects_only_its_own_caller(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let cache = Arc::<Cache>::default();
    let flight = coordinator.single_flight("page");
    // The oldest caller gets the lock, and its second lookup fails.
    let broken = (0..3).map(|_| {
        let lookups = Arc::new(AtomicUsize::new(0));
        let lookup = async move || if lookups.fetch_add(1, SeqCst) == 0 { Ok(None) } else { Err("no cache") };
        flight.get_or_load(lookup, async |_| Ok(2))
    });
    let all = async { tokio::join!(biased; join_all(broken), cache.get(&coordinator, async { Ok(1) })) };
    let (broken, healthy) = soon("all end", all).await;
    broken.into_iter().for_each(|outcome| assert_eq!(outcome.expect("answered"), Err("no cache")));
    assert_eq!(healthy.expect("answered"), Ok(1));
    fixture.wait_until_empty().await;
}

async fn each_process_loads_into_its_own_cache(fixture: Fixture) {
    let coordinators =
        join_all((0..5).map(async |_| (fixture.coordinator().await, Arc::<Cache>::default()))).await;
    let calls = coordinators
        .iter()
        .cycle()
        .take(50)
        .map(|(coordinator, cache)| cache.get(coordinator, async { Ok(1) }));
    for outcome in soon("all are served", join_all(calls)).await {
        assert_eq!(outcome.expect("answered"), Ok(1));
    }
    assert!(coordinators.iter().all(|(_, cache)| cache.loads.load(SeqCst) == 1));
    fixture.wait_until_empty().await;
}

async fn repeated_load_failures_are_propagated_to_waiters(fixture: Fixture) {
    let coordinators = join_all((0..3).map(|_| fixture.coordinator())).await;
    let cache = Arc::<Cache>::default();
    // Hold the lock until all callers have missed.
    let guard = soon("granted", coordinators[0].mutex("page").lock()).await.expect("granted");
    let mut calls = join_all((0..300).map(|at| cache.get(&coordinators[at % 3], async { Err("no luck") })));
    assert_pending("the mutex is held", &mut calls).await;
    guard.expect_released().await;
    let (own, shared): (Vec<_>, Vec<_>) = soon("all fail", calls).await.into_iter().partition(Result::is_ok);
    assert_eq!((own.len(), cache.loads.load(SeqCst)), (6, 6));
    shared.into_iter().for_each(|outcome| assert_fails_for(outcome, ErrorKind::LoadFailed, "page"));
    assert_eq!(
        soon("a later call", cache.get(&coordinators[0], async { Ok(1) })).await.expect("answered"),
        Ok(1)
    );
    fixture.wait_until_empty().await;
}

async fn every_call_returns_even_if_the_value_is_never_cached(fixture: Fixture) {
    let coordinators = &join_all((0..3).map(|_| fixture.coordinator())).await;
    let checker = &ExclusionChecker::default();
    let calls = (0..15).map(|at| async move {
        let checker = checker.clone();
        let load = move |held| async move {
            checker.hold_briefly(&held).await;
            Ok::<_, ()>(at)
        };
        let outcome = coordinators[at % 3].single_flight("page").get_or_load(async || Ok(None), load).await;
        assert_eq!(outcome.expect("answered"), Ok(at));
    });
    soon("every caller loads", join_all(calls)).await;
    fixture.wait_until_empty().await;
}

async fn holding_the_mutex_of_the_same_name_blocks_the_load(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let cache = Arc::<Cache>::default();
    let guard = soon("granted", coordinator.mutex("page").lock()).await.expect("granted");
    let flight = coordinator.single_flight("page");
    let get = |timeout| flight.try_get_or_load_for(timeout, cache.lookup(), async |_| Ok(1));
    assert!(is_busy(soon("the call returns", get(Duration::ZERO)).await));
    assert_timed_out(soon("the wait ends", get(QUIET_PERIOD)).await);
    guard.expect_released().await;
    assert_eq!(soon("the call returns", get(Duration::ZERO)).await.expect("answered"), Ok(1));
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
    async fn withdraw(
        &self,
        inner: &dyn Queue,
        attempt: AttemptId,
        status: EnqueueStatus,
    ) -> Result<WithdrawOutcome, BackendError> {
        self.resume.cancelled().await;
        inner.withdraw(attempt, status).await
    }
}

async fn the_value_is_returned_even_if_the_release_stalls(fixture: Fixture) {
    let stalled = StalledWithdrawals::default();
    let backend = HookedBackend::new(fixture.service.backend(), stalled.clone());
    let coordinator = fixture.connect(fixture.builder_with(backend)).await;
    let stampede = Stampede::start(&fixture, &coordinator, 0, 3).await;

    stampede.finish.send(Ok(1)).expect("the load is running");
    assert_eq!(joined("the loader returns", stampede.loader).await.expect("answered"), Ok(1));
    assert_all_get(1, stampede.waiters).await;
    assert_eq!(coordinator.admin().contenders(Recipe::Mutex, "page").await.expect("listed").len(), 1);

    stalled.resume.cancel();
    fixture.wait_until_empty().await;
}
