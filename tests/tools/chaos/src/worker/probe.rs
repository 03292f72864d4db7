//! The last check of a run: every session can acquire every lock.
//!
//! An entry left behind by a live session blocks its lock, but disappears with the session. That is
//! why the check runs after all workers have stopped contending but before any of them shuts down.
//! These acquisitions are not recorded in the history.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_core::{Coordinator, Error, OptionalExt};

use super::plan::{Recipe, WorkerPlan};
use super::rounds::{LIMIT, lock_name};

/// The time for the turns of all sessions on a busy machine.
const TIME_FOR_TURNS: Duration = Duration::from_secs(10);

/// A guard of any recipe. Dropping it releases the lock.
pub(super) type AnyGuard = Box<dyn Send>;

/// Acquires and releases each lock with each coordinator. Returns a description of each lock that
/// a coordinator could not acquire.
pub(super) async fn blocked_locks(plan: &WorkerPlan, coordinators: &[Coordinator]) -> Vec<String> {
    // A session has one TTL to remove an entry without an owner.
    let timeout = Duration::from_millis(plan.ttl_ms) + TIME_FOR_TURNS;
    let locks = plan.recipes.iter().flat_map(|recipe| (0..plan.names).map(move |number| (*recipe, number)));
    let probes = locks.map(|(recipe, number)| async move {
        let name = lock_name(recipe, number);
        for coordinator in coordinators {
            let why = match acquire_alone(coordinator, recipe, &name, timeout).await {
                Ok(Some(_guard)) => continue,
                Ok(None) => blocking_entry(coordinator, recipe, &name).await,
                Err(error) => error.to_string(),
            };
            return Some(format!("could not acquire {name} within {timeout:?}: {why}"));
        }
        None
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// Acquires a lock in a mode that every other entry blocks.
pub(super) async fn acquire_alone(
    coordinator: &Coordinator,
    recipe: Recipe,
    name: &str,
    timeout: Duration,
) -> Result<Option<AnyGuard>, Error> {
    fn erase(guard: Option<impl Send + 'static>) -> Option<AnyGuard> {
        guard.map(|guard| Box::new(guard) as AnyGuard)
    }
    Ok(match recipe {
        Recipe::Mutex => erase(coordinator.mutex(name).try_lock_for(timeout).await.optional()?),
        Recipe::RwLock => erase(coordinator.rw_lock(name).try_write_for(timeout).await.optional()?),
        Recipe::Semaphore => {
            erase(coordinator.semaphore(name, LIMIT).try_acquire_many_for(LIMIT, timeout).await.optional()?)
        }
        Recipe::Election => {
            erase(coordinator.election(name).value("candidate").try_campaign_for(timeout).await.optional()?)
        }
    })
}

/// Describes the first entry of a lock's queue.
async fn blocking_entry(coordinator: &Coordinator, recipe: Recipe, name: &str) -> String {
    let recipe = match recipe {
        Recipe::Mutex => leasehold_core::admin::Recipe::Mutex,
        Recipe::RwLock => leasehold_core::admin::Recipe::RwLock,
        Recipe::Semaphore => leasehold_core::admin::Recipe::Semaphore,
        Recipe::Election => leasehold_core::admin::Recipe::Election,
    };
    match coordinator.admin().contenders(recipe, name).await.as_deref() {
        Ok([first, ..]) => format!("the first entry is {first}"),
        Ok([]) => "the queue is empty".to_owned(),
        Err(error) => format!("the queue cannot be read: {error}"),
    }
}
