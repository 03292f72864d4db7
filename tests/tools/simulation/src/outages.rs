//! The times at which a process cannot rely on the service's replies.
//!
//! Only process, connection and request faults count as outages. Faults that affect notifications
//! or the service's data do not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Clock, LivenessCell, Timestamp};

use crate::mutual_exclusion::deadline;

/// The library's longest delay between a failed request and its repetition.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A record of the outages and the sessions of all processes.
pub(crate) struct Outages {
    clock: Clock,
    state: Mutex<OutageState>,
}

#[derive(Default)]
struct OutageState {
    /// The end of the service's last outage.
    service: Option<Timestamp>,
    /// The end of each process's last outage.
    processes: BTreeMap<Arc<str>, Timestamp>,
    /// The process and the cell of each session.
    sessions: BTreeMap<u64, (Arc<str>, Arc<LivenessCell>)>,
}

impl Outages {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default() }
    }

    /// Registers a new session. The process had an outage until now, unless it has just started.
    pub(crate) fn opened(&self, session: &str, process: &Arc<str>, cell: &Arc<LivenessCell>) {
        let session = session.parse().expect("the service numbers its sessions");
        self.state.lock().sessions.insert(session, (Arc::clone(process), Arc::clone(cell)));
        if self.clock.now().since_origin() > Duration::ZERO {
            self.of_process(process, Duration::ZERO);
        }
    }

    /// Records that requests of all processes may fail for `time`.
    pub(crate) fn of_service(&self, time: Duration) {
        let mut state = self.state.lock();
        state.service = state.service.max(Some(self.clock.now() + time + MAX_BACKOFF));
    }

    /// Records that requests of a process may fail for `time`.
    pub(crate) fn of_process(&self, process: &Arc<str>, time: Duration) {
        let end = self.clock.now() + time + MAX_BACKOFF;
        let mut state = self.state.lock();
        let last = state.processes.entry(Arc::clone(process)).or_insert(end);
        *last = end.max(*last);
    }

    /// Returns the process of a session.
    pub(crate) fn process_of(&self, session: u64) -> Option<Arc<str>> {
        self.state.lock().sessions.get(&session).map(|(process, _)| Arc::clone(process))
    }

    /// Returns the newest session of a process.
    pub(crate) fn session_of(&self, process: &str) -> Option<u64> {
        let state = self.state.lock();
        state.sessions.iter().rev().find(|(_, (owner, _))| **owner == *process).map(|(session, _)| *session)
    }

    /// Returns `true` if the owner considers the session alive, and has no outage now.
    pub(crate) fn is_served(&self, session: u64) -> bool {
        let state = self.state.lock();
        let now = self.clock.now();
        let Some((process, cell)) = state.sessions.get(&session) else { return false };
        let outage_end = state.service.max(state.processes.get(process).copied());
        outage_end.is_none_or(|end| end <= now) && deadline(cell).is_some_and(|until| now < until)
    }
}
