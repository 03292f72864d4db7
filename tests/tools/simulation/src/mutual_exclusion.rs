//! Checks mutual exclusion during the run.
//!
//! # Implementation
//!
//! 1. The check must not affect a hold, so it cannot call [`Held::is_held`]. That method ends a
//!    hold past its deadline, and would hide a driver that fails to signal the loss.
//! 2. Instead, a lock is *considered held* until the hold's end is signalled or the deadline in the
//!    session's cell passes.
//! 3. All orders and tokens are those of the [ledger](crate::ledger), so they never repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Clock, Liveness, LivenessCell, Mode, Timestamp};
use leasehold_core::{FencingToken, Held};
use leasehold_history::LockTarget;
use leasehold_memory::{EntryEvent, EntryEventKind, RemovalReason};

use crate::log::Log;

/// A checker of the holds of all processes.
pub(crate) struct ExclusionChecker {
    clock: Clock,
    /// `true` if workers release locks by force, including locks of their own process.
    has_forced_releases: bool,
    ttl: Duration,
    state: Mutex<CheckerState>,
}

#[derive(Default)]
struct CheckerState {
    locks: BTreeMap<String, LockState>,
    cells: BTreeMap<String, Arc<LivenessCell>>,
    /// The time of each session's last renewal attempt.
    renewals: BTreeMap<String, Timestamp>,
    /// The time of the last leader change.
    leader_since: Option<Timestamp>,
    /// `true` once the service may have acknowledged a renewal without applying it.
    early_expiry_allowed: bool,
}

#[derive(Default)]
struct LockState {
    /// The order of each existing entry. `orders` has the session of every entry ever created.
    entries: BTreeMap<String, u64>,
    orders: BTreeMap<u64, String>,
    holds: Vec<TrackedHold>,
    overlaps: u64,
    /// The orders of entries removed without their owner's knowledge.
    forced: BTreeSet<u64>,
    highest: Option<FencingToken>,
    highest_exclusive: Option<FencingToken>,
}

#[derive(Clone)]
struct TrackedHold {
    held: Held,
    token: FencingToken,
    mode: Mode,
    process: Arc<str>,
    cell: Option<Arc<LivenessCell>>,
}

impl ExclusionChecker {
    pub(crate) fn new(clock: Clock, has_forced_releases: bool, ttl: Duration) -> Self {
        Self { clock, has_forced_releases, ttl, state: Mutex::default() }
    }

    /// Registers a new session.
    pub(crate) fn session(&self, id: &str, cell: &Arc<LivenessCell>) {
        self.state.lock().cells.insert(id.to_owned(), Arc::clone(cell));
    }

    /// Allows sessions to expire before their local deadline from now on.
    pub(crate) fn allow_early_expiry(&self) {
        self.state.lock().early_expiry_allowed = true;
    }

    /// Checks a change of a queue.
    pub(crate) fn changed(&self, change: &EntryEvent, log: &Log) {
        let mut state = self.state.lock();
        let early_expiry_allowed = state.early_expiry_allowed;
        let CheckerState { locks, renewals, leader_since, .. } = &mut *state;
        let now = self.clock.now();

        // Only a leader change can keep a session beyond its TTL.
        let outlived = |session: Option<&String>| {
            let renewed = session.and_then(|session| renewals.get(session));
            std::iter::zip(renewed, *leader_since)
                .any(|(renewed, leader)| *renewed < leader && now.saturating_since(*renewed) > self.ttl)
        };

        let lock = locks.entry(change.path.to_string()).or_default();
        let attempt = change.attempt.to_string();
        match change.kind {
            EntryEventKind::Created { order, session, .. } => {
                lock.orders.insert(order, session.to_string());
                lock.entries.insert(attempt, order);
                lock.overlaps += u64::from(lock.entries.len() > 1);
            }
            EntryEventKind::Removed(why) => {
                let Some(order) = lock.entries.remove(&attempt) else { return };
                let believer = lock.active_holder(order, self.clock.now());
                let has_ended = why == RemovalReason::SessionEnded;
                if has_ended {
                    log.count("entry_expired");
                    if outlived(lock.orders.get(&order)) {
                        log.count("entry_outlived_ttl");
                    }
                }

                // A withdrawal always follows the holder's notification. But the service also sees
                // a forced release within a process as a withdrawal.
                let by_force = !has_ended && (why != RemovalReason::Withdrawn || self.has_forced_releases);
                let excused = by_force || has_ended && early_expiry_allowed;
                if excused {
                    // The entry may have no holder yet: the granting read can be in flight.
                    lock.forced.insert(order);
                }

                let Some(hold) = believer else { return };
                if excused {
                    log.count("removed_while_believed");
                    if has_ended {
                        log.count("expired_while_believed");
                    }
                } else {
                    let process = hold.process;
                    log.record_violation(
                        "S4",
                        format_args!("{} of {process} was removed while considered held", change.path),
                    );
                }
            }
            _ => {}
        }
    }

    /// Records a renewal attempt.
    pub(crate) fn renews(&self, session: &str) {
        let now = self.clock.now();
        self.state.lock().renewals.insert(session.to_owned(), now);
    }

    /// Records a leader change, which extends all sessions.
    pub(crate) fn leader_changed(&self) {
        let now = self.clock.now();
        self.state.lock().leader_since = Some(now);
    }

    /// Checks a grant that the process considers held.
    pub(crate) fn granted(
        &self,
        target: &LockTarget,
        (held, token): (&Held, FencingToken),
        process: &Arc<str>,
        log: &Log,
    ) {
        let path = target.path.as_str();
        let mode = target.mode;
        let mut state = self.state.lock();
        let now = self.clock.now();
        let early_expiry_allowed = state.early_expiry_allowed;

        let order = token.order();
        let session = state.locks.get(path).and_then(|lock| lock.orders.get(&order).cloned());
        let cell = session.and_then(|session| state.cells.get(&session).cloned());
        let lock = state.locks.entry(path.to_owned()).or_default();
        if lock.forced.contains(&order) {
            // The entry was removed during the grant. The owner will be notified.
            return log.count("granted_and_removed");
        }

        let before = if mode == Mode::Shared { lock.highest_exclusive } else { lock.highest };
        let must_rise = !matches!(mode, Mode::Permits { .. });
        if let Some(before) = before.filter(|before| must_rise && token <= *before) {
            log.record_violation("S3", format_args!("{path}: {process} got {token} after {before}"));
        }
        lock.highest = lock.highest.max(Some(token));
        if mode == Mode::Exclusive {
            lock.highest_exclusive = lock.highest_exclusive.max(Some(token));
        }

        lock.holds.retain(|hold| hold.is_considered_held(now));
        let others: Vec<_> = lock.holds.iter().filter(|hold| hold.token != token).cloned().collect();
        let excused = |hold: &TrackedHold| early_expiry_allowed || lock.forced.contains(&hold.token.order());
        let against: Vec<_> = others.iter().filter(|other| excludes(other.mode, mode)).collect();
        let taken: u64 = others.iter().filter(|other| !excused(other)).map(|other| permits(other.mode)).sum();
        let over = match mode {
            Mode::Permits { limit, .. } => taken + permits(mode) > u64::from(limit),
            _ => false,
        };

        if let Some(other) = against.iter().find(|other| !excused(other)) {
            log.record_violation(
                "S2",
                format_args!(
                    "{path}: {process} holds {token} and {} still holds {}",
                    other.process, other.token
                ),
            );
        } else if over {
            log.record_violation(
                "S2",
                format_args!("{path}: {process} got a permit too many, {taken} were taken"),
            );
        } else if !against.is_empty() {
            log.count("two_believers_by_force");
        }

        lock.holds.push(TrackedHold { held: held.clone(), token, mode, process: Arc::clone(process), cell });
    }

    /// Returns the number of entries created while the queue had another entry.
    pub(crate) fn overlaps(&self, path: &str) -> u64 {
        self.state.lock().locks.get(path).map_or(0, |lock| lock.overlaps)
    }

    /// Returns the session of an entry.
    pub(crate) fn session_of(&self, path: &str, order: u64) -> Option<String> {
        let state = self.state.lock();
        let entries = &state.locks.get(path)?.orders;
        entries.get(&order).cloned()
    }

    /// Marks a hold as shared.
    pub(crate) fn downgraded(&self, path: &str, token: FencingToken) {
        let mut state = self.state.lock();
        let exclusion = state.locks.get_mut(path).map(|lock| lock.holds.iter_mut());
        for hold in exclusion.into_iter().flatten() {
            if hold.token == token {
                hold.mode = Mode::Shared;
            }
        }
    }

    /// Returns the time since a hold's deadline, unless its end was signalled.
    pub(crate) fn overdue(&self, path: &str, token: FencingToken) -> Option<Duration> {
        let state = self.state.lock();
        let hold = state.locks.get(path)?.holds.iter().find(|hold| hold.token == token)?;
        let until = deadline(hold.cell.as_ref()?)?;
        (!is_end_signalled(&hold.held)).then(|| self.clock.now().saturating_since(until))
    }
}

impl LockState {
    fn active_holder(&self, order: u64, now: Timestamp) -> Option<TrackedHold> {
        let is_it = |hold: &&TrackedHold| hold.token.order() == order && hold.is_considered_held(now);
        self.holds.iter().find(is_it).cloned()
    }
}

impl TrackedHold {
    fn is_considered_held(&self, now: Timestamp) -> bool {
        let is_alive = self.cell.as_ref().is_none_or(|cell| deadline(cell).is_some_and(|until| now < until));
        is_alive && !is_end_signalled(&self.held)
    }
}

/// Returns `true` if the holder was notified of the end. Does not affect the hold.
pub(crate) fn is_end_signalled(held: &Held) -> bool {
    matches!(pin!(held.lost()).poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(_))
}

/// Returns the session's deadline, or `None` after a known loss.
pub(crate) fn deadline(cell: &LivenessCell) -> Option<Timestamp> {
    match *cell.subscribe().borrow() {
        Liveness::Live { until } | Liveness::Suspect { until } => Some(until),
        Liveness::Lost(_) => None,
    }
}

fn excludes(one: Mode, other: Mode) -> bool {
    match (one, other) {
        (Mode::Permits { .. }, _) | (_, Mode::Permits { .. }) => false,
        (one, other) => one == Mode::Exclusive || other == Mode::Exclusive,
    }
}

fn permits(mode: Mode) -> u64 {
    match mode {
        Mode::Permits { count, .. } => count.into(),
        Mode::Exclusive | Mode::Shared => 0,
    }
}
