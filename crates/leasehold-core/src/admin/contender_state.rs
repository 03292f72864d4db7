//! Classification of queue entries into holders and waiters.

use std::fmt;

use crate::contract::contenders::{Contender, Contenders};
use crate::contract::queue::Entry;
use crate::contract::recipe::Recipe;
use crate::rules::{Decision, rule_of};

/// Whether a contender is a holder or a waiter, according to the rules of its recipe.
///
/// The state is derived from the queue alone. A contender can therefore be listed as a holder
/// before it has learned that it was granted the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ContenderState {
    /// The contender holds the lock, permits, leadership or membership.
    Holding,
    /// The contender is waiting for its turn.
    Waiting,
}

impl fmt::Display for ContenderState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ContenderState::Holding => "holds",
            ContenderState::Waiting => "waits",
        })
    }
}

/// Returns the state of each entry under the recipe's rule. `entries` must be in queue order.
pub(crate) fn contender_states(recipe: Recipe, entries: &[Entry]) -> Vec<ContenderState> {
    let Some(rule) = rule_of(recipe) else { return vec![ContenderState::Holding; entries.len()] };

    let place = |(position, entry): (usize, &Entry)| Contender {
        attempt: entry.attempt,
        position: position as u64,
        mode: entry.mode,
    };
    let queue: Contenders = entries.iter().enumerate().map(place).collect();

    let state = |entry: &Entry| match rule.decide(&queue, entry.attempt) {
        Decision::Granted => ContenderState::Holding,
        _ => ContenderState::Waiting,
    };
    entries.iter().map(state).collect()
}

#[cfg(test)]
mod tests {
    use ContenderState::{Holding, Waiting};
    use bytes::Bytes;

    use super::*;
    use crate::contract::contenders::AttemptIds;
    use crate::contract::contenders::Mode;

    fn states_of(recipe: Recipe, modes: &[Mode]) -> Vec<ContenderState> {
        let ids = AttemptIds::new().unwrap();
        let entry = |mode: &Mode| Entry {
            attempt: ids.next(),
            order: 1,
            mode: *mode,
            value: Bytes::new(),
            version: 1,
        };
        contender_states(recipe, &modes.iter().map(entry).collect::<Vec<_>>())
    }

    #[test]
    fn contenders_are_classified_as_holding_or_waiting_per_recipe() {
        let permits = |count, limit| Mode::Permits { count, limit, marked: false };
        let x = Mode::Exclusive;
        let s = Mode::Shared;

        assert_eq!(states_of(Recipe::Mutex, &[x, x]), [Holding, Waiting]);
        assert_eq!(states_of(Recipe::RwLock, &[s, s, x, s]), [Holding, Holding, Waiting, Waiting]);
        assert_eq!(
            states_of(Recipe::Semaphore, &[permits(2, 3), permits(2, 3), permits(1, 3)]),
            [Holding, Waiting, Waiting],
            "a small request does not overtake"
        );
        assert_eq!(
            states_of(Recipe::Semaphore, &[permits(2, 3), permits(1, 4), permits(1, 4)]),
            [Holding, Holding, Waiting],
            "the smallest limit applies"
        );

        let most = permits(u32::MAX, u32::MAX);
        assert_eq!(states_of(Recipe::Semaphore, &[most, most]), [Holding, Waiting], "no overflow");

        for recipe in [Recipe::Group, Recipe::DoubleBarrier] {
            assert_eq!(states_of(recipe, &[s, s]), [Holding, Holding]);
        }
        for recipe in [Recipe::Election, Recipe::Partition, Recipe::Once, Recipe::Schedule] {
            assert_eq!(states_of(recipe, &[x, x]), [Holding, Waiting]);
        }
    }
}
