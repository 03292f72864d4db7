//! Who of a queue holds, by the recipe's rule.

use std::fmt;

use crate::contract::backend::Entry;
use crate::contract::contenders::{Contender, Contenders};
use crate::contract::recipe::Recipe;
use crate::rules::{Decision, rule_of};

/// Whether a contender holds or waits, by its recipe's rule.
///
/// It follows from the queue alone. A contender that has only just become a holder may not know yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ContenderState {
    /// It holds: the lock, some permits, the leadership, its membership.
    Holding,
    /// It waits for its turn.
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

/// The standing of each entry of a queue, which are in the queue's order: what the recipe's own rule says of it.
pub(crate) fn contender_states(recipe: Recipe, entries: &[Entry]) -> Vec<ContenderState> {
    let Some(rule) = rule_of(recipe) else { return vec![ContenderState::Holding; entries.len()] };
    let place = |(position, entry): (usize, &Entry)| Contender {
        attempt: entry.attempt,
        position: position as u64,
        mode: entry.mode,
    };
    let queue: Contenders = entries.iter().enumerate().map(place).collect();
    let state = |entry: &Entry| match rule.decide(&queue, entry.attempt) {
        Decision::Granted { .. } => ContenderState::Holding,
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
    fn contenders_granted_by_the_rule_are_holding() {
        let permits = |count, limit| Mode::Permits { count, limit, granted: false };
        let (x, s) = (Mode::Exclusive, Mode::Shared);
        assert_eq!(states_of(Recipe::Mutex, &[x, x]), [Holding, Waiting]);
        assert_eq!(states_of(Recipe::RwLock, &[s, s, x, s]), [Holding, Holding, Waiting, Waiting]);
        assert_eq!(
            states_of(Recipe::Semaphore, &[permits(2, 3), permits(2, 3), permits(1, 3)]),
            [Holding, Waiting, Waiting],
            "nobody overtakes"
        );
        assert_eq!(
            states_of(Recipe::Semaphore, &[permits(2, 3), permits(1, 4)]),
            [Holding, Waiting],
            "who disagrees"
        );
        let most = permits(u32::MAX, u32::MAX);
        assert_eq!(states_of(Recipe::Semaphore, &[most, most]), [Holding, Waiting], "without an overflow");
        for recipe in [Recipe::Group, Recipe::DoubleBarrier] {
            assert_eq!(states_of(recipe, &[s, s]), [Holding, Holding]);
        }
        for recipe in [Recipe::Election, Recipe::Partition, Recipe::Once] {
            assert_eq!(states_of(recipe, &[x, x]), [Holding, Waiting]);
        }
    }
}
