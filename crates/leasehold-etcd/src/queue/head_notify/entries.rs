//! Tracks a session's entries in one queue while they wait for a notification.

use std::collections::{HashMap, HashSet};

use leasehold_core::backend::replica::{Waiters, WakeList};
use leasehold_core::backend::{AttemptId, BackendError, Contender, Mode};
use tokio::time::Instant;

use crate::keys::StoredEntry;
use crate::keys::key_pool::KeySlot;
use crate::queue::head_notify::notification::{EntryRef, HeadNotification};

#[derive(Default)]
pub(super) struct WaiterTable {
    pub(super) entries: HashMap<AttemptId, WaitingEntry>,
    pub(super) waiters: Waiters<AttemptId>,
    pub(super) running: bool,
    pub(super) last_used: Option<Instant>,
    /// The newest known revision of the notification key, or zero if the key does not exist.
    pub(super) key_revision: i64,
    pub(super) failure: Option<BackendError>,
}

/// An existing or pending entry of this session.
pub(super) struct WaitingEntry {
    pub(super) slot: KeySlot,
    /// Zero until the enqueue reply arrives.
    pub(super) order: u64,
    pub(super) version: u64,
    pub(super) mode: Mode,
    pub(super) predecessor: Predecessor,
    /// `true` if the watch opened or reopened while the enqueue was pending.
    pub(super) may_have_missed_notification: bool,
}

impl WaitingEntry {
    /// Returns `true` once the enqueue reply has arrived.
    pub(super) fn is_confirmed(&self) -> bool {
        self.order != 0
    }
}

pub(super) enum Predecessor {
    /// A listing is needed.
    Unknown,
    /// An earlier entry, which may already be gone and isn't necessarily the direct predecessor.
    Approximate(Contender),
    /// The direct predecessor according to a listing, and its slot.
    Exact(Contender, KeySlot),
    /// No predecessor is left. Contains the successors.
    AtHead(Vec<EntryRef>),
}

impl Predecessor {
    /// Returns the predecessor of the entry at `index` in a listing of the whole queue.
    fn in_listing(entries: &[StoredEntry<'_>], index: usize) -> Self {
        if let Some(ahead) = entries[..index].last()
            && let Some(slot) = ahead.slot
        {
            let contender = Contender { attempt: ahead.attempt, position: ahead.created, mode: ahead.mode };
            return Self::Exact(contender, slot);
        }

        let successors = entries[1..].iter().filter_map(EntryRef::of).collect();
        Self::AtHead(successors)
    }

    pub(super) fn is_at_head(&self) -> bool {
        matches!(self, Self::AtHead(_))
    }

    /// Returns `true` if `attempt` is the recorded predecessor.
    pub(super) fn is(&self, attempt: AttemptId) -> bool {
        match self {
            Self::Approximate(ahead) | Self::Exact(ahead, _) => ahead.attempt == attempt,
            Self::Unknown | Self::AtHead(_) => false,
        }
    }
}

impl WaiterTable {
    /// Returns `true` if the entry was in the table.
    pub(super) fn remove(&mut self, attempt: AttemptId) -> bool {
        let was_present = self.entries.remove(&attempt).is_some();
        if was_present {
            self.last_used = Some(Instant::now());
        }
        was_present
    }

    pub(super) fn remove_and_wake(&mut self, attempt: AttemptId, wake_list: &mut WakeList) {
        let was_present = self.remove(attempt);
        if was_present {
            self.waiters.mark_changed(&attempt, wake_list);
        }
    }

    /// Returns the create revision of this session's newest entry.
    pub(super) fn newest_order(&self) -> u64 {
        self.entries.values().map(|own| own.order).max().unwrap_or_default()
    }

    /// Applies a listing of the whole queue at `revision`.
    pub(super) fn apply_listing(
        &mut self,
        revision: u64,
        entries: &[StoredEntry<'_>],
        wake_list: &mut WakeList,
    ) {
        let listed: HashSet<AttemptId> = entries.iter().map(|entry| entry.attempt).collect();
        let gone: Vec<AttemptId> = self
            .entries
            .iter()
            .filter(|(attempt, own)| own.is_confirmed() && own.order <= revision && !listed.contains(attempt))
            .map(|(attempt, _)| *attempt)
            .collect();
        for attempt in gone {
            self.remove_and_wake(attempt, wake_list);
        }

        for (index, entry) in entries.iter().enumerate() {
            let Some(own) = self.entries.get_mut(&entry.attempt) else { continue };
            if own.version < entry.modified {
                own.version = entry.modified;
                own.mode = entry.mode;
                self.waiters.mark_changed(&entry.attempt, wake_list);
            }

            if own.is_confirmed() && matches!(own.predecessor, Predecessor::Unknown) {
                own.predecessor = Predecessor::in_listing(entries, index);
            }
        }
    }

    /// Makes all waiters list the queue again, because notifications may have been missed.
    pub(super) fn invalidate_predecessors(&mut self, wake_list: &mut WakeList) {
        for (attempt, own) in &mut self.entries {
            if !own.is_confirmed() {
                own.may_have_missed_notification = true;
            }

            if let Predecessor::Approximate(_) | Predecessor::Exact(..) = own.predecessor {
                own.predecessor = Predecessor::Unknown;
                self.waiters.mark_changed(attempt, wake_list);
            }
        }
    }

    /// Returns `true` if the notification is for an entry in this table.
    pub(super) fn apply_notification(
        &mut self,
        notification: HeadNotification,
        wake_list: &mut WakeList,
    ) -> bool {
        let Some(own) = self.entries.get_mut(&notification.head.attempt) else { return false };
        if own.is_confirmed() && own.order != notification.head.order {
            return false;
        }

        own.predecessor = Predecessor::AtHead(notification.successors);
        self.waiters.mark_changed(&notification.head.attempt, wake_list);
        true
    }
}
