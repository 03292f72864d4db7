//! What is known of the entries of one session that wait for their turn alone in one queue.

use std::collections::{HashMap, HashSet};

use leasehold_core::replica::{Waiters, WakeList};
use leasehold_core::{AttemptId, BackendError, Contender, Mode};
use tokio::time::Instant;

use crate::queue::head_notify::notification::{EntryRef, HeadNotification};
use crate::queue::key_pool::KeySlot;
use crate::queue::keys::StoredEntry;

#[derive(Default)]
pub(super) struct WaiterTable {
    pub(super) entries: HashMap<AttemptId, WaitingEntry>,
    pub(super) waiters: Waiters<AttemptId>,
    pub(super) running: bool,
    pub(super) last_used: Option<Instant>,
    /// The newest revision of the session's key that is known; zero if there is none.
    pub(super) key_revision: i64,
    pub(super) failure: Option<BackendError>,
}

/// An entry of this session, or what may become one.
pub(super) struct WaitingEntry {
    pub(super) slot: KeySlot,
    /// Zero before the enqueue is answered.
    pub(super) order: u64,
    pub(super) version: u64,
    pub(super) mode: Mode,
    pub(super) predecessor: Predecessor,
    /// A turn may have been missed since the enqueue was sent.
    pub(super) may_have_missed_notification: bool,
}

pub(super) enum Predecessor {
    /// To be looked up.
    Unknown,
    /// Somebody who was ahead; he may have left, and others may be between.
    Approximate(Contender),
    /// The one next ahead, by a look, and its slot.
    Exact(Contender, KeySlot),
    /// Nobody any more, and who comes behind.
    AtHead(Vec<EntryRef>),
}

impl Predecessor {
    /// Whether that one is believed to be ahead.
    pub(super) fn is(&self, attempt: AttemptId) -> bool {
        match self {
            Self::Approximate(ahead) | Self::Exact(ahead, _) => ahead.attempt == attempt,
            Self::Unknown | Self::AtHead(_) => false,
        }
    }
}

impl WaiterTable {
    pub(super) fn remove(&mut self, attempt: AttemptId) -> bool {
        let was_here = self.entries.remove(&attempt).is_some();
        if was_here {
            self.last_used = Some(Instant::now());
        }
        was_here
    }

    pub(super) fn remove_and_wake(&mut self, attempt: AttemptId, wake_list: &mut WakeList) {
        if self.remove(attempt) {
            self.waiters.mark_changed(&attempt, wake_list);
        }
    }

    /// The revision of the newest entry of this session.
    pub(super) fn newest_order(&self) -> u64 {
        self.entries.values().map(|own| own.order).max().unwrap_or_default()
    }

    /// Takes over a look at the whole queue, as of a revision.
    pub(super) fn apply_listing(
        &mut self,
        revision: u64,
        entries: &[StoredEntry<'_>],
        wake_list: &mut WakeList,
    ) {
        let there: HashSet<AttemptId> = entries.iter().map(|entry| entry.attempt).collect();
        let gone: Vec<AttemptId> = self
            .entries
            .iter()
            .filter(|(attempt, own)| own.order > 0 && own.order <= revision && !there.contains(attempt))
            .map(|(attempt, _)| *attempt)
            .collect();
        gone.into_iter().for_each(|attempt| self.remove_and_wake(attempt, wake_list));
        for (index, entry) in entries.iter().enumerate() {
            let Some(own) = self.entries.get_mut(&entry.attempt) else { continue };
            if own.version < entry.modified {
                (own.version, own.mode) = (entry.modified, entry.mode);
                self.waiters.mark_changed(&entry.attempt, wake_list);
            }
            if !matches!(own.predecessor, Predecessor::Unknown) || own.order == 0 {
                continue;
            }
            own.predecessor =
                match index.checked_sub(1).and_then(|ahead| Some((&entries[ahead], entries[ahead].slot?))) {
                    Some((next, slot)) => Predecessor::Exact(
                        Contender { attempt: next.attempt, position: next.created, mode: next.mode },
                        slot,
                    ),
                    None => Predecessor::AtHead(entries[1..].iter().filter_map(EntryRef::of).collect()),
                };
        }
    }

    /// Turns may have been missed.
    pub(super) fn invalidate_predecessors(&mut self, wake_list: &mut WakeList) {
        for (attempt, own) in &mut self.entries {
            own.may_have_missed_notification |= own.order == 0;
            if let Predecessor::Approximate(_) | Predecessor::Exact(..) = own.predecessor {
                own.predecessor = Predecessor::Unknown;
                self.waiters.mark_changed(attempt, wake_list);
            }
        }
    }

    /// Whether it concerned an entry that is here.
    pub(super) fn apply_notification(
        &mut self,
        notification: HeadNotification,
        wake_list: &mut WakeList,
    ) -> bool {
        let Some(own) = self.entries.get_mut(&notification.head.attempt) else { return false };
        if own.order != 0 && own.order != notification.head.order {
            return false;
        }
        own.predecessor = Predecessor::AtHead(notification.successors);
        self.waiters.mark_changed(&notification.head.attempt, wake_list);
        true
    }
}
