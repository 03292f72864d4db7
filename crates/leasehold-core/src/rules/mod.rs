//! Grant rules: pure functions that decide from a queue which entries hold, and what the others wait for.

mod always_granted;
mod fifo;
#[cfg(test)]
mod model_checker;
mod rw_lock;
mod semaphore;

use crate::contract::backend::WatchTarget;
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::recipe::Recipe;

pub(crate) use always_granted::AlwaysGranted;
pub(crate) use fifo::FifoRule;
pub(crate) use rw_lock::RwLockRule;
pub(crate) use semaphore::SemaphoreRule;

/// Says from a queue and a place in it whether that place is granted, or what it waits for.
///
/// A rule is a pure function; the engine asks it again after every change.
pub(crate) trait GrantRule: Send + Sync + 'static {
    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision;

    /// Whether of those ahead it minds only the one next ahead, and of that one only whether it is there.
    fn needs_only_predecessor(&self) -> bool {
        false
    }

    /// Why a contender of this mode must not stand in this queue at all. Asked where an enqueue that is made only if the
    /// queue is free found it busy; in its decisions a rule objects by [`Decision::Refused`].
    fn conflict(&self, _queue: &Contenders, _mode: Mode) -> Option<String> {
        None
    }
}

/// What a rule says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The attempt has no entry in the queue.
    NotQueued,
    /// It holds.
    Granted {
        /// The mode that the entry shall have from now on, where those behind wait to see it.
        announce: Option<Mode>,
    },
    /// It waits until this changes.
    WaitFor(WatchTarget),
    /// It waits until this changes, which somebody is expected to say but may fail to: so it also looks again now and
    /// then by itself.
    WaitOrPoll(WatchTarget),
    /// The others in the queue and this one cannot agree, for this reason.
    Refused(String),
}

impl Decision {
    /// Granted, and nobody waits to see it.
    pub(crate) const GRANTED: Decision = Decision::Granted { announce: None };
}

/// Returns the rule that decides which entries of the recipe hold; `None` if all of them hold.
pub(crate) fn rule_of(recipe: Recipe) -> Option<&'static dyn GrantRule> {
    match recipe {
        Recipe::Mutex | Recipe::Election | Recipe::Partition | Recipe::Once => Some(&FifoRule),
        Recipe::RwLock => Some(&RwLockRule),
        Recipe::Semaphore => Some(&SemaphoreRule),
        Recipe::Group | Recipe::DoubleBarrier => None,
    }
}
