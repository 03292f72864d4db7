//! The table of operations.

use std::time::Duration;

use leasehold_core::admin::{Admin, Recipe};
use leasehold_core::cohort::{CohortConfig, CohortMutex};
use leasehold_core::composite::MultiLock;
use leasehold_core::{
    BoxError, CancellationToken, Coordinator, Error, Held, OptionalExt, Schedule, Semaphore, Timetable,
};
use tokio::time::{sleep, timeout};

use super::{Action, Case, Obstacle};

/// The timeout of bounded waits; longer than any obstacle lasts.
const WAIT: Duration = Duration::from_millis(300);

/// The permits of the semaphore.
const LIMIT: u32 = 3;

/// Builds a case for each operation, named by its source text. See [`Case`] for the parts.
macro_rules! cases {
    (|$coordinator:ident| [$($operation:expr),+ $(,)?], $obstacle:expr, $next:expr $(,)?) => {
        vec![$(Case {
            name: stringify!($operation),
            operate: |$coordinator| Box::pin(async move {
                let _outcome = $operation.await;
                Ok(())
            }),
            obstacle: $obstacle,
            next: $next,
        }),+]
    };
}

/// Builds an [`Action`].
macro_rules! action {
    (|$other:ident| $body:expr) => {
        |$other| Box::pin(async move { Ok($body) })
    };
}

fn obstacle(guard: impl Send + 'static) -> Obstacle {
    Box::new(guard)
}

fn multi(coordinator: &Coordinator) -> MultiLock {
    MultiLock::new().member("it", coordinator.mutex("m0")).member("it", coordinator.mutex("m1"))
}

fn cohort(coordinator: &Coordinator) -> CohortMutex {
    coordinator.mutex("m0").cohort(CohortConfig::new().linger(WAIT))
}

fn semaphore(coordinator: &Coordinator) -> Semaphore {
    coordinator.semaphore("s", LIMIT)
}

fn schedule(coordinator: &Coordinator) -> Schedule {
    coordinator.schedule("s", Timetable::every(WAIT / 2).expect("a valid period"))
}

/// Creates the state of the schedule.
async fn deployed(coordinator: &Coordinator) -> Result<Admin, Error> {
    schedule(coordinator).run(sleep(WAIT), async |_| Ok(())).await?;
    Ok(coordinator.admin())
}

async fn work<H>(_held: H) {
    sleep(Duration::from_millis(15)).await;
}

async fn failing_work(held: Held) -> Result<(), BoxError> {
    work(held).await;
    Err("broken".into())
}

async fn result(_held: Held) -> Result<&'static str, Error> {
    Ok("result")
}

async fn miss() -> Result<Option<&'static str>, Error> {
    work(()).await;
    Ok(None)
}

/// Returns every operation that creates state.
pub(super) fn all() -> Vec<Case> {
    let locks = [mutexes(), rw_locks(), semaphores(), elections(), multi_locks()];
    locks.into_iter().chain([groups(), double_barriers(), registers()]).flatten().collect()
}

fn mutexes() -> Vec<Case> {
    async fn release_second_turn(cohort: CohortMutex) -> Result<(), Error> {
        drop(cohort.lock().await);
        cohort.lock().await?.release().await
    }
    cases!(
        |coordinator| [
            coordinator.mutex("m0").lock(),
            coordinator.mutex("m0").try_lock(),
            coordinator.mutex("m0").try_lock_for(WAIT),
            coordinator.mutex("m0").with(work),
            coordinator.mutex("m0").lock().await?.release(),
            coordinator.mutex("m0").min_hold(WAIT).lock().await?.release(),
            coordinator.single_flight("m0").get_or_load(miss, result),
            coordinator.single_flight("m0").try_get_or_load_for(WAIT, miss, result),
            coordinator.admin().ask_to_release(Recipe::Mutex, "m0", "the enumeration"),
            coordinator.admin().grace(Duration::from_millis(20)).force_release(Recipe::Mutex, "m0", "a test"),
            cohort(coordinator).lock(),
            cohort(coordinator).try_lock(),
            cohort(coordinator).try_lock_for(WAIT),
            cohort(coordinator).with(work),
            release_second_turn(cohort(coordinator)),
        ],
        Some(action!(|other| obstacle(other.mutex("m0").lock().await?))),
        action!(|other| other.mutex("m0").try_lock().await.optional()?.is_some()),
    )
}

fn rw_locks() -> Vec<Case> {
    cases!(
        |coordinator| [
            coordinator.rw_lock("rw").read(),
            coordinator.rw_lock("rw").try_read(),
            coordinator.rw_lock("rw").try_read_for(WAIT),
            coordinator.rw_lock("rw").with_read(work),
            coordinator.rw_lock("rw").write(),
            coordinator.rw_lock("rw").try_write(),
            coordinator.rw_lock("rw").try_write_for(WAIT),
            coordinator.rw_lock("rw").with_write(work),
            coordinator.rw_lock("rw").write().await?.downgrade().await?.release(),
        ],
        Some(action!(|other| obstacle(other.rw_lock("rw").write().await?))),
        action!(|other| other.rw_lock("rw").try_write().await.optional()?.is_some()),
    )
}

fn semaphores() -> Vec<Case> {
    cases!(
        |coordinator| [
            semaphore(coordinator).acquire(),
            semaphore(coordinator).acquire_many(2),
            semaphore(coordinator).try_acquire(),
            semaphore(coordinator).try_acquire_many(2),
            semaphore(coordinator).try_acquire_for(WAIT),
            semaphore(coordinator).try_acquire_many_for(2, WAIT),
            semaphore(coordinator).with(work),
            semaphore(coordinator).acquire_many(2).await?.release(),
        ],
        Some(action!(|other| obstacle(semaphore(other).acquire_many(LIMIT - 1).await?))),
        // Acquire all permits to show that none leaked.
        action!(|other| semaphore(other).try_acquire_many(LIMIT).await.optional()?.is_some()),
    )
}

fn elections() -> Vec<Case> {
    cases!(
        |coordinator| [
            coordinator.election("e").value("node").campaign(),
            coordinator.election("e").value("node").try_campaign(),
            coordinator.election("e").value("node").try_campaign_for(WAIT),
            coordinator.election("e").value("node").campaign().await?.set_value("leader"),
            coordinator.election("e").value("node").campaign().await?.release(),
            coordinator.election("e").lead(sleep(WAIT), failing_work),
        ],
        Some(action!(|other| obstacle(other.election("e").value("other").campaign().await?))),
        action!(|other| other.election("e").value("other").try_campaign().await.optional()?.is_some()),
    )
}

fn multi_locks() -> Vec<Case> {
    cases!(
        |coordinator| [
            multi(coordinator).lock(),
            multi(coordinator).try_lock(),
            multi(coordinator).try_lock_for(WAIT),
            multi(coordinator).with(work),
            multi(coordinator).lock().await?.release(),
        ],
        // Block the second mutex so that the caller holds the first while it waits.
        Some(action!(|other| obstacle(other.mutex("m1").lock().await?))),
        action!(|other| multi(other).try_lock().await.optional()?.is_some()),
    )
}

fn groups() -> Vec<Case> {
    async fn set_value_and_leave(coordinator: &Coordinator) -> Result<(), Error> {
        let membership = coordinator.group("g").join("node").await?;
        membership.set_value("other").await?;
        membership.release().await
    }
    cases!(
        |coordinator| [
            coordinator.group("g").join("node"),
            set_value_and_leave(coordinator),
            coordinator.group("g").join_persistent("node"),
            coordinator.group("g").join_persistent("node").await?.release(),
        ],
        None,
        action!(|other| other.group("g").members().await?.is_empty()),
    )
}

fn double_barriers() -> Vec<Case> {
    cases!(
        |coordinator| [
            timeout(WAIT, coordinator.double_barrier("d", 2).enter()),
            // A separate barrier, because all parties of a barrier must agree on their number.
            coordinator.double_barrier("alone", 1).enter(),
            coordinator.double_barrier("alone", 1).enter().await?.leave(),
        ],
        None,
        // Two new parties must meet each other, not an earlier party.
        action!(|other| {
            let one = other.double_barrier("d", 2);
            let two = other.double_barrier("d", 2);
            let (one, two) = tokio::try_join!(one.enter(), two.enter())?;
            tokio::try_join!(one.leave(), two.leave()).is_ok()
        }),
    )
}

/// Registers outlive their writers. These cases check that no indeterminate write is applied later.
fn registers() -> Vec<Case> {
    async fn write_and_delete(coordinator: &Coordinator) -> Result<bool, Error> {
        coordinator.register("r").write("node").await?;
        coordinator.register("r").delete().await
    }

    let is_settled: Action<bool> = action!(|other| {
        let register = other.register("r");
        let before = register.read().await?;
        // No write may arrive from now on.
        sleep(Duration::from_secs(1)).await;
        let after = register.read().await?;
        let version = after.as_ref().map_or(0, |value| value.version);
        before == after && register.compare_and_set(version, "next").await.optional()?.is_some()
    });
    let registers = cases!(
        |coordinator| [
            coordinator.register("r").write("node"),
            coordinator.register("r").compare_and_set(0, "node"),
            coordinator.register("r").update(|_| Some("node".into())),
            coordinator.register("r").write_held(&*coordinator.mutex("m0").lock().await?, "node"),
            coordinator.register("r").compare_and_delete(coordinator.register("r").write("node").await?),
            write_and_delete(coordinator),
        ],
        None,
        is_settled,
    );

    let counters = cases!(
        |coordinator| [coordinator.counter("c").add(5), coordinator.counter("c").compare_and_set(0, 5)],
        None,
        action!(|other| {
            // Added once, or not at all.
            let counter = other.counter("c");
            matches!(counter.read().await?, 0 | 5) && counter.add(1).await.is_ok()
        }),
    );

    let latches = cases!(
        |coordinator| [
            coordinator.latch("l", 2).count_down(),
            coordinator.latch("l", 2).wait_for(WAIT),
            coordinator.latch("l", 2).reset()
        ],
        None,
        action!(|other| matches!(other.latch("l", 2).count_down().await?, 0 | 1)),
    );

    let barriers = cases!(
        |coordinator| [
            coordinator.barrier("b").set(),
            coordinator.barrier("b").lift(),
            coordinator.barrier("b").wait_for(WAIT)
        ],
        None,
        action!(|other| {
            let barrier = other.barrier("b");
            barrier.set().await?;
            barrier.lift().await?;
            barrier.wait_for(Duration::ZERO).await.optional()?.is_some()
        }),
    );

    let onces = cases!(
        |coordinator| [coordinator.once("o").run(result), coordinator.once("o").try_run(result)],
        None,
        action!(|other| other.once("o").run(result).await??.result() == "result"),
    );

    let schedules = cases!(
        |coordinator| [
            schedule(coordinator).run(sleep(WAIT), async |_| Ok(())),
            schedule(coordinator).run(sleep(WAIT), async |run| failing_work(run.held().clone()).await),
            deployed(coordinator).await?.pause("s"),
            deployed(coordinator).await?.run_now("s"),
            deployed(coordinator).await?.delete_schedule("s"),
        ],
        None,
        action!(|other| {
            let ran = CancellationToken::new();
            if other.admin().schedule("s").await?.is_some() {
                other.admin().resume("s").await?;
            }

            let work = async |_| {
                ran.cancel();
                Ok(())
            };
            schedule(other).run(timeout(10 * WAIT, ran.cancelled()), work).await?;
            ran.is_cancelled()
        }),
    );

    [registers, counters, latches, barriers, onces, schedules].into_iter().flatten().collect()
}
