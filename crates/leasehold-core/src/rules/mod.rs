//! Grant rules: pure functions that decide which entries are granted and what each waiter watches.

mod always_granted;
mod fifo;
#[cfg(test)]
mod model_checker;
mod rw_lock;
mod semaphore;

use crate::contract::contenders::{AttemptId, Contenders};
use crate::contract::queue::WatchTarget;
use crate::contract::recipe::Recipe;

pub(crate) use always_granted::AlwaysGranted;
pub(crate) use fifo::FifoRule;
pub(crate) use rw_lock::RwLockRule;
pub(crate) use semaphore::SemaphoreRule;

/// A pure function that decides if an entry is granted or must wait.
///
/// The engine evaluates the rule again after every change.
pub(crate) trait GrantRule: Send + Sync + 'static {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision;

    /// Returns `true` if other contenders can make an entry wait.
    fn excludes(&self) -> bool {
        true
    }

    /// Returns `true` if the decision depends only on the existence of a predecessor.
    fn needs_only_predecessor(&self) -> bool {
        false
    }
}

/// A rule's decision for an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The attempt has no entry in the queue.
    NotQueued,
    /// The entry holds the lock.
    Granted,
    /// Wait until the target changes.
    WaitFor(WatchTarget),
    /// The entry may be granted when any entry ahead is removed, so it should wait in the session's
    /// [wait list](crate::engine::semaphore_waiters).
    ///
    /// A rule that returns this must grant entries in queue order.
    JoinWaitList,
}

/// Returns the recipe's grant rule, or `None` if all of its entries are granted.
pub(crate) fn rule_of(recipe: Recipe) -> Option<&'static dyn GrantRule> {
    match recipe {
        Recipe::Mutex | Recipe::Election | Recipe::Partition | Recipe::Once | Recipe::Schedule => {
            Some(&FifoRule)
        }
        Recipe::RwLock => Some(&RwLockRule),
        Recipe::Semaphore => Some(&SemaphoreRule),
        Recipe::Group | Recipe::DoubleBarrier => None,
    }
}
