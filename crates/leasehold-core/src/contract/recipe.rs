//! The recipes that have contenders.

use std::fmt;

use crate::contract::key_path::KeyKind;

/// Identifies a recipe that has a queue of contenders, for use with [`Admin`](crate::admin::Admin).
///
/// Different recipes can use the same name without affecting each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Recipe {
    /// Mutexes.
    Mutex,
    /// Read/write locks.
    RwLock,
    /// Semaphores.
    Semaphore,
    /// Elections. Each candidate is a contender.
    Election,
    /// Groups. Every member is a holder.
    Group,
    /// Partitions. An item's owner is the holder.
    Partition,
    /// Double barriers. Every party is a holder.
    DoubleBarrier,
    /// `Once` jobs. The holder is the process that is running the job.
    Once,
    /// Schedules. Each replica is a contender, and the holder runs the job
    /// when it is due.
    Schedule,
}

impl Recipe {
    /// All recipes with contenders.
    pub const ALL: &[Recipe] = &[
        Recipe::Mutex,
        Recipe::RwLock,
        Recipe::Semaphore,
        Recipe::Election,
        Recipe::Group,
        Recipe::Partition,
        Recipe::DoubleBarrier,
        Recipe::Once,
        Recipe::Schedule,
    ];

    pub(crate) fn kind(self) -> KeyKind {
        match self {
            Recipe::Mutex => KeyKind::Mutex,
            Recipe::RwLock => KeyKind::RwLock,
            Recipe::Semaphore => KeyKind::Semaphore,
            Recipe::Election => KeyKind::Election,
            Recipe::Group => KeyKind::Group,
            Recipe::Partition => KeyKind::Partition,
            Recipe::DoubleBarrier => KeyKind::DoubleBarrier,
            Recipe::Once => KeyKind::OnceRun,
            Recipe::Schedule => KeyKind::Schedule,
        }
    }
}

impl fmt::Display for Recipe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Recipe::Mutex => "mutex",
            Recipe::RwLock => "read/write lock",
            Recipe::Semaphore => "semaphore",
            Recipe::Election => "election",
            Recipe::Group => "group",
            Recipe::Partition => "partition",
            Recipe::DoubleBarrier => "double barrier",
            Recipe::Once => "once",
            Recipe::Schedule => "schedule",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_belongs_to_one_recipe() {
        let kinds: Vec<_> = Recipe::ALL.iter().map(|recipe| recipe.kind()).collect();
        assert_eq!(kinds, KeyKind::QUEUES);
    }
}
