//! The identity of entries across restores.
//!
//! # Implementation
//!
//! 1. A restore sets the service's orders back, so two entries can have the same order. The guide
//!    tells operators to raise the epoch then, and the ledger does the equivalent.
//! 2. Each entry gets a *serial*: its order, plus [`PER_RESTORE`] for each earlier restore. Since
//!    the checkers and resources see serials instead of orders, tokens must still be unique and no
//!    update may be lost.
//! 3. Attempt and order identify an entry. An entry that *returns* keeps its serial.
//! 4. The history omits the return of an entry or of a mode, because the history checker expects
//!    that queues only append. The omission makes a queue look shorter, which fails no grant.
//! 5. An entry that a restore removed or returned is *displaced*. The verdict excuses a grant only
//!    if the grant has such an entry.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, KeyPath};
use leasehold_core::{FencingToken, Held};
use leasehold_memory::{EntryEvent, EntryEventKind, RemovalReason};

use crate::log::Log;

/// A number above all orders. Decimal, so a reader of a log sees the order in a serial.
const PER_RESTORE: u64 = 1_000_000;

/// A record of every entry that the service has created.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<LedgerState>);

#[derive(Default)]
struct LedgerState {
    restores: u64,
    is_restoring: bool,
    /// Every entry so far, including the removed entries.
    entries: BTreeMap<EntryId, KnownEntry>,
    /// The serial of each existing entry.
    existing: BTreeMap<AttemptId, u64>,
    /// The serials of the entries that a restore has removed or returned.
    displaced: BTreeSet<u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EntryId {
    attempt: AttemptId,
    order: u64,
}

struct KnownEntry {
    queue: KeyPath,
    serial: u64,
}

impl LedgerState {
    /// Records an entry that exists for the first time, and returns its new serial.
    fn add(&mut self, id: EntryId, queue: &KeyPath) -> u64 {
        let serial = id.order + self.restores * PER_RESTORE;
        self.existing.insert(id.attempt, serial);
        self.entries.insert(id, KnownEntry { queue: queue.clone(), serial });
        serial
    }

    /// Records the return of a known entry, and returns its old serial.
    fn bring_back(&mut self, id: EntryId, log: &Log) -> u64 {
        let serial = self.entries[&id].serial;
        self.existing.insert(id.attempt, serial);

        log.count("entry_returned");
        self.displaced.insert(serial);
        serial
    }

    fn remove(&mut self, attempt: AttemptId, why: RemovalReason, log: &Log) {
        let serial = self.existing.remove(&attempt).expect("only an existing entry is removed");

        if self.is_restoring && why == RemovalReason::Forced {
            log.count("entry_forgotten");
            self.displaced.insert(serial);
        }
    }

    /// Returns `true` if the existing entry of `attempt` has come back through a restore.
    fn has_returned(&self, attempt: AttemptId) -> bool {
        self.displaced.contains(&self.existing[&attempt])
    }

    /// Returns the serials of all entries that have had this order in `queue`.
    fn serials_of(&self, queue: &KeyPath, order: u64) -> impl Iterator<Item = u64> {
        self.entries
            .iter()
            .filter(move |(id, entry)| id.order == order && entry.queue == *queue)
            .map(|(_, entry)| entry.serial)
    }
}

impl Ledger {
    /// Calls `restore`, and attributes the changes during the call to the restore.
    pub(crate) fn during_restore(&self, restore: impl FnOnce()) {
        self.0.lock().is_restoring = true;
        restore();

        let mut state = self.0.lock();
        state.is_restoring = false;
        state.restores += 1;
    }

    /// Replaces the order in a change by the serial. Returns `false` if the history must omit the
    /// change.
    pub(crate) fn record(&self, change: &mut EntryEvent, log: &Log) -> bool {
        let mut state = self.0.lock();
        let attempt = change.attempt;

        match &mut change.kind {
            EntryEventKind::Created { order, .. } => {
                let id = EntryId { attempt, order: *order };
                let is_new = !state.entries.contains_key(&id);
                *order = if is_new { state.add(id, &change.path) } else { state.bring_back(id, log) };
                is_new
            }
            EntryEventKind::Removed(why) => {
                // Asked first, because the removal itself can displace the entry.
                let has_returned = state.has_returned(attempt);
                state.remove(attempt, *why, log);
                !has_returned
            }
            // During a restore, any other change only returns the entry to an earlier state.
            _ => !state.has_returned(attempt) && !state.is_restoring,
        }
    }

    /// Returns a hold's token, with the serial as its order.
    pub(crate) fn token(&self, held: &Held) -> FencingToken {
        let state = self.0.lock();
        let token = held.fencing_token();

        let id = EntryId { attempt: held.attempt(), order: token.order() };
        let serial = match state.entries.get(&id) {
            Some(entry) => entry.serial,
            None => token.order(),
        };
        FencingToken::new(token.epoch(), serial, token.sub_order())
    }

    /// Returns `true` if the entry of a hold exists.
    pub(crate) fn has_entry(&self, held: &Held) -> bool {
        let serial = self.token(held).order();
        self.0.lock().existing.get(&held.attempt()) == Some(&serial)
    }

    /// Returns `true` if a restore removed or returned the entry with this serial.
    pub(crate) fn is_displaced(&self, serial: u64) -> bool {
        self.0.lock().displaced.contains(&serial)
    }

    /// Returns `true` if a restore explains that the first entry of `path` had the order `before`,
    /// and then the lower order `after`: the second entry is displaced, or is the newer entry.
    pub(crate) fn is_order_set_back(&self, path: &KeyPath, before: u64, after: u64) -> bool {
        let state = self.0.lock();
        let is_displaced = |second| state.displaced.contains(&second);
        let is_newer = |second| state.serials_of(path, before).any(|first| first < second);

        state.serials_of(path, after).any(|second| is_displaced(second) || is_newer(second))
    }
}
