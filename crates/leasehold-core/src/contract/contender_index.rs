//! The maps behind a queue with several contenders.

use std::collections::{BTreeMap, HashMap, btree_map};

use crate::contract::contenders::{AttemptId, Contender, Mode};

/// An entry's position, with its attempt to break ties.
type SortKey = (u64, AttemptId);

/// Contenders, indexed both by position and by attempt.
#[derive(Debug, Clone, Default)]
pub(super) struct ContenderIndex {
    by_position: BTreeMap<SortKey, Mode>,
    positions: HashMap<AttemptId, u64>,
}

impl ContenderIndex {
    /// Builds the maps in bulk, because long queues are often listed again. If an attempt occurs
    /// several times, its last entry wins.
    pub(super) fn from_entries(entries: &[Contender]) -> Self {
        let positions: HashMap<_, _> = entries.iter().map(|entry| (entry.attempt, entry.position)).collect();

        let placed = entries.iter().map(|entry| ((entry.position, entry.attempt), entry.mode));
        let mut by_position: BTreeMap<_, _> = placed.collect();
        let has_repeated_attempts = by_position.len() > positions.len();
        if has_repeated_attempts {
            by_position.retain(|(position, attempt), _| positions.get(attempt) == Some(position));
        }

        Self { by_position, positions }
    }

    pub(super) fn insert(&mut self, contender: Contender) {
        let Contender { attempt, position, mode } = contender;

        let replaced = self.positions.insert(attempt, position);
        if let Some(old_position) = replaced {
            self.by_position.remove(&(old_position, attempt));
        }
        self.by_position.insert((position, attempt), mode);
    }

    pub(super) fn remove(&mut self, attempt: AttemptId) -> bool {
        let Some(position) = self.positions.remove(&attempt) else { return false };
        self.by_position.remove(&(position, attempt)).is_some()
    }

    pub(super) fn get(&self, attempt: AttemptId) -> Option<Contender> {
        let position = *self.positions.get(&attempt)?;
        let mode = *self.by_position.get(&(position, attempt))?;
        Some(Contender { attempt, position, mode })
    }

    pub(super) fn len(&self) -> usize {
        self.by_position.len()
    }

    /// Returns all entries in order.
    pub(super) fn all(&self) -> btree_map::Iter<'_, SortKey, Mode> {
        self.by_position.iter()
    }

    /// Returns the entries ahead of `attempt` in order, or `None` if it has no entry.
    pub(super) fn ahead_of(&self, attempt: AttemptId) -> Option<btree_map::Range<'_, SortKey, Mode>> {
        let position = *self.positions.get(&attempt)?;
        Some(self.by_position.range(..(position, attempt)))
    }
}
