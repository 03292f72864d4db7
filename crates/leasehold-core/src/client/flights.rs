//! The state that the callers of a single flight share within a coordinator.
//!
//! # Implementation
//!
//! 1. A single lock protects the table, and is never held across an await.
//! 2. Each [`Seat`] counts in the row of its name, and the last seat removes the row. So concurrent
//!    callers share a [`Flight`], and an unused name takes no memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Deref;
use std::sync::Arc;

use tokio::sync::watch;

use crate::contract::key_path::KeyPath;
use crate::error::Error;
use crate::util::sync::Mutex;

/// The flights of a coordinator, each with its number of seats.
#[derive(Default)]
pub(crate) struct Flights(Mutex<BTreeMap<KeyPath, (usize, Arc<Flight>)>>);

/// The shared state of the callers that have missed the same name.
#[derive(Default)]
pub(crate) struct Flight {
    /// The right to use the service for all callers, granted in FIFO order.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    /// Written only with the turn. A notification makes the callers read the cache again.
    pub(crate) progress: watch::Sender<Progress>,
}

/// The results of the turns so far.
#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) failed_loads: u64,
    pub(crate) errors: u64,
    pub(crate) last_error: Option<Error>,
    /// `true` if the service has replied since the last error.
    pub(crate) has_reply: bool,
}

/// A caller's share of a [`Flight`].
pub(crate) struct Seat<'a> {
    flights: &'a Flights,
    path: KeyPath,
    flight: Arc<Flight>,
}

impl Flights {
    pub(crate) fn join(&self, path: KeyPath) -> Seat<'_> {
        let mut table = self.0.lock();
        let (seats, flight) = table.entry(path.clone()).or_default();
        *seats += 1;
        Seat { flights: self, path, flight: flight.clone() }
    }
}

impl Seat<'_> {
    pub(crate) fn path(&self) -> &KeyPath {
        &self.path
    }
}

impl Deref for Seat<'_> {
    type Target = Flight;

    fn deref(&self) -> &Flight {
        &self.flight
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        if let Entry::Occupied(mut row) = self.flights.0.lock().entry(self.path.clone()) {
            row.get_mut().0 -= 1;
            if row.get().0 == 0 {
                row.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::key_path::{KeyKind, Namespace};

    #[test]
    fn a_flight_lasts_as_long_as_its_seats() {
        let flights = Flights::default();
        let join = |name| flights.join(KeyPath::new(&Namespace::default(), KeyKind::Mutex, name).unwrap());
        let (first, second, stranger) = (join("a"), join("a"), join("b"));
        assert!(!Arc::ptr_eq(&first.flight, &stranger.flight));
        drop((first, stranger));
        assert!(Arc::ptr_eq(&second.flight, &join("a").flight));
        assert_eq!(flights.0.lock().len(), 1);
        drop(second);
        assert!(flights.0.lock().is_empty());
    }
}
