//! The state that the callers of a single flight share within a coordinator.
//!
//! # Implementation
//!
//! 1. A single lock protects the table, and is never held across an await.
//! 2. Each name has a row that counts its [`FlightHandle`]s, and the last handle to leave removes
//!    it. This way, concurrent callers share a [`Flight`] and unused names don't take up memory.
//! 3. Only handles have receivers, and a handle drops its receiver after leaving the row. A
//!    flight's channel therefore closes when the last handle leaves, and never reopens.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::held_guard::HeldGuard;
use crate::contract::key_path::KeyPath;
use crate::error::Error;
use crate::util::sync::Mutex;

/// The flights of a coordinator.
#[derive(Default)]
pub(crate) struct Flights {
    table: Mutex<BTreeMap<KeyPath, Row>>,
}

#[derive(Default)]
struct Row {
    handles: usize,
    flight: watch::Sender<Flight>,
}

/// The state shared by callers that had a cache miss on the same name.
#[derive(Default)]
pub(crate) struct Flight {
    pub(crate) phase: Phase,
    pub(crate) is_probing: bool,
    /// The lock's guard, kept here until the first of `waiters` takes it.
    pub(crate) grant: Option<HeldGuard>,
    /// How many times since the last load the lock was released because no waiter took it.
    pub(crate) untaken_grants: u32,
    /// The tickets of the callers that are ready to take the lock, excluding those in the middle of
    /// a cache lookup.
    pub(crate) waiters: BTreeSet<u64>,
    /// The tickets of the waiters that ignore cache hits and therefore need the lock.
    pub(crate) overdue: BTreeSet<u64>,
    pub(crate) next_ticket: u64,
    /// How many attempts have found the lock busy. This is reset by a grant, or by a cache hit
    /// while no waiter is overdue.
    pub(crate) busy_attempts: u32,
    /// When the first attempt counted in `busy_attempts` was made.
    pub(crate) busy_since: Option<Instant>,
    /// The time from `busy_since` to the last grant.
    pub(crate) waited: Duration,
    pub(crate) events: EventCounts,
    pub(crate) last_reply: Option<Instant>,
    pub(crate) last_error: Option<Error>,
}

/// The progress of a flight's current round.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No round is running.
    #[default]
    Idle,
    /// The non-blocking attempt is waiting for its reply.
    Trying,
    /// The lock is held, either by this coordinator or by another one.
    Held,
}

/// A flight's event counts so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct EventCounts {
    pub(crate) replies: u64,
    pub(crate) errors: u64,
    pub(crate) ended_holds: u64,
    pub(crate) failed_loads: u64,
    pub(crate) hits: u64,
}

/// A caller's handle to a [`Flight`].
pub(crate) struct FlightHandle<'a> {
    flights: &'a Flights,
    pub(crate) path: KeyPath,
    pub(crate) flight: watch::Sender<Flight>,
    pub(crate) changes: watch::Receiver<Flight>,
}

impl Flights {
    pub(crate) fn join(&self, path: KeyPath) -> FlightHandle<'_> {
        let mut table = self.table.lock();
        let Row { handles, flight } = table.entry(path.clone()).or_default();
        *handles += 1;
        FlightHandle { flights: self, path, flight: flight.clone(), changes: flight.subscribe() }
    }
}

impl Drop for FlightHandle<'_> {
    fn drop(&mut self) {
        let mut table = self.flights.table.lock();
        let Entry::Occupied(mut row) = table.entry(self.path.clone()) else { return };

        row.get_mut().handles -= 1;
        if row.get().handles == 0 {
            row.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::key_path::{KeyKind, Namespace};

    #[test]
    fn flight_is_removed_when_its_last_handle_is_dropped() {
        let flights = Flights::default();
        let join = |name| flights.join(KeyPath::new(&Namespace::default(), KeyKind::Mutex, name).unwrap());

        let first = join("a");
        let second = join("a");
        let unrelated = join("b");
        assert!(!first.flight.same_channel(&unrelated.flight));

        drop((first, unrelated));
        assert!(second.flight.same_channel(&join("a").flight));
        assert_eq!(flights.table.lock().len(), 1);

        drop(second);
        assert!(flights.table.lock().is_empty());
    }
}
