//! Stamps, which let a transaction check a register's version.

use std::collections::HashMap;
use std::sync::Arc;

use futures::FutureExt;
use leasehold_core::backend::AttemptId;
use leasehold_core::backend::sync::Mutex;
use zookeeper_client::{Stat, StateWatcher};

use crate::connection::Connection;
use crate::layout::listing::as_unsigned;

/// A session's cache is cleared when it reaches this many stamps.
const MAX_STAMPS: usize = 1024;

/// Identifies a write to a register.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp {
    /// The zxid of the write.
    pub(super) version: u64,
    /// The name of the child that was created with the node.
    pub(super) marker: Option<AttemptId>,
    pub(super) data_version: i32,
}

impl Stamp {
    pub(super) fn new(marker: Option<AttemptId>, stat: &Stat) -> Self {
        Self { version: as_unsigned(stat.mzxid), marker, data_version: stat.version }
    }

    pub(super) fn of_listing(children: &[String], stat: &Stat) -> Self {
        Self::new(children.iter().find_map(|child| child.parse().ok()), stat)
    }
}

/// The last known stamps of recently used registers, by path.
pub(super) struct StampCache {
    connection: Arc<Connection>,
    stamps: Mutex<(HashMap<String, Stamp>, StateWatcher)>,
}

impl StampCache {
    pub(super) fn new(connection: Arc<Connection>) -> Self {
        Self { stamps: Mutex::new((HashMap::new(), connection.states())), connection }
    }

    /// Takes a stamp out of the cache, since it will be useless whether its transaction succeeds or
    /// fails.
    pub(super) fn take(&self, path: &str) -> Option<Stamp> {
        self.with_stamps(|stamps| stamps.remove(path))
    }

    /// Caches a stamp, unless it has no marker and could therefore match a recreated node.
    pub(super) fn insert(&self, path: &str, stamp: Stamp) {
        if stamp.marker.is_none() {
            return;
        }

        self.with_stamps(|stamps| {
            if stamps.len() >= MAX_STAMPS {
                stamps.clear();
            }
            stamps.insert(path.to_owned(), stamp);
        });
    }

    fn with_stamps<T>(&self, action: impl FnOnce(&mut HashMap<String, Stamp>) -> T) -> T {
        let (stamps, states) = &mut *self.stamps.lock();

        // After a reconnect, the server may have been restored from a backup and may reuse data
        // versions. We bypass Tokio's cooperative budget, which could otherwise hide the state
        // change.
        let new_state = tokio::task::unconstrained(states.changed()).now_or_never();
        if new_state.is_some() {
            stamps.clear();
        }

        // After a `takeover`, only the new client reports the reconnects.
        if states.peek_state().is_terminated() {
            stamps.clear();
            *states = self.connection.states();
        }

        action(stamps)
    }
}
