//! The history of each queue, according to the service's event log.

use std::collections::HashMap;

use leasehold_core::backend::Mode;

use super::event::{EventKind, RemovalCause};
use super::operations::{History, Moment};

/// An entry, from creation to removal.
#[derive(Debug)]
pub(super) struct EntryHistory {
    pub(super) order: u64,
    pub(super) position: u64,
    pub(super) created: usize,
    /// Each mode with its start.
    pub(super) modes: Vec<(Moment, Mode)>,
    pub(super) removed: Option<(usize, RemovalCause)>,
}

impl EntryHistory {
    pub(super) fn mode_at(&self, moment: Moment) -> Mode {
        let from = self.modes.partition_point(|(from, _)| *from <= moment);
        self.modes[from.saturating_sub(1)].1
    }
}

/// The entries of one queue, in the order of their creation.
#[derive(Debug, Default)]
pub(super) struct QueueHistory {
    pub(super) entries: Vec<EntryHistory>,
    by_order: HashMap<u64, usize>,
}

impl QueueHistory {
    pub(super) fn of_order(&self, order: u64) -> Option<&EntryHistory> {
        self.by_order.get(&order).map(|place| &self.entries[*place])
    }
}

/// Returns the queues in the event log.
pub(super) fn queues(history: &History) -> HashMap<&str, QueueHistory> {
    let mut queues: HashMap<&str, QueueHistory> = HashMap::new();
    let mut present: HashMap<(&str, &str), usize> = HashMap::new();

    for (index, event) in history.events().iter().enumerate() {
        match &event.kind {
            EventKind::EntryCreated { lock, entry, order, position, mode } => {
                let queue = queues.entry(lock).or_default();
                let place = queue.entries.len();
                present.insert((lock, entry), place);
                // If two entries have the same order, keep the first. Another check reports them.
                queue.by_order.entry(*order).or_insert(place);
                queue.entries.push(EntryHistory {
                    order: *order,
                    position: *position,
                    created: index,
                    modes: vec![(history.moment(index), *mode)],
                    removed: None,
                });
            }
            EventKind::EntryChanged { lock, entry, mode } => {
                if let Some(place) = present.get(&(lock.as_str(), entry.as_str())) {
                    let life = &mut queues.entry(lock).or_default().entries[*place];
                    life.modes.push((history.moment(index), *mode));
                }
            }
            EventKind::EntryRemoved { lock, entry, why } => {
                if let Some(place) = present.remove(&(lock.as_str(), entry.as_str())) {
                    queues.entry(lock).or_default().entries[place].removed = Some((index, *why));
                }
            }
            _ => {}
        }
    }

    queues
}
