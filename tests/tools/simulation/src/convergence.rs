//! Checks that each session catches up with the service's state within one TTL.
//!
//! - **R1:** a holder is told if its entry is gone.
//! - **R2:** an entry that no attempt owns is removed.
//! - **R3:** a waiting call returns once the service's state allows it to.
//!
//! # Implementation
//!
//! 1. A *lag* is a difference between a process's behaviour and the service's state. The checker
//!    lists all lags ten times per TTL.
//! 2. A lag counts only while its session [is served](Outages::is_served). An outage lasts longer
//!    than the time between two lists, so the checker sees every outage.
//! 3. A lag that is in all lists of more than one TTL breaks its promise.
//! 4. A lag must not clear and reappear between two listings, so its identity includes a count of
//!    the changes that could clear it.
//! 5. An attempt no longer owns its entry once the attempt has sent a withdrawal.
//! 6. Multi-locks and cohorts keep entries without a guard. The checker cannot see whether such an
//!    entry is granted, so it skips this part of R3 for the mutexes in those processes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::Held;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, Contender, Contenders, KeyKind, KeyPath, Timestamp};
use leasehold_memory::{Call, EntryEvent, EntryEventKind, Operation};
use tokio::time::sleep;

use crate::mutual_exclusion::is_end_signalled;
use crate::simulation::{Simulation, is_of_kind};

/// A checker of the promises R1 to R3.
#[derive(Default)]
pub(crate) struct ConvergenceChecker(Mutex<CheckerState>);

#[derive(Default)]
struct CheckerState {
    queues: BTreeMap<KeyPath, QueueState>,
    /// The session that enqueued each attempt.
    sessions: BTreeMap<AttemptId, u64>,
    granted: BTreeSet<AttemptId>,
    withdrawn: BTreeSet<AttemptId>,
    holds: Vec<Held>,
    waits: BTreeMap<u64, (Arc<str>, Wait)>,
    last_wait: u64,
    restores: u64,
}

#[derive(Default)]
struct QueueState {
    contenders: Contenders,
    changes: u64,
}

/// A pending call of a worker.
pub(crate) enum Wait {
    /// Waiting for the lock at this path.
    Lock(String),
    /// Waiting until a register's value ends with `open`.
    Register { path: KeyPath, open: &'static str, is_open_if_absent: bool },
    /// A watcher of an election, with the order of the last shown leader.
    Leader { path: KeyPath, shown: Option<u64> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lag {
    Holder(AttemptId),
    Removal(AttemptId),
    Grant(AttemptId),
    /// A [`Wait`], with the number of changes of its queue or the version of its register.
    Wait(u64, u64),
}

/// Keeps a [`Wait`] registered until it is dropped.
pub(crate) struct WaitGuard<'a>(&'a ConvergenceChecker, u64);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().waits.remove(&self.1);
    }
}

impl ConvergenceChecker {
    /// Records the attempt of an enqueue or of a withdrawal. With `breaks`, a session's withdrawal
    /// of its own mutex may be a forced release, which says nothing about the owner.
    pub(crate) fn called(&self, call: &Call, session: u64, breaks: bool) {
        let (Some(attempt), Some(path)) = (call.attempt, &call.path) else { return };
        let mut state = self.0.lock();
        match call.operation {
            Operation::Enqueue => drop(state.sessions.insert(attempt, session)),
            Operation::Withdraw if !(breaks && is_of_kind(path, KeyKind::Mutex)) => {
                state.withdrawn.insert(attempt);
            }
            _ => {}
        }
    }

    /// Records a change of a queue.
    pub(crate) fn changed(&self, change: &EntryEvent) {
        let mut state = self.0.lock();
        let attempt = change.attempt;
        let QueueState { contenders, changes } = state.queues.entry(change.path.clone()).or_default();
        *changes += 1;
        match (change.kind, contenders.get(attempt)) {
            (EntryEventKind::Created { order, mode, .. }, _) => {
                contenders.insert(Contender { attempt, position: order, mode });
            }
            (EntryEventKind::ModeChanged(mode), Some(entry)) => {
                contenders.insert(Contender { mode, ..entry })
            }
            _ => drop(contenders.remove(attempt)),
        }
    }

    /// Records a restore, which may cause any lag to clear and reappear.
    pub(crate) fn restored(&self) {
        self.0.lock().restores += 1;
    }

    /// Records a grant.
    pub(crate) fn granted(&self, held: &Held) {
        let mut state = self.0.lock();
        state.granted.insert(held.attempt());
        state.holds.push(held.clone());
    }

    /// Records that a process is waiting.
    pub(crate) fn waits(&self, process: &Arc<str>, wait: Wait) -> WaitGuard<'_> {
        let state = &mut *self.0.lock();
        state.last_wait += 1;
        state.waits.insert(state.last_wait, (Arc::clone(process), wait));
        WaitGuard(self, state.last_wait)
    }
}

/// Checks the promises until the future is dropped.
pub(crate) async fn check(simulation: Arc<Simulation>) {
    let ttl = Duration::from_millis(simulation.plan.settings.ttl);
    // The start of each lag, by the number of restores and the lag.
    let mut starts: BTreeMap<(u64, Lag), Timestamp> = BTreeMap::new();

    loop {
        sleep(ttl / 10).await;
        let now = simulation.clock.now();
        let earlier = std::mem::take(&mut starts);

        // Read first, because a transaction of the service may report changes to the checker.
        let is_needed = simulation.convergence.0.lock().has_register_wait();
        let registers = if is_needed { simulation.service.registers() } else { Vec::new() };
        let mut state = simulation.convergence.0.lock();
        state.holds.retain(|held| !is_end_signalled(held));
        let mut lags = state.lags_of_entries(&simulation);
        lags.extend(state.lags_of_waits(&simulation, &registers));

        for (lag, session) in lags.into_iter().filter(|(_, session)| simulation.outages.is_served(*session)) {
            let key = (state.restores, lag);
            let start = earlier.get(&key).copied().unwrap_or(now);
            if now.saturating_since(start) > ttl {
                let what = format_args!("session {session}: {} for more than a TTL", state.describe(lag));
                return simulation.log.record_violation(lag.promise(), what);
            }

            if start < now && !starts.contains_key(&key) {
                simulation.log.count(lag.name());
            }
            starts.insert(key, start);
        }
    }
}

impl CheckerState {
    fn has_register_wait(&self) -> bool {
        self.waits.values().any(|(_, wait)| matches!(wait, Wait::Register { .. }))
    }

    /// Returns the lags of holds and entries, each with its session.
    fn lags_of_entries(&self, simulation: &Simulation) -> Vec<(Lag, u64)> {
        let untold = self.holds.iter().filter(|held| !simulation.ledger.has_entry(held));
        let mut lags: Vec<_> =
            untold.map(|held| (Lag::Holder(held.attempt()), self.sessions[&held.attempt()])).collect();

        for (path, queue) in &self.queues {
            let mut ahead = Contenders::default();
            for entry in queue.contenders.iter() {
                let attempt = entry.attempt;
                let session = self.sessions[&entry.attempt];
                if self.withdrawn.contains(&attempt) {
                    lags.push((Lag::Removal(attempt), session));
                } else if !self.granted.contains(&attempt)
                    && ahead.admits(entry.mode)
                    && is_showing_grants(simulation, path, session)
                {
                    lags.push((Lag::Grant(attempt), session));
                }
                ahead.insert(entry);
            }
        }

        lags
    }

    /// Returns the lags of waits, each with its session.
    fn lags_of_waits(&self, simulation: &Simulation, registers: &[Register]) -> Vec<(Lag, u64)> {
        let queue = |path: &str| {
            let found = self.queues.iter().find(|(queue, _)| queue.as_str() == path);
            found.map_or((None, 0), |(_, queue)| (queue.contenders.first(), queue.changes))
        };

        let lag = |(number, (process, wait)): (&u64, &(Arc<str>, Wait))| {
            let (lags, changes) = match wait {
                Wait::Lock(path) => {
                    let (first, changes) = queue(path);
                    (first.is_none(), changes)
                }
                Wait::Leader { path, shown } => {
                    let (first, changes) = queue(path.as_str());
                    (first.map(|leader| leader.position) != *shown, changes)
                }
                Wait::Register { path, open, is_open_if_absent } => {
                    match registers.iter().find(|(register, _)| register == path) {
                        Some((_, stored)) => (stored.value.ends_with(open.as_bytes()), stored.version),
                        None => (*is_open_if_absent, 0),
                    }
                }
            };

            let session = lags.then(|| simulation.outages.session_of(process))??;
            Some((Lag::Wait(*number, changes), session))
        };

        self.waits.iter().filter_map(lag).collect()
    }

    fn describe(&self, lag: Lag) -> String {
        match lag {
            Lag::Holder(attempt) => format!("the hold of {attempt} had no entry and no signal"),
            Lag::Removal(attempt) => format!("the entry {attempt} had no owner"),
            Lag::Grant(attempt) => format!("the entry {attempt} was due for a grant"),
            Lag::Wait(number, _) => self.waits[&number].1.to_string(),
        }
    }
}

/// Returns `true` if a worker gets a guard for each grant of the session in this queue.
fn is_showing_grants(simulation: &Simulation, path: &KeyPath, session: u64) -> bool {
    if is_of_kind(path, KeyKind::Mutex) {
        let process = simulation.outages.process_of(session);
        return process.is_some_and(|process| !simulation.plan.is_holding_without_guard(&process));
    }
    [KeyKind::RwLock, KeyKind::Semaphore, KeyKind::Election].into_iter().any(|kind| is_of_kind(path, kind))
}

type Register = (KeyPath, leasehold_core::register::VersionedValue);

impl Lag {
    fn promise(self) -> &'static str {
        match self {
            Self::Holder(_) => "R1",
            Self::Removal(_) => "R2",
            Self::Grant(_) | Self::Wait(..) => "R3",
        }
    }

    /// Returns the name of the lag's counter.
    fn name(self) -> &'static str {
        match self {
            Self::Holder(_) => "lag_of_holder",
            Self::Removal(_) => "lag_of_removal",
            Self::Grant(_) => "lag_of_grant",
            Self::Wait(..) => "lag_of_wait",
        }
    }
}

/// Describes the waiting call as a lag.
impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lock(path) => write!(f, "a waiter slept on the empty queue {path}"),
            Self::Register { path, .. } => write!(f, "a waiter slept on the open register {path}"),
            Self::Leader { path, shown } => {
                write!(f, "a watcher of {path} showed the wrong leader {shown:?}")
            }
        }
    }
}
