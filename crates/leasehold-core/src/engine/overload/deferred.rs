//! The calls that wait for a slot under the cap, and the order in which they get one.
//!
//! A free slot goes to the lock of the newest call, provided that call has time left, because the
//! oldest calls would give up before their reply. Within that lock, it goes to the oldest call that
//! isn't known to be out of time, so that the lock's callers keep their order.
//!
//! The runtime may run woken tasks in any order, so a lock's admitted calls are woken one at a
//! time. Each wakes the next as it resumes or is dropped, and a new call waits behind them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Patience;
use super::controller::Controller;
use crate::contract::key_path::KeyPath;

/// A call has time if this many average round trips fit before its deadline.
const MIN_ROUND_TRIPS_LEFT: u32 = 2;

/// A call that wants to enqueue.
pub(super) struct Call {
    pub(super) path: KeyPath,
    pub(super) since: Instant,
    pub(super) patience: Patience,
}

impl Call {
    /// Returns `true` if the caller will probably still be there when its reply arrives.
    fn has_time(&self, controller: &Controller) -> bool {
        let deadline = match self.patience {
            Patience::Until(deadline) => deadline,
            Patience::Unknown | Patience::Exempt => self.since + controller.patience(),
        };
        controller.latency().is_none_or(|latency| Instant::now() + latency * MIN_ROUND_TRIPS_LEFT <= deadline)
    }

    fn is_known_to_be_out_of_time(&self, controller: &Controller) -> bool {
        matches!(self.patience, Patience::Until(_)) && !self.has_time(controller)
    }
}

/// The deferred calls, identified by tickets that increase in order of arrival.
#[derive(Default)]
pub(super) struct DeferredCalls {
    /// Dropping a sender wakes its call.
    by_ticket: BTreeMap<u64, (Call, oneshot::Sender<()>)>,
    by_lock: BTreeSet<(KeyPath, u64)>,
    /// The calls that have been admitted, but whose tasks haven't resumed yet. The first call of
    /// each lock has been woken.
    resuming: BTreeMap<(KeyPath, u64), Option<oneshot::Sender<()>>>,
}

impl DeferredCalls {
    /// Adds a call, and returns a channel that closes when the call may resume.
    pub(super) fn insert(&mut self, ticket: u64, call: Call) -> oneshot::Receiver<()> {
        let (sender, admission) = oneshot::channel();
        self.by_lock.insert((call.path.clone(), ticket));
        self.by_ticket.insert(ticket, (call, sender));
        admission
    }

    /// Admits a call. Returns `false` if it has been admitted already.
    pub(super) fn admit(&mut self, ticket: u64) -> bool {
        let Some((call, sender)) = self.by_ticket.remove(&ticket) else { return false };
        let key = (call.path.clone(), ticket);
        self.by_lock.remove(&key);

        self.resuming.insert(key, Some(sender));
        self.wake_first(&call.path);
        true
    }

    /// Removes a call that has resumed or stopped. Returns `true` if it had been admitted.
    pub(super) fn remove(&mut self, path: &KeyPath, ticket: u64) -> bool {
        let key = (path.clone(), ticket);
        self.by_ticket.remove(&ticket);
        self.by_lock.remove(&key);

        let was_admitted = self.resuming.remove(&key).is_some();
        self.wake_first(path);
        was_admitted
    }

    fn wake_first(&mut self, path: &KeyPath) {
        if let Some((_, sender)) = self.resuming.range_mut(keys_of(path)).next() {
            *sender = None;
        }
    }

    /// Returns `true` if a call for this lock has been admitted, but hasn't resumed yet.
    pub(super) fn is_resuming(&self, path: &KeyPath) -> bool {
        !self.resuming.is_empty() && self.resuming.range(keys_of(path)).next().is_some()
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.by_ticket.keys().next().copied()
    }

    pub(super) fn has_call_for(&self, path: &KeyPath) -> bool {
        self.line(path).next().is_some()
    }

    /// Returns the lock's oldest call that isn't known to be out of time.
    pub(super) fn first_in_line(&self, path: &KeyPath, controller: &Controller) -> Option<u64> {
        self.line(path).find(|ticket| {
            let (call, _) = &self.by_ticket[ticket];
            !call.is_known_to_be_out_of_time(controller)
        })
    }

    /// Returns the call that should get a free slot, if any.
    pub(super) fn next_for_free_slot(&self, controller: &Controller) -> Option<u64> {
        let (newest, _) = self.by_ticket.values().next_back()?;
        if newest.has_time(controller) { self.first_in_line(&newest.path, controller) } else { None }
    }

    /// Returns the tickets of a lock's calls, oldest first.
    fn line(&self, path: &KeyPath) -> impl Iterator<Item = u64> {
        self.by_lock.range(keys_of(path)).map(|(_, ticket)| *ticket)
    }
}

fn keys_of(path: &KeyPath) -> RangeInclusive<(KeyPath, u64)> {
    (path.clone(), 0)..=(path.clone(), u64::MAX)
}
