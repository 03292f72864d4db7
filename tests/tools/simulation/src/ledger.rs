//! The identity of entries across restores.
//!
//! # Implementation
//!
//! 1. A restore sets the service's orders back, so two entries can have the same order. The guide
//!    tells operators to raise the epoch then, and the ledger does the equivalent.
//! 2. Each entry gets a *serial*: its order, plus [`PER_RESTORE`] for each earlier restore. The
//!    checkers and the resources see serials instead of orders. So tokens must still be unique, and
//!    no update may be lost.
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
    /// The queue and serial of each entry, by attempt and order.
    serials: BTreeMap<(AttemptId, u64), (KeyPath, u64)>,
    /// The serial of each existing entry.
    existing: BTreeMap<AttemptId, u64>,
    displaced: BTreeSet<u64>,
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
        let state = &mut *self.0.lock();
        if let EntryEventKind::Created { order, .. } = &mut change.kind {
            let key = (change.attempt, *order);
            let returns = state.serials.contains_key(&key);
            let new = (change.path.clone(), *order + state.restores * PER_RESTORE);
            *order = state.serials.entry(key).or_insert(new).1;
            state.existing.insert(change.attempt, *order);
            if returns {
                log.count("entry_returned");
                state.displaced.insert(*order);
            }
            return !returns;
        }
        let serial = state.existing[&change.attempt];
        let has_returned = state.displaced.contains(&serial);
        let EntryEventKind::Removed(why) = change.kind else { return !has_returned && !state.is_restoring };
        state.existing.remove(&change.attempt);
        if state.is_restoring && why == RemovalReason::Forced {
            log.count("entry_forgotten");
            state.displaced.insert(serial);
        }
        !has_returned
    }

    /// Returns a hold's token, with the serial as its order.
    pub(crate) fn token(&self, held: &Held) -> FencingToken {
        let state = self.0.lock();
        let token = held.fencing_token();
        let entry = state.serials.get(&(held.attempt(), token.order()));
        let serial = entry.map_or(token.order(), |(_, serial)| *serial);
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
        let serials = |order| {
            let entries =
                state.serials.iter().filter(move |(key, (queue, _))| key.1 == order && queue == path);
            entries.map(|(_, (_, serial))| *serial)
        };
        serials(after)
            .any(|serial| state.displaced.contains(&serial) || serials(before).any(|it| it < serial))
    }
}
