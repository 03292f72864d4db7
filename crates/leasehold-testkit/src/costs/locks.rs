//! The cost of locks, lock-based recipes and listings.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use leasehold_core::Coordinator;
use leasehold_core::admin::{Recipe, Stored};
use leasehold_core::backend::KeyKind;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{Crowd, Growth, LARGE, assert_growth};
use crate::fixture::{Fixture, assert_timed_out, spawn};

/// The time that a contender stays in a queue, and the duration of a job.
const MOMENT: Duration = Duration::from_millis(100);

/// Lets each node of the crowd wait behind a holder, and returns the waiting tasks.
async fn queue_up<W: Future<Output: Send> + Send + 'static>(
    crowd: &Crowd,
    kind: KeyKind,
    wait: impl Fn(Coordinator) -> W,
) -> Vec<AbortOnDropHandle<W::Output>> {
    let waiters = crowd.nodes().await.into_iter().map(|node| AbortOnDropHandle::new(spawn(wait(node))));
    let waiters = waiters.collect();
    crowd.fixture.observer().await.wait_for_len_of(kind, "a", crowd.size + 1).await;
    waiters
}

pub(super) async fn a_contender_costs_the_waiters_of_a_mutex_nothing(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let mutex = crowd.outsider().await.mutex("a");
        let guard = crowd.outsider().await.mutex("a").lock().await.expect("free");
        (mutex, guard, queue_up(crowd, KeyKind::Mutex, async |node| node.mutex("a").lock().await).await)
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |(mutex, ..), _| {
        assert_timed_out(mutex.try_lock_for(MOMENT).await);
    })
    .await;
}

pub(super) async fn a_reader_costs_other_readers_nothing(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let read = |node: Coordinator| async move { node.rw_lock("a").read().await.expect("free") };
        (crowd.outsider().await.rw_lock("a"), join_all(crowd.nodes().await.into_iter().map(read)).await)
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |(lock, _), _| {
        lock.read().await.expect("free").release().await.expect("released");
    })
    .await;
}

pub(super) async fn a_permit_costs_other_holders_nothing(fixture: Fixture) {
    let semaphore = |node: Coordinator| node.semaphore("a", LARGE as u32 + 1);
    let prepare = async |crowd: &Crowd| {
        let acquire = |node| async move { semaphore(node).acquire().await.expect("free") };
        (semaphore(crowd.outsider().await), join_all(crowd.nodes().await.into_iter().map(acquire)).await)
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |(semaphore, _), _| {
        semaphore.acquire().await.expect("free").release().await.expect("released");
    })
    .await;
}

pub(super) async fn a_contender_costs_each_waiter_of_a_semaphore_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let semaphore = crowd.outsider().await.semaphore("a", 2);
        let permit = semaphore.acquire_many(2).await.expect("free");
        let wait = async |node: Coordinator| node.semaphore("a", 2).acquire().await;
        (semaphore, permit, queue_up(crowd, KeyKind::Semaphore, wait).await)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(semaphore, ..), _| {
        assert_timed_out(semaphore.try_acquire_for(MOMENT).await);
    })
    .await;
}

pub(super) async fn a_contender_costs_each_waiting_reader_the_same(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let lock = crowd.outsider().await.rw_lock("a");
        let guard = lock.write().await.expect("free");
        (lock, guard, queue_up(crowd, KeyKind::RwLock, async |node| node.rw_lock("a").read().await).await)
    };
    assert_growth(&fixture, Growth::Linear, prepare, async |(lock, ..), _| {
        assert_timed_out(lock.try_write_for(MOMENT).await);
    })
    .await;
}

async fn run_job(node: &Coordinator, occurrence: String, duration: Duration) {
    let job = node.once("job").occurrence(occurrence);
    let work = async |_held| {
        sleep(duration).await;
        Ok::<_, Infallible>(())
    };
    job.run(work).await.expect("the job runs").expect("the job succeeds");
}

pub(super) async fn a_job_costs_the_same_beside_many_records(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let outsider = crowd.outsider().await;
        for old in 0..3 * crowd.size {
            run_job(&outsider, format!("old-{old}"), Duration::ZERO).await;
        }
        crowd.node().await
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |node, round| {
        run_job(node, round.to_string(), Duration::ZERO).await;
    })
    .await;
}

pub(super) async fn a_job_costs_each_replica_the_same(fixture: Fixture) {
    assert_growth(&fixture, Growth::Linear, Crowd::nodes, async |nodes, round| {
        join_all(nodes.iter().map(|node| run_job(node, round.to_string(), MOMENT))).await;
    })
    .await;
}

pub(super) async fn a_load_costs_each_caller_the_same(fixture: Fixture) {
    let call = async |node: &Coordinator, round: usize, is_cached: Arc<AtomicBool>| {
        let cache = is_cached.clone();
        let lookup = move || async move { Ok::<_, Infallible>(cache.load(Ordering::SeqCst).then_some(())) };
        let load = move |_held| async move {
            sleep(MOMENT).await;
            is_cached.store(true, Ordering::SeqCst);
            Ok(())
        };
        node.single_flight(round.to_string()).get_or_load(lookup, load).await.expect("loaded")
    };
    assert_growth(&fixture, Growth::Linear, Crowd::nodes, async |nodes, round| {
        let is_cached = Arc::default();
        join_all(nodes.iter().map(|node| call(node, round, Arc::clone(&is_cached)))).await;
    })
    .await;
}

pub(super) async fn a_round_of_a_double_barrier_is_at_most_quadratic(fixture: Fixture) {
    assert_growth(&fixture, Growth::Quadratic, Crowd::nodes, async |nodes, _| {
        let pass = async |node: &Coordinator| {
            let guard = node.double_barrier("a", nodes.len() as u32).enter().await.expect("entered");
            guard.leave().await.expect("left");
        };
        join_all(nodes.iter().map(pass)).await;
    })
    .await;
}

/// The other names are short, so a service may send them, but nothing else about them.
pub(super) async fn a_listing_skips_other_names(fixture: Fixture) {
    let prepare = async |crowd: &Crowd| {
        let outsider = crowd.outsider().await;
        let outsider = &outsider;
        let occupy = |name: String| async move {
            outsider.register(&name).write("").await.expect("written");
            outsider.mutex(&name).lock().await.expect("free")
        };
        // The other names sort both before and after the prefix.
        let others = (0..3 * crowd.size).flat_map(|index| [format!("a{index}"), format!("z{index}")]);
        let names = others.chain(["wanted".to_owned()]);
        (crowd.node().await.admin(), join_all(names.map(occupy)).await)
    };
    assert_growth(&fixture, Growth::Constant, prepare, async |(admin, _), _| {
        assert_eq!(admin.names(Recipe::Mutex, "want").await.expect("listed"), ["wanted"]);
        assert_eq!(admin.stored(Stored::Register, "want").await.expect("listed"), ["wanted"]);
    })
    .await;
}
